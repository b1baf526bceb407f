"""A check looks at a difference again without a long pause in these tests."""

import pytest


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("api.admin.check.replicas.SETTLE_S", 0.01)
