"""A backup opens with one password that the owner chose, and is not reported as complete without one."""

import shutil
from datetime import UTC, datetime

import pytest

from api.cli.metadata.password import _ask_for_new_password
from api.host.backup.opening import open_destination
from api.host.backup.passwords import PASSWORD_VARIABLE, BackupSecrets, key_file_for_backup_file
from api.host.backup.upkeep import repeat_upkeep
from api.steward.backup_password import BackupPassword, encode_password_file
from cluster.errors import Refused
from cluster.host_files import BACKUP_PASSWORD_FILE
from cluster.identity import Credentials, random_credentials, read_cluster_keys, write_cluster_keys, write_credentials
from cluster.sealing import ClusterKeys, PreviousKey
from metaraft.backup import save
from tests.api.cli.served import invoke, served
from tests.api.host.backup.site import blocking, body_of, flip, running_site
from tests.api.operator.administrators import root_of, statement
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, SECRET

NEWER_KEY = bytes(32)
ROTATED = ClusterKeys(NEWER_KEY, None, (PreviousKey(CLUSTER_KEY, datetime(2020, 1, 1, tzinfo=UTC)),))


@pytest.fixture
def option(tmp_path_factory):
    """Returns the option that gives a password."""

    def write(password):
        (file := tmp_path_factory.mktemp("password") / "file").write_text(f"{password}\n")
        return f"--password-file={file}"

    return write


def set_root_password(site, password):
    write_credentials(site.base / "credentials.json", Credentials(ACCESS, password))


def keys_in(folder, password):
    with open_destination(str(folder), folder, secrets=BackupSecrets(password=password)) as destination:
        return {*destination.keys.values()}


async def test_a_root_password_is_used_only_if_the_owner_chose_it(tmp_path):
    generated = (random_credentials().secret_key, "Zq-_" * 10)
    async with running_site(tmp_path) as site:
        for password in (*generated, "minioadmin", "minio123", "long-secret", "password", "12345678", "${PASSWORD}"):
            set_root_password(site, password)
            assert BackupPassword.of_cluster(site.config) is None, password
        for password in ("correct horse battery", "3f" * 20, "Z" * 41):
            set_root_password(site, password)
            assert BackupPassword.of_cluster(site.config).matches(password)


@pytest.mark.parametrize("password", ["short", "minioadmin", "two\nlines here", " padded words ", "$BACKUP_PASSWORD"])
def test_a_weak_backup_password_is_refused(password):
    with pytest.raises(Refused, match="password"):
        encode_password_file(password)


async def test_a_bucket_opens_with_the_root_password_alone(tmp_path, monkeypatch, option):
    async with running_site(tmp_path) as other, served(other.cluster) as access:
        monkeypatch.setattr("tests.api.cli.served.NO_KEYS", {})
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", access.access_key)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", access.secret_key)
        async with running_site(url := f"{access.endpoint}/default") as site:
            await site.put("a")
            assert "the root password" in (await site.command("backup", "add", url)).stderr
        get = "backup", "get", url, "default/a", "-"
        assert "--password-file" in (await blocking(invoke, *get, code=1)).stderr
        assert "does not open" in (await blocking(invoke, *get, option("another password"), code=1)).stderr
        for variable in (PASSWORD_VARIABLE, "MINIO_ROOT_PASSWORD", "TRILITH_ROOT_SECRET_KEY"):
            with monkeypatch.context() as patch:
                patch.setenv(variable, SECRET)
                assert (await blocking(invoke, *get)).stdout_bytes == body_of("a")


async def test_a_backup_without_a_password_is_saved_and_is_not_ok_until_it_has_one(tmp_path, option):
    async with running_site(tmp_path) as site:
        set_root_password(site, random_credentials().secret_key)
        for words in ((tmp_path,), (tmp_path / "file", "--metadata-only")):
            assert "`trilith backup password`" in (await site.command("backup", "add", *words, code=8)).stderr
        assert (len(site.files("runs")), site.files("passwords")) == (1, [])
        await site.command("backup", "verify", tmp_path, code=8)
        await site.command("backup", "verify", tmp_path, "--cluster-key-file", site.base / "cluster.key")
        await site.command("backup", "password", code=1)
        await site.command("backup", "password", option("chosen by the owner"))
        await site.command("backup", "verify", tmp_path)
        assert b"chosen" not in (site.base / "backup-password.json").read_bytes()
    await blocking(invoke, "backup", "verify", tmp_path, option("chosen by the owner"))
    await blocking(invoke, "backup", "verify", tmp_path, option("not chosen by anybody"), code=8)


async def test_a_new_password_opens_the_runs_of_every_cluster_key_and_the_old_one_none(tmp_path, option):
    async with running_site(tmp_path) as site:
        await site.command("backup", "add", tmp_path, option("the first one"))
        write_cluster_keys(site.base / "cluster.key", ROTATED)
        await site.command("cluster-key", "remove")
        assert keys_in(tmp_path, "the first one") == {CLUSTER_KEY, NEWER_KEY}
        done = await site.command("backup", "add", tmp_path, option("the second one"), code=8)
        assert "not with the given password" in done.stderr
        await site.command("backup", "password", option("the second one"))
    assert keys_in(tmp_path, "the second one") == {CLUSTER_KEY, NEWER_KEY}
    assert keys_in(tmp_path, "the first one") == keys_in(tmp_path, SECRET) == set()


