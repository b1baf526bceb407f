"""Repair looks at a missing replica again without a pause in these tests."""

import pytest


@pytest.fixture(autouse=True)
def _no_settling(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("api.steward.repair.reconciler.SETTLE_S", 0.0)
