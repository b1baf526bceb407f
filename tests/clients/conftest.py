"""One cluster for the tests of all clients, without its first leader and a chunk daemon."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.clients.programs import Programs
from tests.clients.store import Store, running_store


@pytest.fixture(scope="package")
def degraded() -> Iterator[Store]:
    """A worker keeps this cluster for all files of this folder that it runs in a row. Each test has its own buckets."""
    with running_store() as running:
        running.degrade()
        yield running


@pytest.fixture
def store(degraded: Store) -> Store:
    """The cluster of a test. A file that needs another cluster overrides this fixture."""
    return degraded


@pytest.fixture
def programs(store: Store) -> Iterator[Programs]:
    """Runs client programs with the root key, in a folder that is removed after the test (pytest keeps `tmp_path`)."""
    with tempfile.TemporaryDirectory(prefix="trilith-client-") as folder, Programs(store, Path(folder)) as made:
        yield made
