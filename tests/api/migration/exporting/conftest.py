"""The two clusters of an export. A test that uses them needs `between_clusters.blocking`."""

import pytest

from api.migration.exporting import stores
from tests.migration.exporting import empty_cluster


@pytest.fixture(autouse=True)
def _state_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(stores, "SETTING_DELAY_S_MAX", 0.3)


@pytest.fixture
async def here():
    async with empty_cluster("here") as store:
        yield store


@pytest.fixture
async def there():
    async with empty_cluster("there") as store:
        yield store
