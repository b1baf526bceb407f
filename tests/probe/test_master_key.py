"""With a master key, no file on a drive or in a backup has a key or a password in plain, on real processes."""

import shutil
from contextlib import contextmanager

import pytest

from cluster.local.endpoints import read_endpoints
from cluster.ports import free_loopback_ports
from cluster.work_folder import work_folder_if_running
from tests.driver import Http, trilith
from tests.driver.commands import Running, wait
from tests.long_timeouts import use_long_timeouts
from tests.master_keys import FIRST, SECOND, SIGN_IN, cluster_keys, file_contents, files_with, minio_variable
from tests.minio_volumes import volumes as minio_volumes
from tests.seeded import random_bytes
from tests.stored import volumes
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.probe

ROOT = {"MINIO_ROOT_USER": "shop", "MINIO_ROOT_PASSWORD": "the-password-of-root"}
PASSWORDS = ["the-password-of"]
BODY = random_bytes(100_000)


@contextmanager
def server(*words, key=FIRST, root=ROOT, ready="Trilith is ready", **variables):
    """Run a server, and yield a client of it."""
    address = f"127.0.0.1:{free_loopback_ports(1)[0]}"
    given = root | (minio_variable(key) if key else {}) | variables
    with Running("server", *words, "--address", address, env=given) as running:
        running.wait_for(ready)
        yield Http(ConnectionSettings(f"http://{address}", *root.values()))


def put_encrypted(http, folder):
    trilith("bucket", "add", "files", "--dir", folder)
    trilith("bucket", "set", "files", "--encrypt", "--dir", folder)
    assert http.s3("PUT", "/files/a", BODY).status == 200


def test_the_drives_stay_protected_through_growth_rotation_backup_and_a_new_master_key(folder):
    drives = first, second, _ = [folder / name for name in "abc"]
    with server(first, **SIGN_IN) as http:
        put_encrypted(http, first)
    for one in drives[1:]:
        one.mkdir()
    with server(*drives, **SIGN_IN) as http:
        wait(lambda: all((one / "cluster.key").exists() for one in drives))
        trilith("cluster-key", "rotate", "--dir", second)
        trilith("backup", "add", folder / "backup", "--full", "--dir", second)
        trilith("key", "rotate-root", "--dir", second)
        root = trilith("key", "show-root", "--dir", second).split()[-1]
        assert f"the master key {FIRST.id} wraps" in trilith("status", "--all", "--dir", first, code=None)
        secrets = [FIRST, SECOND, root, *PASSWORDS, *cluster_keys(first, FIRST)]
        assert not files_with(secrets, folder, work_folder_if_running(first))
    before = file_contents(*drives)
    assert "NoMasterKey" in trilith("server", *drives, "--address=127.0.0.1:0", env=ROOT, code=1)
    assert file_contents(*drives) == before
    with server(*drives, key=SECOND, TRILITH_OLD_MASTER_KEY=FIRST.text, **SIGN_IN):
        assert not files_with([*secrets, f"wrapped.{FIRST.id}"], *drives)
        trilith("cluster-key", "unwrap", "--dir", first)
    with server(*drives, key=None, **SIGN_IN) as http:
        assert http.s3("GET", "/files/a").body == BODY


def test_the_volume_of_the_last_release_is_wrapped_when_its_level_is_raised(folder):
    drives = volumes.unpack_volume(4, folder)
    use_long_timeouts(drives[0])
    secrets = [FIRST, volumes.ROOT[1], *cluster_keys(drives[0], None)]
    with server(*drives, root=volumes.VARIABLES):
        assert not files_with(["wrapped."], *drives)
        assert "each start needs it then" in trilith("status", "--all", "--dir", drives[0], code=None)
        assert "each start needs it from now on" in trilith("level", "--raise", "--dir", drives[0])
        wait(lambda: not files_with(secrets, *drives))
    with server(*drives, root=volumes.VARIABLES):
        volumes.verify_volume(4, read_endpoints(drives[0]).object, volumes.NEWEST)


def test_a_takeover_stores_no_secret_in_plain(folder):
    (drive,) = minio_volumes.unpack("one-drive", folder)
    given = minio_volumes.VARIABLES
    with server(drive, key=None, root={name: given[name] for name in ROOT}, **given):
        inner = drive / ".trilith"
        assert not files_with([FIRST, given["MINIO_ROOT_PASSWORD"], *cluster_keys(inner, FIRST)], inner)


def test_a_recovery_needs_the_key_and_keeps_the_wrapping(folder):
    with server(data := folder / "data", **SIGN_IN) as http:
        put_encrypted(http, data)
        trilith("backup", "add", folder / "backup", "--full", "--dir", data)
    shutil.rmtree(data / "meta-1")
    words = "recover", data, "--backup", folder / "backup", "--yes", "--force"
    assert "NoMasterKey" in trilith(*words, code=1)
    trilith(*words, env=minio_variable(FIRST))
    trilith("down", data)
    assert not files_with([FIRST, *PASSWORDS, *cluster_keys(data, FIRST)], folder)
    with server(data) as http:
        assert http.s3("GET", "/files/a").body == BODY


@pytest.mark.parametrize("key", [None, SECOND], ids=["no master key", "another one"])
def test_a_backup_opens_with_its_password_alone(folder, key):
    with server(data := folder / "data", **SIGN_IN) as http:
        put_encrypted(http, data)
        trilith("backup", "add", folder / "backup", "--dir", data)
    given = ROOT | (minio_variable(key) if key else {})
    trilith("backup", "restore", folder / "backup", "--server", new := folder / "new", env=given)
    assert bool(files_with([FIRST, SECOND, *PASSWORDS, *cluster_keys(data, FIRST)], folder)) == (key is None)
    with server(new, key=key, ready="API: ") as http:
        assert http.s3("GET", "/files/a").body == BODY


def test_a_standby_needs_a_master_key_and_may_have_its_own(folder):
    first, second = folder / "first", folder / "second"
    with server(first, **SIGN_IN) as http:
        put_encrypted(http, first)
        origin = f"--origin={read_endpoints(first).object}"
        token = trilith("standby", "add", "second", origin, "--dir", first).stdout.strip()
        assert "NoMasterKey" in trilith("server", second, "--address=127.0.0.1:0", f"--standby={token}", code=1)
        secrets = [FIRST, SECOND, token, *PASSWORDS, *cluster_keys(first, FIRST)]
        with server(second, f"--standby={token}", key=SECOND, ready="is a standby") as other:
            wait(lambda: trilith("standby", "drill", "--dir", second, code=None), lambda said: not said.returncode)
            trilith("standby", "promote", "--yes", "--dir", second)
            assert other.s3("GET", "/files/a").body == BODY
    assert not files_with(secrets, folder)
    assert "NoMasterKey" in trilith("server", second, "--address=127.0.0.1:0", f"--standby={token}", code=1)


def test_a_joining_host_needs_a_master_key_and_may_have_its_own(site):
    one, two = site.hosts(2)
    own = [{"TRILITH_MASTER_KEY": FIRST.text}, minio_variable(SECOND)]
    one.init("--address", one.address, env=own[0])
    one.up(env=own[0])
    with one.invitation("host", "add") as token:
        assert "NoMasterKey" in two.run("join", token, two.folder, "--apis=1", code=1)
        two.run("join", token, two.folder, "--apis=1", env=own[1])
    two.run("cluster-key", "rotate")
    assert (keys := cluster_keys(one.folder, FIRST)) == cluster_keys(two.folder, SECOND)
    root = one.run("key", "show-root").split()[-1]
    assert not files_with([FIRST, SECOND, root, *keys], one.folder, two.folder)
