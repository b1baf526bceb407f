"""Users of a running cluster: their access, also after restarts, and the secrecy of their keys."""

import json
import subprocess
from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.exit_codes import CommandExit
from tests.driver import trilith

pytestmark = pytest.mark.probe


def as_user(cluster: LocalCluster, key: tuple[str, str], *arguments: str, operator: bool = False, code: int = 0) -> str:
    return trilith(*arguments, access=cluster.access(operator=operator), key=key, code=code)


def as_root(cluster: LocalCluster, *arguments: str, given: str = "") -> str:
    """Run `trilith` with the root key; returns its output."""
    return trilith(*arguments, "--dir", cluster.folder, input=given).stdout


def add(cluster: LocalCluster, name: str) -> tuple[str, str]:
    """Create a user; returns its access key and secret key."""
    made = json.loads(as_root(cluster, "user", "add", name, "--json"))
    return made["access_key"], made["secret_key"]


def test_a_user_has_access_only_to_its_own_buckets_also_after_a_restart(cluster: LocalCluster) -> None:
    ann, bob = add(cluster, "ann"), add(cluster, "bob")
    as_user(cluster, ann, "mb", "anns")
    as_user(cluster, ann, "put", "/etc/hostname", "anns/host")
    for _ in range(2):
        assert as_user(cluster, ann, "get", "anns/host", "-") == Path("/etc/hostname").read_text()
        assert "anns" in as_user(cluster, ann, "ls")
        assert "default" not in as_user(cluster, ann, "ls")
        as_user(cluster, ann, "ls", "default", code=4)
        as_user(cluster, bob, "get", "anns/host", "-", code=4)
        as_user(cluster, bob, "ls", "nowhere", code=3)
        as_user(cluster, ann, "user", "ls", operator=True, code=4)
        as_user(cluster, ann, "status", operator=True, code=4)
        listed = json.loads(as_root(cluster, "user", "ls", "--json"))["users"]
        assert [user["name"] for user in listed] == ["ann", "bob"]
        cluster.down()
        cluster.up()
    as_root(cluster, "user", "rm", "bob")
    as_user(cluster, bob, "ls", code=4)


def test_a_secret_can_be_piped_in_and_a_removed_key_is_refused_immediately(cluster: LocalCluster) -> None:
    secret = "eves-secret-from-a-pipe"
    as_root(cluster, "user", "add", "eve", "--access-key", "EVEKEY", "--secret-key-file", "-", given=f"{secret}\n")
    first = ("EVEKEY", secret)
    as_user(cluster, first, "ls")
    made = json.loads(as_root(cluster, "key", "add", "eve", "--json"))
    second = (made["access_key"], made["secret_key"])
    as_user(cluster, second, "ls")
    as_root(cluster, "key", "rm", "EVEKEY")
    as_user(cluster, first, "ls", code=4)
    as_user(cluster, second, "ls")


@pytest.mark.real_starts
def test_secrets_are_in_no_other_file_command_line_or_environment(cluster: LocalCluster) -> None:
    cluster.down()
    cluster.up()  # an earlier test has started forks, which show the environment of the fork server
    _, made = add(cluster, "zoe")
    given = "zoes-secret-from-a-pipe"
    as_root(cluster, "key", "add", "zoe", "--access-key", "ZOEKEY", "--secret-key-file", "-", given=given)
    as_user(cluster, ("ZOEKEY", given), "ls")
    as_user(cluster, ("ZOEKEY", "zoes-wrong-secret"), "ls", code=4)
    key = (cluster.folder / "cluster.key").read_text().strip()
    root = cluster.access().secret_key.encode()
    secrets = [made.encode(), given.encode(), b"zoes-wrong-secret", key.encode(), bytes.fromhex(key), root]
    for file in cluster.folder.rglob("*"):
        if file.is_file() and file.name != "cluster.key":
            expected = [root] if file.name == "credentials.json" else []
            assert [secret for secret in secrets if secret in file.read_bytes()] == expected, file
    for node in cluster.config.nodes:
        for name in ("cmdline", "environ"):
            seen = Path(f"/proc/{cluster.pid(node.name)}/{name}").read_bytes()
            assert not [secret for secret in secrets if secret in seen]


def test_without_its_cluster_key_a_cluster_serves_only_root_and_new_users_and_names_the_cause(
    cluster: LocalCluster,
) -> None:
    lea = add(cluster, "lea")
    key, away = cluster.folder / "cluster.key", cluster.folder / "away.key"
    cluster.down()
    key.rename(away)
    refused = cluster.run_command("up", str(cluster.folder), "--detach", check=False)
    assert refused.returncode == CommandExit.REFUSED
    subprocess.run(refused.stderr.split("`")[-2], shell=True, check=True)
    cluster.up()
    said = as_user(cluster, lea, "ls", code=5)
    assert "another cluster key" in said
    assert lea[1] not in said
    assert "another cluster key" in (cluster.folder / "run" / "api-1.log").read_text()
    cluster.run_command("ls", "--dir", str(cluster.folder))
    mia = add(cluster, "mia")
    as_user(cluster, mia, "ls")
    cluster.down()
    away.rename(key)
    cluster.up()
    as_user(cluster, lea, "ls")
    as_user(cluster, mia, "ls", code=5)
