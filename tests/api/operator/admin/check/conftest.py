"""The store of these tests, in which a check looks at a difference again without a long pause."""

import pytest

from tests.api.local_operations import running_operations


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("api.operator.admin.check.replicas.SETTLE_S", 0.01)


@pytest.fixture
async def o(tmp_path):
    """The operations over three daemons."""
    async with running_operations(tmp_path) as operations:
        yield operations
