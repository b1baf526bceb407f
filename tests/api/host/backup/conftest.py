import pytest

from api.client.progress import ProgressMeter
from api.host.backup import locks


@pytest.fixture(autouse=True)
def no_wait_for_locks(monkeypatch):
    monkeypatch.setattr(locks, "ACQUIRE_TIMEOUT_S", 0)


@pytest.fixture(autouse=True)
def progress_within_total(monkeypatch):
    """Fail if a progress bar of a command would exceed its total."""
    left, exceeded = {}, []

    def add(meter, count):
        name, total = left.get(meter, ("", None))
        if total is not None:
            left[meter] = name, total - count
            exceeded.extend([name] * (count > total))

    monkeypatch.setattr(ProgressMeter, "start", lambda meter, name, total: left.update({meter: (name, total)}))
    monkeypatch.setattr(ProgressMeter, "add", add)
    yield
    assert exceeded == []
