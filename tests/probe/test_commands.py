"""The commands on a running cluster: unusual names, pipes, JSON, exit codes."""

import json
import os
import shlex
import socket
import subprocess
from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from tests.driver import TRILITH, Http, trilith
from tests.polling import TIMEOUT_S

pytestmark = pytest.mark.probe

UNUSUAL_KEYS = (
    "a b",
    "ü😀",
    "..",
    "../x",
    "a//b",
    "a/",
    "/a",
    "%2F",
    "#?&+=",
    "a/objects/b",
    "quote'\"",
    "new\nline",
    "-r",
)


@pytest.fixture(autouse=True)
def _found_by_commands(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TRILITH_DIR", str(cluster.folder))


def test_status_names_every_process_and_the_leader(cluster: LocalCluster) -> None:
    facts = json.loads(trilith("status", "--json").stdout)
    assert facts["leader"] in {"meta-1", "meta-2", "meta-3"}
    assert [node["up"] for kind in ("members", "chunkds") for node in facts[kind]] == [True] * 6
    names = {process["name"] for process in facts["processes"] if process["state"] == "running"}
    assert names == {"supervisor", *(node.name for node in cluster.config.nodes)}
    assert len(names) == 9
    shown = trilith("status", str(cluster.folder), "--all").stdout
    assert "leader meta-" in shown
    assert all(name in shown for name in names)


def test_single_nodes_are_restarted_while_the_cluster_serves(cluster: LocalCluster) -> None:
    trilith("process", "stop", "chunk-1")
    assert "chunk-1    stopped" in trilith("status", code=None).stdout
    assert "WouldStopWrites" in trilith("process", "stop", "chunk-2", code=1).stderr
    trilith("put", "/etc/hostname", "default/meanwhile")
    trilith("process", "start", "chunk-1")
    trilith("process", "stop", "chunk-1")
    [command] = [one["command"] for one in cluster.status()["findings"] if one["subject"] == "disks"]
    subprocess.run(shlex.split(command), check=True)
    for name in ("chunk-2", "meta-1", "meta-2", "steward-1", "api-1"):
        trilith("process", "restart", name)
        trilith("get", "default/meanwhile", "-")
    shown = trilith("status", "--json", code=None).stdout
    states = {process["state"] for process in json.loads(shown)["processes"]}
    assert states == {"running"}


def test_a_second_supervisor_is_refused_and_changes_nothing(cluster: LocalCluster) -> None:
    output = cluster.folder / "run" / "supervisor.out"
    before = output.read_bytes()
    for arguments in (["up"], ["up", "--detach"], ["init"]):
        assert "AlreadyRunning" in trilith(*arguments, str(cluster.folder), code=1).stderr
    assert output.read_bytes() == before
    trilith("ls")


def test_folders_are_stored_copied_fetched_and_removed(tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    for name in ("a.txt", "deep/b.txt", "deep/er/c ü.txt"):
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        (tree / name).write_text(name)
    (tree / "link").symlink_to("nowhere")
    trilith("mb", "box")
    put = trilith("put", "-r", tree, "box/in")
    assert "left out" in put.stderr
    assert put.stdout.splitlines()[0] == "stored box/in/a.txt 5 B"
    listed = json.loads(trilith("ls", "-r", "box", "--json").stdout)
    assert [entry["key"] for entry in listed["objects"]] == ["in/a.txt", "in/deep/b.txt", "in/deep/er/c ü.txt"]
    assert json.loads(trilith("ls", "box/in/", "--json").stdout)["prefixes"] == ["in/deep/"]
    trilith("cp", "-r", "box/in/", "box/out")
    trilith("get", "-r", "box/out/", str(tmp_path / "back"))
    assert (tmp_path / "back" / "deep" / "er" / "c ü.txt").read_text() == "deep/er/c ü.txt"
    assert "BucketNotEmpty" in trilith("rb", "box", code=1).stderr
    trilith("rm", "-r", "box/in/")
    trilith("rb", "-r", "box")
    trilith("ls", "box", code=3)


def test_unusual_keys_are_stored_listed_copied_and_fetched(tmp_path: Path) -> None:
    trilith("mb", "odd")
    file, copied = tmp_path / "file", tmp_path / "copied"
    for number, key in enumerate(UNUSUAL_KEYS):
        file.write_text(f"{number} {key}")
        if key.endswith("/"):  # the file's name is appended to such a target
            trilith("put", str(file), f"odd/{key}")
            key += "file"  # noqa: PLW2901
        else:
            trilith("put", str(file), f"odd/{key}")
        trilith("cp", f"odd/{key}", f"odd/copy/{key}")
        trilith("get", f"odd/copy/{key}", str(copied))
        assert copied.read_text() == file.read_text()
    listed = [entry["key"] for entry in json.loads(trilith("ls", "-r", "odd", "--json").stdout)["objects"]]
    keys = [key + "file" if key.endswith("/") else key for key in UNUSUAL_KEYS]
    assert listed == sorted([*keys, *(f"copy/{key}" for key in keys)], key=str.encode)
    assert "new\\nline" in trilith("ls", "odd").stdout  # each key is one line
    assert json.loads(trilith("stat", "odd/new\nline", "--json").stdout)["key"] == "new\nline"
    trilith("rm", "--", "odd/..")
    trilith("stat", "odd/..", code=3)


def test_buckets_can_have_the_names_of_api_paths(tmp_path: Path) -> None:
    file = tmp_path / "file"
    for bucket in ("objects", "buckets", "minio"):
        file.write_text(bucket)
        trilith("mb", bucket)
        trilith("put", str(file), f"{bucket}/objects/y")
        trilith("cp", f"{bucket}/objects/y", f"{bucket}/health/live")
        assert trilith("get", f"{bucket}/health/live", "-").stdout == bucket
        assert [entry["key"] for entry in json.loads(trilith("ls", "-r", bucket, "--json").stdout)["objects"]] == [
            "health/live",
            "objects/y",
        ]
        trilith("stat", bucket)
        trilith("bucket", "show", bucket)
        trilith("uploads", "ls", bucket)
        trilith("rm", "-r", f"{bucket}/")
        trilith("rb", bucket)


def test_versions_are_kept_listed_and_restored(cluster: LocalCluster, tmp_path: Path) -> None:
    file = tmp_path / "file"
    trilith("mb", "kept")
    assert "  versioning off\n" in trilith("bucket", "show", "kept").stdout
    trilith("bucket", "set", "kept", "--versioning")
    for text in ("one", "two"):
        file.write_text(text)
        trilith("put", str(file), "kept/a")
    trilith("rm", "kept/a")
    trilith("stat", "kept/a", code=3)
    marker, second, first = json.loads(trilith("ls", "--versions", "kept", "--json").stdout)["versions"]
    assert [marker["delete_marker"], second["size"], first["latest"]] == [True, 3, False]
    assert trilith("get", "kept/a", "-", "--version-id", first["version_id"]).stdout == "one"
    assert json.loads(trilith("stat", "kept/a", "--version-id", second["version_id"], "--json").stdout)["size"] == 3
    trilith("get", "kept/a", str(file), "--version-id", marker["version_id"], code=1)
    trilith("get", "kept/a", str(file), "--version-id", "0" * 16, code=3)
    trilith("rm", "kept/a", "--version-id", marker["version_id"])
    assert trilith("get", "kept/a", "-").stdout == "two"
    trilith("cp", "kept/a", "kept/a", "--version-id", first["version_id"])
    assert trilith("get", "kept/a", "-").stdout == "one"
    trilith("rb", "kept", code=1)
    http = Http(cluster.access())
    assert http("POST", "/buckets/kept/uploads?key=left").status == 201
    trilith("rb", "-r", "kept")
    trilith("bucket", "show", "kept", code=3)


@pytest.mark.real_starts
def test_pipes_contain_only_the_object(cluster: LocalCluster) -> None:
    data = bytes(range(256)) * 20_000
    where = ["--dir", str(cluster.folder)]
    put = subprocess.run([*TRILITH, "put", "-", "default/piped", *where], input=data, capture_output=True, check=True)
    assert put.stderr == b""  # no progress in a pipe
    got = subprocess.run([*TRILITH, "get", "default/piped", "-", *where], capture_output=True, check=True)
    assert (got.stdout == data, got.stderr) == (True, b"")
    empty = subprocess.run(
        [*TRILITH, "put", "-", "default/empty", "--json", *where], input=b"", capture_output=True, check=True
    )
    assert json.loads(empty.stdout)["stored"][0]["size"] == 0
    with subprocess.Popen(
        [*TRILITH, "get", "default/piped", "-", *where], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as early:
        assert early.stdout is not None
        assert early.stderr is not None
        early.stdout.read(1)
        early.stdout.close()
        assert early.stderr.read() == b""
    assert early.returncode == 141


def test_exit_codes_distinguish_errors(cluster: LocalCluster, tmp_path: Path) -> None:
    trilith("get", "default/missing", str(tmp_path / "x"), code=3)
    trilith("stat", code=2)
    trilith("put", str(tmp_path / "none"), "default/x", code=3)
    trilith("put", str(tmp_path), "default/x", code=1)
    trilith("put", "/etc/hostname", "none/x", code=3)
    trilith("mb", "Not_A_Bucket", code=1)
    trilith("put", "/etc/hostname", "default/" + "k" * 1025, code=1)
    endpoint = cluster.access().endpoint
    wrong = {**os.environ, "AWS_ACCESS_KEY_ID": "nobody", "AWS_SECRET_ACCESS_KEY": "wrong-secret"}
    refused = cluster.run_command("ls", "--endpoint", endpoint, "--json", check=False, env=wrong)
    assert refused.returncode == 4
    assert json.loads(refused.stdout)["error"]["kind"] == "refused"
    assert "wrong-secret" not in refused.stdout + refused.stderr
    assert cluster.run_command("ls", "--endpoint", "http://127.0.0.1:1", check=False, env=wrong).returncode == 5


def test_a_key_outside_the_target_folder_is_refused(cluster: LocalCluster, tmp_path: Path) -> None:
    http = Http(cluster.access())
    assert http("PUT", "/objects/p/ok", b"x").status == 201
    assert http("PUT", "/objects/p/..%2F..%2Fescape", b"x").status == 201
    assert "UnsafeKey" in trilith("get", "-r", "default/p/", str(tmp_path / "in"), code=8).stderr
    assert sorted(tmp_path.rglob("*")) == [tmp_path / "in", tmp_path / "in" / "ok"]
    assert not (tmp_path.parent / "escape").exists()


def test_systemd_is_told_when_the_cluster_serves_and_when_it_stops(
    cluster: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.down()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(TIMEOUT_S)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        cluster.up()
        assert manager.recv(100) == b"READY=1"
        assert manager.recv(100) == b"STATUS="
        cluster.down()
        assert manager.recv(100) == b"STOPPING=1"
        monkeypatch.delenv("NOTIFY_SOCKET")
    cluster.up()
