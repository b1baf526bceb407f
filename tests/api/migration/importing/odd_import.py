"""An import from the source of `odd_source`."""

import hashlib
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from api.cli.main import main
from tests.api.whole_cluster import ACCESS, SECRET
from trilith._client.settings import ConnectionSettings


def md5(body: bytes) -> str:
    return hashlib.md5(body).hexdigest()


def run(source: ConnectionSettings, target: ConnectionSettings, *more: str) -> Result:
    return CliRunner().invoke(
        main, ["import", "s3", source.endpoint, "odd", "--json", "--endpoint", target.endpoint, *more]
    )


@pytest.fixture(autouse=True)
def _environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
    monkeypatch.setenv("SOURCE_ACCESS_KEY_ID", "AK")
    monkeypatch.setenv("SOURCE_SECRET_ACCESS_KEY", "SECRET")
