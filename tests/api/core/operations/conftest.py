from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.api.local_operations import LocalOperations, running_operations


@pytest.fixture
async def o(tmp_path: Path) -> AsyncIterator[LocalOperations]:
    """The operations over three chunk daemons, with the bucket `bucket`."""
    async with running_operations(tmp_path) as operations:
        yield operations
