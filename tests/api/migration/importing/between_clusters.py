"""An import from one cluster into another."""

from collections.abc import Callable
from functools import partial, wraps
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner, Result

from api.cli.main import main
from api.client.s3 import S3Client
from cluster.errors import Refused
from tests.api.whole_cluster import ACCESS, SECRET
from trilith._client.settings import ConnectionSettings


def run(source: ConnectionSettings, target: ConnectionSettings, *arguments: str) -> Result:
    return CliRunner().invoke(main, ["import", "s3", source.endpoint, "--endpoint", target.endpoint, *arguments])


async def in_thread[T](function: Callable[..., T], *arguments: object) -> T:
    return await trio.to_thread.run_sync(function, *arguments)


def blocking(test):
    """Run a test in a thread, while the clusters of its fixtures run in this one."""

    @wraps(test)
    async def wrapper(**fixtures):
        await in_thread(partial(test, **fixtures))

    return wrapper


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
