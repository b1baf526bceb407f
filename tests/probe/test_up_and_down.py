"""Start, restart and end of a supervised cluster, and its network transport.

The name of the small cluster's folder is too long for Unix sockets, so its sockets are in the temporary folder.
"""

import fcntl
import json
import os
import shlex
import signal
import socket
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.config import FILE_NAME, dump
from cluster.identity import make_ca, make_node_certificate
from cluster.ports import free_loopback_ports
from cluster.process import process_start_time
from cluster.work_folder import LOCK_FILE
from tests.driver import TRILITH, Http
from tests.polling import block_until
from tests.procfs import open_files
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe


@pytest.fixture(scope="module")
def small(short_folder: Path) -> Iterator[LocalCluster]:
    """A cluster with one member, one chunk daemon and one API. It runs before and after each test."""
    with LocalCluster(short_folder / ("long name's ü " * 8), "--members", "1", "--chunkds", "1") as running:
        yield running


def pids_of(cluster: LocalCluster) -> dict[str, int]:
    names = ["supervisor", *(node.name for node in cluster.config.nodes)]
    found = {name: cluster.pid(name) for name in names}
    return {name: pid for name, pid in found.items() if pid is not None}


def alive(pids: dict[str, int]) -> list[str]:
    return [name for name, pid in pids.items() if process_start_time(pid) is not None]


def put(cluster: LocalCluster, key: str, data: bytes) -> None:
    assert Http(cluster.access())("PUT", f"/objects/{key}", data).status in (200, 201)


def get(cluster: LocalCluster, key: str) -> bytes:
    return Http(cluster.access())("GET", f"/objects/{key}").body


def test_down_leaves_no_process_or_socket_and_the_next_start_has_the_data(small: LocalCluster) -> None:
    put(small, "kept", b"x" * 100_000)
    before = pids_of(small)
    assert len(before) == 5
    sockets = Path(tempfile.gettempdir(), f"trilith-{os.getuid()}-{small.config.cluster_id[:12]}")
    assert sockets.stat().st_mode & 0o777 == 0o700
    small.down()
    assert alive(before) == []
    assert not (small.folder / "endpoints.json").exists()
    assert not sockets.exists()
    left = {path.suffix or path.name for path in (small.folder / "run").iterdir()}
    assert left <= {".log", ".lock", ".out", ".keys", "location"}
    assert "NotRunning" in small.run_command("status", str(small.folder), check=False).stderr
    small.run_command("down", str(small.folder))  # repeating it is no error
    small.up()
    assert get(small, "kept") == b"x" * 100_000


def test_all_nodes_end_with_a_killed_supervisor_and_the_next_one_waits_for_them(small: LocalCluster) -> None:
    put(small, "killed", b"kept")
    before = pids_of(small)
    old = small.access().endpoint
    os.kill(before["supervisor"], signal.SIGKILL)
    block_until(lambda: "supervisor" not in alive(before), logs=small.log_tails)
    small.up()  # without a pause: it waits for the old processes, and ignores stale endpoints
    block_until(lambda: not alive(before), logs=small.log_tails)
    assert len(pids_of(small)) == 5
    assert small.access().endpoint != old
    assert get(small, "killed") == b"kept"


def test_a_start_waits_for_a_lock_that_outlives_its_supervisor(small: LocalCluster) -> None:
    small.down()
    with (small.folder / "run" / LOCK_FILE).open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        (timer := threading.Timer(1.5, fcntl.flock, (lock, fcntl.LOCK_UN))).start()
        small.up()
        timer.join()


def test_a_killed_node_is_restarted(small: LocalCluster) -> None:
    before = small.send_signal("chunk-1")
    block_until(lambda: small.pid("chunk-1") not in (None, before), logs=small.log_tails)
    assert "chunk-1 was killed by SIGKILL; restarting it" in (small.folder / "run" / "supervisor.out").read_text()


