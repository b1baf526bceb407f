"""An API process whose cluster does not run."""

import json
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.config import ApiConfig, ChunkdConfig, Config, MemberConfig, dump
from cluster.identity import make_cluster_key, make_root_key_file
from tests.polling import block_until


def configuration(folder: Path, **api: object) -> Path:
    """The configuration of a cluster whose members do not run."""
    config = Config(
        format=1,
        cluster_id="test-cluster",
        member=(MemberConfig(name="meta-1", slot=1, incarnation="0" * 32, listen="unix:run/m", directory="m"),),
        chunkd=(ChunkdConfig(name="chunk-1", disk_id="1" * 32, listen="unix:run/c", directory="c"),),
        api=(ApiConfig(name="api-1", **{"object_listen": "127.0.0.1:0", "operator_listen": "127.0.0.1:0", **api}),),  # type: ignore[arg-type]
    )
    (folder / "run").mkdir(mode=0o700)
    (folder / "cluster.toml").write_text(dump(config))
    make_root_key_file(folder / "credentials.json")
    make_cluster_key(folder / "cluster.key")
    return folder / "cluster.toml"


def command(config: Path, *arguments: str, node: str = "api-1") -> list[str]:
    return [sys.executable, "-P", "-m", "api", "--config", str(config), "--node", node, *arguments]


@contextmanager
def running(config: Path, *arguments: str) -> Iterator[tuple[subprocess.Popen[bytes], dict[str, str], Path]]:
    """The process, its ready line, and its log."""
    log = config.parent / "api.log"
    with log.open("wb") as sink:
        process = subprocess.Popen(command(config, *arguments), stderr=sink)
    try:

        def ready_line() -> dict[str, str] | None:
            lines = [json.loads(line) for line in log.read_text().splitlines() if line.endswith("}")]
            return next((line for line in lines if line["event"] == "ready"), None)

        ready = block_until(ready_line, lambda line: line or process.poll() is not None)
        assert ready is not None, log.read_text()
        yield process, ready, log
    finally:
        if process.poll() is None:
            process.kill()
        process.wait()


def status(url: str) -> int:
    try:
        with urllib.request.urlopen(url, timeout=20) as answer:
            return int(answer.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code
