import pytest

from api.backup import locks


@pytest.fixture(autouse=True)
def no_wait_for_locks(monkeypatch):
    monkeypatch.setattr(locks, "WAIT_S", 0)
