"""A cluster on three hosts. Each is a network namespace with its own address and folder."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from cluster.config import FILE_NAME, dump, load
from cluster.exit_codes import CommandExit
from tests.probe.namespaces import NEEDED, connected_hosts, trilith
from tests.seeded import random_bytes

pytestmark = [pytest.mark.probe, NEEDED]

HOSTS = (1, 2, 3)


@pytest.fixture(scope="module")
def network() -> Iterator[None]:
    """Three hosts."""
    with connected_hosts(len(HOSTS)):
        yield


def distribute(whole: Path) -> dict[int, Path]:
    """Make the folder of each host as docs/manual-setup.md describes, with the files of its own nodes."""
    config = load(whole / FILE_NAME)

    def moved[T: msgspec.Struct](nodes: tuple[T, ...]) -> tuple[T, ...]:
        return tuple(
            msgspec.structs.replace(node, listen=node.listen.replace("127.0.0.1", f"10.99.0.{number}"))  # type: ignore[attr-defined]
            for number, node in enumerate(nodes, 1)
        )

    config = msgspec.structs.replace(config, member=moved(config.member), chunkd=moved(config.chunkd))
    folders = {}
    for host in HOSTS:
        folder = folders[host] = whole.with_name(f"host-{host}")
        (folder / "tls").mkdir(mode=0o700, parents=True)
        folder.chmod(0o700)
        (folder / FILE_NAME).write_text(dump(config))
        shutil.copy(whole / "tls" / "ca.pem", folder / "tls")
        for node in nodes_of(host):
            for ending in ("pem", "key"):
                shutil.copy(whole / "tls" / f"{node}.{ending}", folder / "tls")
            if (whole / node).exists():
                shutil.move(whole / node, folder / node)
    for file in ("credentials.json", "cluster.key"):
        shutil.copy(whole / file, folders[1])
    return folders


def nodes_of(host: int) -> set[str]:
    return {f"meta-{host}", f"chunk-{host}"} | ({"api-1", "steward-1"} if host == 1 else set())


def test_each_host_runs_and_shows_its_own_nodes(network: None, folder: Path) -> None:
    trilith(1, "init", str(folder), "--transport", "tcp", "--port", "9000", "--admin-port", "9001")
    folders = distribute(folder)
    try:
        for host in HOSTS:
            trilith(host, "up", str(folders[host]), "--detach")
            running = {file.stem for file in (folders[host] / "run").glob("*.pid")} - {"supervisor"}
            assert running == nodes_of(host)
        for host in (2, 3):
            shown = trilith(host, "status", str(folders[host]), check=False)
            assert shown.returncode == CommandExit.UNAVAILABLE
            assert "not running" not in shown.stdout
            assert {line.split()[0] for line in shown.stdout.splitlines()} == {
                "supervisor",
                *nodes_of(host),
            }
            assert "NoApiHere" in shown.stderr
            assert not (folders[host] / "cluster.key").exists()
        data = folder / "data"
        data.write_bytes(random_bytes(300_000))
        trilith(1, "put", str(data), "default/k", "--dir", str(folders[1]))
        trilith(1, "get", "default/k", str(folder / "read"), "--dir", str(folders[1]))
        assert (folder / "read").read_bytes() == data.read_bytes()
        assert trilith(1, "status", str(folders[1])).stdout.splitlines()[0].split()[2] == "ok"
    finally:
        for host in HOSTS:
            trilith(host, "down", str(folders[host]), check=False)
