"""An old store raises its own feature level, also after kills and with a host down, or says why it cannot."""

import json
import os
import signal
import subprocess
import sys
from urllib.parse import quote

import pytest

from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV, LocalCluster
from chaos.harness.processes import ClusterProcesses
from cluster.config import FILE_NAME
from cluster.exit_codes import CommandExit
from cluster.feature_level import LEVEL_MIN
from cluster.local.sections import edit_config
from cluster.ports import free_loopback_ports
from tests.driver import NEEDED, Http, trilith, wait
from tests.long_timeouts import use_long_timeouts
from tests.probe.mounted_drives import Drives
from tests.stored import make, unpack
from tests.stored.clusters import (
    assert_recorded_contents,
    backups_before_upgrade,
    prepared,
    restored,
    stored_cluster,
    without_steward,
)
from tests.stored.releases import RELEASES, copy_program
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.probe

KILLED_MEMBER = """
import os, signal, sys
from metaraft import __main__
from metaraft.backup import save
from metaraft.protocol.client import MetaClient

step, commit, rename = sys.argv.pop(1), MetaClient.commit, save._rename_to_final_name

def reach(reached):
    if reached == step:
        os.kill(os.getpid(), signal.SIGKILL)

def rename_backup(*given):
    reach("unfinished backup")
    rename(*given)
    reach("backup")

async def commit_step(self, command, **named):
    await commit(self, command, **named)
    reach(str(command.level))

save._rename_to_final_name, MetaClient.commit = rename_backup, commit_step
sys.exit(__main__.main())
"""
"""A member that gets SIGKILL when the raise reaches the step in its first argument."""


def steps_from(level):
    return ["unfinished backup", "backup", *map(str, range(level + 1, LEVEL_MIN + 1))]


def killed_member(folder, step):
    (folder / "run").mkdir(mode=0o700, exist_ok=True)
    return [sys.executable, "-P", "-c", KILLED_MEMBER, step, "--config", folder / FILE_NAME, "--node", "meta-1"]


def assert_objects(http):
    for (bucket, key), data in make.OBJECTS.items():
        assert http("GET", f"/buckets/{bucket}/objects/{quote(key)}").body == data


@pytest.mark.parametrize("number", [1, 2, 3, 4, pytest.param(5, marks=pytest.mark.guarantee), 6])
def test_the_raise_continues_after_a_kill_at_each_step_and_keeps_its_first_backup(number, folder):
    unpack(f"killed-{number}", folder)
    cluster, level = without_steward(prepared(folder / "cluster")), RELEASES[number - 1].level
    usual = (cluster.folder / FILE_NAME).read_text()
    cluster.set_timings(election_timeout_min_s=0.5, election_timeout_max_s=0.6, leader_fallback_s=0.6)
    for step in steps_from(level):
        assert subprocess.run(killed_member(cluster.folder, step), timeout=240).returncode == -signal.SIGKILL  # noqa: PLW1510
    (cluster.folder / FILE_NAME).write_text(usual)
    with cluster:
        assert cluster.status()["level"] == LEVEL_MIN
        assert_recorded_contents(folder, cluster.folder, is_first_release=number == 1)
    assert [one.level for one in backups_before_upgrade(folder)] == [level]


def test_an_old_store_stops_at_the_lowest_level_until_an_operator_raises_it(folder):
    stored_cluster("cluster-2", folder)
    own = {f"{name}_listen": f"127.0.0.1:{free_loopback_ports(1)[0]}" for name in ("object", "operator")}
    edit_config(str(folder), lambda document: document["api"][0].update(own))
    with ClusterProcesses(folder) as roles:
        operator = Http(roles.access(operator=True))
        status = wait(lambda: operator("GET", "/status").json, lambda found: found["level_max"] > LEVEL_MIN)
        assert (status["level"], status["ready"]) == (LEVEL_MIN, True)
        assert f"trilith level --raise {LEVEL_MIN + 1}" in " ".join(one["command"] for one in status["findings"])


