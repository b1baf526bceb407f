"""A cluster on three hosts that is set up by hand."""

import shutil

import pytest
from msgspec.structs import replace

from cluster.config import FILE_NAME, dump, load
from cluster.exit_codes import CommandExit
from tests.seeded import random_bytes

pytestmark = pytest.mark.simulated


def distribute(whole, servers):
    """Make the folder of each host as docs/run/hosts.md describes, with the files of its own nodes."""

    def moved(nodes):
        pairs = zip(nodes, servers, strict=True)
        return tuple(replace(node, listen=node.listen.replace("127.0.0.1", server.address)) for node, server in pairs)

    config = load(whole / FILE_NAME)
    config = replace(config, member=moved(config.member), chunkd=moved(config.chunkd))
    for number, folder in enumerate((server.folder for server in servers), 1):
        (folder / "tls").mkdir(mode=0o700, parents=True)
        folder.chmod(0o700)
        (folder / FILE_NAME).write_text(dump(config))
        shutil.copy(whole / "tls" / "ca.pem", folder / "tls")
        for node in sorted(nodes_of(number)):
            for ending in ("pem", "key"):
                shutil.copy(whole / "tls" / f"{node}.{ending}", folder / "tls")
            if (whole / node).exists():
                shutil.move(whole / node, folder / node)
    for file in ("credentials.json", "cluster.key"):
        shutil.copy(whole / file, servers[0].folder)


def nodes_of(number):
    return {f"meta-{number}", f"chunk-{number}"} | ({"api-1", "steward-1"} if number == 1 else set())


def test_each_host_runs_and_shows_its_own_nodes(site, tmp_path):
    first, *others = site.hosts(3)
    first.run("init", tmp_path / "whole", "--transport", "tcp", "--port", "9000", "--admin-port", "9001")
    distribute(tmp_path / "whole", site.servers)
    for number, server in enumerate(site.servers, 1):
        server.up()
        assert server.pids().keys() - {"supervisor"} == nodes_of(number)
    for number, server in enumerate(others, 2):
        shown = server.run("status", code=CommandExit.UNAVAILABLE)
        assert "not running" not in shown.stdout
        assert {line.split()[0] for line in shown.stdout.splitlines()} == {"supervisor", *nodes_of(number)}
        assert "NoApiHere" in shown.stderr
        assert not (server.folder / "cluster.key").exists()
    first.run("put", data := site.file("data", random_bytes(300_000)), "default/k")
    first.run("get", "default/k", tmp_path / "read")
    assert (tmp_path / "read").read_bytes() == data.read_bytes()
    first.wait_ok()
    assert first.run("status").stdout.splitlines()[0].split()[2] == "ok"