def test_the_prompt_asks_again_until_a_password_is_allowed(monkeypatch, capsys):
    answers = iter([b"longsecret123", b"short", "ein Schlüssel".encode("latin-1"), b"chosen by the owner"])
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("click.prompt", lambda *_, **__: next(answers).decode())
    assert _ask_for_new_password() == "chosen by the owner"
    known, short, undecodable = capsys.readouterr().err.splitlines()
    assert "is well known" in known
    assert "must have 8 to 1024 characters" in short
    assert "the terminal did not send this password as" in undecodable


async def test_a_given_password_replaces_a_password_file_that_cannot_be_read(tmp_path, option):
    async with running_site(tmp_path) as site:
        await site.command("backup", "password", option("the first one"))
        (site.base / BACKUP_PASSWORD_FILE).write_bytes(b"{")
        done = await site.command("backup", "add", tmp_path, option("the second one"))
        assert "cannot be read; `trilith backup password` writes it again" in done.stderr
        assert "the backup password is set" in done.stderr
    assert keys_in(tmp_path, "the second one") == {CLUSTER_KEY}


async def test_the_upkeep_stores_a_changed_root_password_or_reports_that_it_cannot(tmp_path):
    async with running_site(folder := tmp_path / "saved") as site:
        await site.add()
        set_root_password(site, "changed in the compose file")
        folder.rename(tmp_path / "away")
        await blocking(repeat_upkeep, site.config, str(folder), 0)
        assert ("was not stored" in (await site.record()).good.message, folder.exists()) == (True, False)
        (tmp_path / "away").rename(folder)
        await blocking(repeat_upkeep, site.config, str(folder), 0)
        assert (await site.record()).good.message == ""
    assert keys_in(folder, "changed in the compose file") == {CLUSTER_KEY}


async def test_a_damaged_file_with_the_keys_is_survived_reported_and_replaced(tmp_path):
    async with running_site(tmp_path) as site:
        await site.add()
        flip(site.files("passwords")[0])
        assert keys_in(tmp_path, SECRET) == {CLUSTER_KEY}
        await site.command("backup", "verify", tmp_path, code=8)
        assert (await site.add()).run.mended_files == 1
        await site.command("backup", "verify", tmp_path)
        assert len(site.files("passwords")) == 2


async def test_a_key_that_is_rotated_while_the_metadata_is_saved_is_in_the_backup(tmp_path, monkeypatch):
    async def rotate_first(*arguments):
        write_cluster_keys(site.base / "cluster.key", ROTATED)
        return await download(*arguments)

    download = save.download_snapshot
    monkeypatch.setattr(save, "download_snapshot", rotate_first)
    async with running_site(tmp_path) as site:
        await site.add()
        site.cluster.write_key()
        await site.command("backup", "add", file := tmp_path / "file", "--metadata-only")
    assert keys_in(tmp_path, SECRET) == {CLUSTER_KEY, NEWER_KEY}
    assert read_cluster_keys(key_file_for_backup_file(file, BackupSecrets(password=SECRET), tmp_path)) == ROTATED


async def test_a_restore_without_the_password_creates_nothing(tmp_path, option):
    async with running_site(tmp_path) as site:
        await site.add()
        await site.command("backup", "add", file := tmp_path / "file", "--metadata-only")
    await blocking(invoke, "backup", "verify", file, option(SECRET))
    await blocking(invoke, "backup", "verify", file, option("another password"), code=8)
    for backup in (tmp_path, file):
        done = invoke("backup", "restore", backup, tmp_path / "new", code=1)
        assert ("--password-file" in done.stderr, (tmp_path / "new").exists()) == (True, False)


async def test_only_the_root_key_sets_the_password_through_the_operator_api(tmp_path):
    async with running_site(tmp_path) as site:
        root, body = await root_of(site.cluster), {"password": "chosen in the console"}
        ann = await root.add_user("ann", statement("Allow", "trilith:*"))
        assert (await ann.operate("POST", "/backups/password", body)).status == 403
        assert (await root.operate("POST", "/backups/password", {"password": "short"})).status == 400
        assert (await ann.operate("GET", "/backups/password")).json == {"source": "root"}
        assert (await root.operate("POST", "/backups/password", body)).status == 204
        assert (await ann.operate("GET", "/backups/password")).json == {"source": "backup"}
        await site.add()
    assert keys_in(tmp_path, body["password"]) == {CLUSTER_KEY}


async def test_a_backup_is_full_unless_the_owner_asks_for_a_file(tmp_path):
    async with running_site(folder := tmp_path / "new") as site:
        await site.put("a")
        (tmp_path / "earlier").write_text("kept")
        for name in ("earlier", "before.snapshot"):
            assert "--metadata-only" in (await site.command("backup", "add", tmp_path / name, "--force", code=2)).stderr
        await site.command("backup", "add", tmp_path, "--metadata-only", code=2)
        assert [one.name for one in tmp_path.iterdir()] == ["earlier"]
        for options in ((), ("--full",)):
            await site.command("backup", "add", folder, *options, "--force")
            assert site.files("packs")
            shutil.rmtree(folder)