def test_the_only_member_is_not_replaced_and_the_error_names_the_alternative(small: LocalCluster) -> None:
    done = small.run_command("member", "replace", "meta-1", "--yes", "--dir", str(small.folder), check=False)
    assert done.returncode == 1
    assert "trilith backup restore" in done.stderr


def test_a_running_disk_is_not_replaced_and_the_error_names_the_command_that_stops_it(small: LocalCluster) -> None:
    done = small.run_command("disk", "replace", "chunk-1", "--dir", str(small.folder), check=False)
    assert done.returncode == 1
    assert f"trilith process stop chunk-1 --dir {shlex.quote(str(small.folder))}`" in done.stderr


def test_an_invalid_configuration_is_explained_and_does_not_prevent_down(small: LocalCluster) -> None:
    file = small.folder / FILE_NAME
    text = file.read_text()
    for wrong, message in (
        (text + "\n[timings]\nheartbeet_s = 1.0\n", "heartbeat_s"),
        (text.replace('name = "meta-1"', 'name = "supervisor"'), "'supervisor' is reserved"),
        (text.replace("127.0.0.1:0", "0.0.0.0:0"), "--insecure-listen"),
    ):
        file.write_text(wrong)
        small.run_command("down", str(small.folder))
        done = small.run_command("up", str(small.folder), "--detach", check=False)
        assert done.returncode == 1
        assert message in done.stderr
    file.write_text(text)
    small.up()


def test_the_shape_is_fixed_and_a_port_in_use_is_reported(small: LocalCluster) -> None:
    small.down()
    where = ["up", str(small.folder), "--detach"]
    assert "ShapeFixed" in small.run_command(*where, "--members", "3", check=False).stderr
    with socket.create_server(("127.0.0.1", 0)) as other:
        number = other.getsockname()[1]
        done = small.run_command(*where, "--port", str(number), check=False)
    assert done.returncode == 1
    assert f"PortInUse: cannot listen on 127.0.0.1:{number}" in done.stderr
    assert pids_of(small) == {}
    small.up()


