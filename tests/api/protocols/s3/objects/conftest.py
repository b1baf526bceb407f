from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.api.protocols.s3.local_dialect import LocalDialect, running_dialect


@pytest.fixture
async def s3(tmp_path: Path) -> AsyncIterator[LocalDialect]:
    """The dialect without chunk daemons, so it stores only small objects and no parts."""
    async with running_dialect(tmp_path, disks=False) as dialect:
        yield dialect