def test_the_backup_from_before_the_raise_can_be_restored(folder):
    unpack("killed-2", folder)
    with without_steward(prepared(folder / "cluster")) as cluster:
        assert Http(cluster.access())("PUT", "/objects/later", b"later").status == 201
    (backup,) = folder.rglob("before-level-*.snapshot")
    with restored(backup, cluster.folder) as new:
        assert_recorded_contents(folder, new.folder)


# ---- three hosts


@pytest.fixture
def hosts(site):
    """The three hosts of a stored cluster at level 2, not yet started."""
    unpack("hosts-2", site.mode.root)
    for number, host in enumerate(servers := site.hosts(3), 1):
        (site.mode.root / str(number)).rename(host.folder)
        prepared(host.folder)
    return servers


def start(*hosts):
    """Return the exit codes, which depend on whether a quorum has formed by then."""
    return [running.process.wait(240) for running in [host.begin("up", host.folder, "--detach") for host in hosts]]


def assert_upgraded(site, *hosts):
    for host in hosts:
        wait(host.status, lambda found: found.get("level") == LEVEL_MIN and found["ready"])
        with host.entered():
            assert_recorded_contents(site.mode.root, host.folder)
    assert min(one.level for one in backups_before_upgrade(site.mode.root)) == 2


@NEEDED
@pytest.mark.parametrize("down", [0, 2])
def test_two_of_three_hosts_upgrade_the_cluster_and_the_third_follows(site, hosts, down):
    late = hosts.pop(down)
    start(*hosts)
    assert_upgraded(site, *hosts)
    start(late)
    assert_upgraded(site, late)
    assert hosts[0].put("/default/new", make.LONG[::-1])
    late.wait_ok()
    assert "no differences" in late.run("check")


@NEEDED
@pytest.mark.sample("backup", "4", rest="soak")
@pytest.mark.parametrize("step", steps_from(2))
def test_other_members_finish_the_raise_of_a_member_that_is_killed(site, hosts, step):
    first, *others = hosts
    member = first.popen(killed_member(first.folder, step))
    site.callback(member.wait)
    site.callback(member.kill)
    start(others[0])
    assert member.wait(240) == -signal.SIGKILL
    start(others[1])
    wait(others[1].status, lambda found: found.get("level") == LEVEL_MIN)
    start(first)
    assert_upgraded(site, *hosts)
    first.wait_ok()


def assert_blocked(host, reason):
    """The status, a request and a command all give the reason, and no step was taken."""
    status = wait(host.status, lambda found: reason in found["reasons"][0])
    assert not [one for one in status["reasons"] if "a write needs" in one or "no quorum" in one]
    assert (status["state"], status["level"], status["ready"]) == ("unavailable", 2, False)
    response = host.http.s3("GET", "/default/small")
    assert (response.status, reason in response.body.decode()) == (503, True)
    assert reason in host.run("disk", "set", "chunk-1", "--weight=50", code=CommandExit.UNAVAILABLE)
    assert reason in host.run(
        "backup", "add", host.site.mode.root / "file", "--metadata-only", code=CommandExit.UNAVAILABLE
    )
    assert backups_before_upgrade(host.site.mode.root) == []


@NEEDED
def test_a_member_of_an_older_release_blocks_the_first_step_until_its_host_stops(site, hosts):
    old, *new = hosts
    use_long_timeouts(old.folder)  # that release refuses the timings of feeds
    source = copy_program(RELEASES[-2].commit, site.mode.root / "release")
    old.up(env={"PYTHONPATH": str(source)})
    start(*new)
    assert_blocked(new[0], "meta-1 still runs Trilith 0.4.0; stop its host")
    old.down()
    assert_upgraded(site, *new)


