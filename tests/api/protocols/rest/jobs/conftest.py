import pytest

from metaraft.rows import jobs


@pytest.fixture(autouse=True)
def _short_batches(monkeypatch):
    monkeypatch.setattr(jobs, "STEPS_MAX", 2)
