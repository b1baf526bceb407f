"""An import from one cluster into another."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner, Result

from api.cli.main import main
from api.client.endpoint import Access
from api.client.s3 import S3Client
from cluster.errors import Refused
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster


@asynccontextmanager
async def two_clusters() -> AsyncIterator[tuple[Access, Access]]:
    async with running_cluster() as one, running_cluster() as other, served(one) as source, served(other) as target:
        yield source, target


def run(source: Access, target: Access, *arguments: str) -> Result:
    return CliRunner().invoke(main, ["import", "s3", source.endpoint, "--endpoint", target.endpoint, *arguments])


async def in_thread[T](function: Callable[..., T], *arguments: object) -> T:
    return await trio.to_thread.run_sync(function, *arguments)


async def with_clients(test: Callable[[Access, Access, S3Client, S3Client], None]) -> None:
    """Run a blocking test with two clusters, the source and the target, and then a client of each."""
    async with two_clusters() as (source, target):
        with S3Client(source) as of_source, S3Client(target) as of_target:
            await in_thread(test, source, target, of_source, of_target)


@pytest.fixture(autouse=True)
def _environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    for store in ("SOURCE", "AWS"):
        monkeypatch.setenv(f"{store}_ACCESS_KEY_ID", ACCESS)
        monkeypatch.setenv(f"{store}_SECRET_ACCESS_KEY", SECRET)


def read(client: S3Client, name: str) -> str:
    try:
        return client.call("GET", "/box", query={name: ""}).body().decode()
    except Refused:
        return ""