@pytest.mark.real_starts
def test_foreground_prints_working_examples_and_ends_on_ctrl_c(small: LocalCluster) -> None:
    small.down()
    folder = small.folder
    with subprocess.Popen(
        [*TRILITH, "up", folder.name, "--port", "0", "--admin-port", "0"],
        cwd=folder.parent,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as up:
        assert up.stderr is not None
        try:
            assert up.stderr.readline() == "Trilith is ready.\n"
            while up.stderr.readline() != "Try:\n":
                pass
            for shown in ("stored default/hello.txt", "hello.txt", ""):
                command = up.stderr.readline()
                done = subprocess.run(
                    command, shell=True, cwd=folder.parent, capture_output=True, text=True, check=True
                )
                assert shown in done.stdout
            children = pids_of(small)
            assert len(children) == 5
        finally:
            up.send_signal(signal.SIGINT)
        assert up.stderr.readline() == "stopping\n"
        up.send_signal(signal.SIGTERM)  # a second signal while it is stopping
        rest = up.stderr.read()
    assert up.returncode == 0, rest
    assert rest.endswith("stopped\n")
    assert alive(children) == []
    small.up()


def with_api(cluster: LocalCluster, **changed: str) -> None:
    """Change the section [[api]] of the configuration."""
    config = cluster.config
    apis = tuple(msgspec.structs.replace(api, **changed) for api in config.api)
    (cluster.folder / FILE_NAME).write_text(dump(msgspec.structs.replace(config, api=apis)))


def test_https_needs_a_readable_key(small: LocalCluster, tmp_path: Path) -> None:
    # The last test on the small cluster, which uses HTTPS from here on.
    small.down()
    make_ca(tmp_path, "a cluster of another name")
    make_node_certificate(tmp_path, "store")
    cert, key = str(tmp_path / "store.pem"), str(tmp_path / "store.key")
    with_api(small, tls_cert=cert, tls_key=str(tmp_path / "none.key"))
    done = small.run_command("up", str(small.folder), "--detach", "--port", "0", "--admin-port", "0", check=False)
    assert done.returncode == 5
    assert "api-1 exited with code 78 (CONFIG) and is not restarted: tls_cert" in done.stderr
    assert "StartFailed" in done.stderr
    assert pids_of(small) == {}
    with_api(small, tls_cert=cert, tls_key=key)
    small.up()
    assert small.access().endpoint.startswith("https://")
    shown = small.run_command("status", str(small.folder), "--json").stdout
    assert json.loads(shown)["ready"]


def listening(pid: int) -> set[tuple[str, int]]:
    """(host, port) of all TCP sockets on which a process listens (proc(5), net/tcp)."""
    files, places = open_files(pid), set()
    for family, table in ((socket.AF_INET, "tcp"), (socket.AF_INET6, "tcp6")):
        for line in Path(f"/proc/{pid}/net/{table}").read_text().splitlines()[1:]:
            fields = line.split()
            if fields[3] == "0A" and f"socket:[{fields[9]}]" in files:
                host, _, port = fields[1].partition(":")
                words = [bytes.fromhex(host[at : at + 8])[::-1] for at in range(0, len(host), 8)]
                places.add((socket.inet_ntop(family, b"".join(words)), int(port, 16)))
    return places


def answer_to_plain_text(place: tuple[str, int]) -> bytes:
    """What a listener sends to a client without TLS until it closes the connection."""
    with socket.create_connection(place, timeout=30) as plain:
        plain.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        answer = b""
        try:
            while piece := plain.recv(4096):
                answer += piece
        except ConnectionError:
            pass
        return answer


def test_nodes_accept_only_tls_over_tcp_and_apis_share_their_ports(short_folder: Path) -> None:
    cluster = LocalCluster(
        short_folder / "tcp", "--members", "1", "--chunkds", "2", "--apis", "2", "--transport", "tcp"
    )
    with cluster:
        data = random_bytes(9_000_000)
        put(cluster, "x", data)
        assert get(cluster, "x") == data
        places = {node.name: listening(pids_of(cluster)[node.name]) for node in cluster.config.nodes}
        assert {host for found in places.values() for host, _ in found} == {"127.0.0.1"}
        for name in ("meta-1", "chunk-1", "chunk-2"):
            [place] = places[name]
            answer = answer_to_plain_text(place)
            assert answer[:1] in (b"", b"\x15")  # nothing, or a TLS alert (RFC 8446, 5.1)
            assert len(answer) < 64
        assert places["api-1"] == places["api-2"]
        assert len(places["api-1"]) == 2
        assert list((cluster.folder / "run").glob("*.sock")) == []
        cluster.send_signal("api-1")
        assert json.loads(cluster.run_command("stat", "default/x", "--json", "--dir", str(cluster.folder)).stdout)[
            "size"
        ]
        assert "there already" in cluster.run_command("process", "cert", "meta-1", "--dir", str(cluster.folder)).stdout
        assert "cluster.key" in cluster.run_command("process", "cert", "api-1", "--dir", str(cluster.folder)).stdout
        unknown = cluster.run_command("process", "cert", "meta-9", "--dir", str(cluster.folder), check=False)
        assert (unknown.returncode, "UnknownNode" in unknown.stderr) == (1, True)


def test_a_refused_start_creates_no_cluster(tmp_path: Path) -> None:
    folder = tmp_path / "c"
    [number] = free_loopback_ports(1)
    for options, code in (
        (["--s3-listen", "0.0.0.0"], "InsecureListen"),
        (["--port", str(number), "--admin-port", "0", "--s3-listen", "nowhere.invalid"], "InsecureListen"),
    ):
        done = subprocess.run([*TRILITH, "up", str(folder), *options], capture_output=True, text=True, check=False)
        assert done.returncode == 1
        assert code in done.stderr
        assert not folder.exists()
