"""`trilith up` says "ready", to the operator and to systemd, only if the host serves. Otherwise it says why not."""

import os
import socket
from contextlib import suppress

import pytest
import tomlkit

from chaos.harness.local_cluster import LocalCluster
from cluster.exit_codes import CommandExit
from cluster.local.create import ClusterOptions
from cluster.local.endpoints import read_endpoints
from tests.driver import NEEDED, Http, trilith
from tests.long_timeouts import init_cluster
from tests.polling import block_until

pytestmark = pytest.mark.probe


@pytest.fixture
def notified(folder, monkeypatch):
    """Returns all that a stand-in for systemd has received."""
    received = []

    def read():
        with suppress(BlockingIOError):
            while True:
                received.append(manager.recv(4096, socket.MSG_DONTWAIT).decode())
        return "\n".join(received)

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(folder.with_name("notify")))
        monkeypatch.setenv("NOTIFY_SOCKET", manager.getsockname())
        yield read


@pytest.fixture
def host(folder):
    yield (cluster := LocalCluster(folder))
    cluster.down()


def start_without(host, *names, **options):
    """Start the host with the folders of these nodes set aside."""
    for name in names:
        (host.folder / name).rename(host.folder / f"{name}.aside")
    done = host.run_command("up", str(host.folder), "--detach", check=False, **options)
    assert "ready" not in done.stdout + done.stderr
    return done


def with_exiting(role, folder):
    """The environment in which the processes of a role exit at once."""
    exits = f"{role!r} in sys.orig_argv and (print('out of order', flush=True), os._exit(70))"
    (folder / "sitecustomize.py").write_text(f"import os, sys\nsys.addaudithook(lambda *_: {exits})")  # forks too
    return os.environ | {"PYTHONPATH": str(folder)}


def test_a_host_without_the_folder_of_a_disk_serves_and_names_the_disk(host):
    init_cluster(host.folder, ClusterOptions(members=1))
    host.up()
    host.down()
    done = start_without(host, "chunk-2")
    assert done.returncode == CommandExit.INCOMPLETE
    assert done.stderr.startswith("Trilith is serving requests, but something is missing:\n  chunk-2 ")
    assert str(host.folder / "chunk-2") in done.stderr
    assert Http(host.access())("PUT", "/objects/k", bytes(100_000)).status == 201
    (host.folder / "chunk-2.aside").rename(host.folder / "chunk-2")
    block_until(lambda: read_endpoints(host.folder).missing is None)


def test_a_host_without_a_quorum_is_ready_once_its_members_are_back(host, notified):
    init_cluster(host.folder, ClusterOptions(chunkds=1))
    done = start_without(host, "meta-2", "meta-3")
    assert done.returncode == CommandExit.UNAVAILABLE
    assert "no quorum: no response from meta-2, meta-3" in done.stderr
    assert "READY" not in block_until(notified, lambda text: "no quorum" in text)
    for name in ("meta-2", "meta-3"):
        (host.folder / f"{name}.aside").rename(host.folder / name)
        block_until(notified, lambda text: "READY=1" in text)
    block_until(lambda: "Trilith is ready." in (host.folder / "run/supervisor.out").read_text())
    assert read_endpoints(host.folder).missing is None


@pytest.mark.parametrize(
    ("role", "name", "serves"),
    [("api.steward", "steward-1", True), ("api", "api-1", False), ("chunkd", "chunk-1", False)],
)
def test_a_role_that_keeps_exiting_is_named_with_its_reason(host, notified, tmp_path, role, name, serves):
    init_cluster(host.folder, ClusterOptions(members=1, chunkds=1))
    done = start_without(host, env=with_exiting(role, tmp_path))
    assert done.returncode == (CommandExit.INCOMPLETE if serves else CommandExit.UNAVAILABLE)
    assert f"{name} keeps exiting, and last exited with code 70 (INTERNAL): out of order; see " in done.stderr
    assert ("READY=1" in block_until(notified, lambda text: f"{name} keeps exiting" in text)) == serves


def test_systemd_does_not_wait_for_the_hosts_that_start_later(host, notified):
    init_cluster(host.folder, ClusterOptions(chunkds=1))
    file = host.folder / "cluster.toml"
    config = tomlkit.parse(file.read_text())
    for member in config["member"][1:]:
        member["host"] = "192.0.2.1"  # reserved for examples; their Unix sockets are dialled, not this address
    config["api"][0]["host"] = "127.0.0.1"
    file.write_text(tomlkit.dumps(config))
    assert start_without(host, "meta-2", "meta-3").returncode == CommandExit.OK
    assert "READY=1" in block_until(notified, lambda text: "no quorum" in text)


@NEEDED
def test_a_host_with_another_address_names_the_one_that_it_lacks(site, notified):
    one, two = site.hosts(2)
    one.init("--address", one.address, "--members", "1")
    done = trilith("up", one.folder, "--detach", server=two, code=CommandExit.UNAVAILABLE)
    assert "READY" not in block_until(notified, lambda text: one.address in text)
    before = (one.folder / "cluster.toml").read_bytes()
    opened = two.run("host", "add", "--address", two.address, "--dir", one.folder, code=None)
    assert "is open to other hosts already" in opened.stderr
    assert (one.folder / "cluster.toml").read_bytes() == before
    one.down()
    assert done.stdout == ""
    assert f"meta-1, chunk-1: not started, because this host does not have the address {one.address};" in done.stderr
    assert f"up {one.folder} --detach --address {two.address}`" in done.stderr


@NEEDED
def test_a_join_names_a_process_that_does_not_run(site, tmp_path):
    one, two = site.hosts(2)
    one.up("--address", one.address, "--members", "1")
    with one.invitation("host", "add", is_used=False) as token:
        done = two.run(
            "join", token, two.folder, env=with_exiting("api.steward", tmp_path), code=CommandExit.INCOMPLETE
        )
    assert "steward-2 keeps exiting" in done.stderr
    assert "api-2" in done.stdout
    assert "steward-2" not in done.stdout