@NEEDED
def test_a_host_that_returns_with_a_release_without_encryption_serves_nothing(site, hosts):
    *new, old = hosts
    start(*new)
    assert_upgraded(site, *new)
    use_long_timeouts(old.folder)
    source = copy_program(RELEASES[1].commit, site.mode.root / "release")
    own = f"--config={old.folder / FILE_NAME}", "--node=api-3"
    api = old.popen([sys.executable, "-P", "-m", "api", *own], env=os.environ | {"PYTHONPATH": str(source)})
    site.callback(api.wait)
    site.callback(api.kill)
    http = Http(ConnectionSettings("http://127.0.0.1:9000", *old.root_key()), old)
    response = wait(lambda: http("GET", "/objects/long"), lambda found: found.status != 503, retried=(OSError,))
    assert b"api-3 runs Trilith 0.1.0" in response.body
    assert http("PUT", "/objects/new", b"new").status >= 400


@NEEDED
def test_a_steward_without_the_cluster_key_blocks_the_first_step_until_it_has_the_key(site, hosts):
    first, _, keyless = hosts
    key = (keyless.folder / "cluster.key").rename(site.mode.root / "cluster.key")
    (keyless.folder / "tls/api-3.key").unlink()
    edit_config(str(keyless.folder), lambda document: [api.update(host="192.0.2.1") for api in document["api"]])
    start(keyless, first)
    assert_blocked(first, "the steward on the host of meta-3 needs the cluster key")
    key.rename(keyless.folder / "cluster.key")
    assert_upgraded(site, first)


# ---- drives that reject writes


@pytest.fixture
def drives(folder):
    with Drives(folder) as made:
        yield made


def cluster_on_own_drive(drives, folder, number):
    """The drive and the folder of a stored cluster, whose files have their preallocated space as before the archive."""
    stored = without_steward(stored_cluster(f"cluster-{number}", folder.with_name("stored")))
    drive = drives.mount("drive", "tmpfs", size=256 << 20)
    drives.run("cp", "--archive", "--sparse=never", stored.folder, drive / "c")
    return drive, drive / "c"


@pytest.mark.parametrize("number", [1, 3, 6])
def test_a_store_on_a_full_drive_opens_without_a_backup(drives, folder, number):
    drive, cluster = cluster_on_own_drive(drives, folder, number)
    drives.fill(drive)
    try:
        trilith("up", cluster, "--detach", "--port=0", "--admin-port=0", enter=drives.enter, code=None)
        for (bucket, key), data in make.OBJECTS.items():
            assert trilith("get", f"{bucket}/{key}", "-", "--dir", cluster, enter=drives.enter).stdout == data.decode()
        status = trilith("status", cluster, "--json", enter=drives.enter, code=None).stdout
        assert json.loads(status)["level"] == LEVEL_MIN
        trilith("rm", "default/long", "--dir", cluster, enter=drives.enter)
    finally:
        trilith("down", cluster, enter=drives.enter, code=None)
    assert backups_before_upgrade(drives.seen(drive)) == []


@pytest.mark.parametrize("number", [1, 3, 6])
def test_a_store_on_a_read_only_drive_names_the_commands_that_copy_its_data_out(drives, folder, number):
    drive, cluster = cluster_on_own_drive(drives, folder, number)
    drives.remount("ro", drive)
    backup, copy = folder.with_name("backup"), LocalCluster(folder.with_name("copy"))
    try:
        said = trilith("up", cluster, "--detach", "--port=0", "--admin-port=0", enter=drives.enter, code=None)
        assert said.returncode == CommandExit.UNAVAILABLE, said
        for text in (said, trilith("status", cluster, enter=drives.enter, code=None)):
            assert "`trilith backup add FOLDER`, and then `trilith backup restore FOLDER NEW_FOLDER`" in text
        trilith("backup", "add", backup, "--dir", cluster, enter=drives.enter, env=BACKUP_PASSWORD_ENV)
        keys = f"--cluster-key-file={cluster}/cluster.key", f"--credentials-file={cluster}/credentials.json"
        trilith("backup", "restore", backup, copy.folder, *keys, "--port=0", "--admin-port=0", enter=drives.enter)
        assert_objects(Http(copy.access()))
    finally:
        for each in (cluster, copy.folder):
            trilith("down", each, enter=drives.enter, code=None)
