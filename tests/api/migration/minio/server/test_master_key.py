"""What a master key does to the files of `trilith server`. No process is started."""

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.host import run as up
from api.migration.minio import run_server as command
from cluster.config import FILE_NAME, load
from cluster.errors import Refused
from cluster.identity import read_cluster_keys, read_credentials
from cluster.local import create
from cluster.local.key_wrapping import is_wrapping_pending, wrap_if_pending
from cluster.local.sections import edit_config
from cluster.local.setup import decode_host_config_backup, encode_host_config_backup
from cluster.master_key import supplying, unwrap_value_if_possible
from tests.master_keys import FIRST, SECOND, SIGN_IN, cluster_keys, file_contents, files_with, minio_variable

PASSWORD = "the-password-of-root"
ROOT = {"MINIO_ROOT_USER": "shop", "MINIO_ROOT_PASSWORD": PASSWORD}
AUDIT = {
    "MINIO_AUDIT_WEBHOOK_ENABLE": "on",
    "MINIO_AUDIT_WEBHOOK_ENDPOINT": "http://127.0.0.1:1/log",
    "MINIO_AUDIT_WEBHOOK_AUTH_TOKEN": "the-password-of-audit",
}
PASSWORDS = ["the-password-of"]


@pytest.fixture(autouse=True)
def _no_processes(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(command, "export_startup_variables", lambda _variables: None)
    monkeypatch.setattr(command, "_exit_at_sigterm", lambda: None)
    monkeypatch.setattr(create, "_prepare_node_folders", lambda *_, **__: None)
    monkeypatch.setattr(create, "preload_modules_for_fork", lambda: False)
    monkeypatch.setattr(up, "_run_nodes_with_restarts", lambda *_: None)


def run(key, line="server d", code=0, **variables):
    given = ROOT | SIGN_IN | AUDIT | (minio_variable(key) if key else {}) | variables
    done = CliRunner().invoke(main, line.split(), env=given)
    assert done.exit_code == code, (done.output, done.exception)
    return done.output


def config():
    return load(Path("d", FILE_NAME))


def test_no_file_has_a_secret_in_plain_and_the_server_reads_them_all():
    run(FIRST)
    assert not files_with([FIRST, *PASSWORDS, *cluster_keys("d", FIRST)], "d")
    with supplying(FIRST):
        assert read_credentials(Path("d/credentials.json")).secret_key == PASSWORD
        assert config().ldap.bind_password == "the-password-of-ldap"
        assert ":the-password-of-audit@" in config().audit.webhook


def test_the_key_may_be_in_a_file():
    Path("key").write_text(f"own:{FIRST.text}\n")
    run(None, MINIO_KMS_SECRET_KEY_FILE="key")
    assert not files_with([FIRST, *PASSWORDS, *cluster_keys("d", FIRST)], "d")


@pytest.mark.parametrize("line", ["server d", "up d"])
@pytest.mark.parametrize(("key", "step"), [(None, "Set MINIO_KMS_SECRET_KEY"), (SECOND, "TRILITH_OLD_MASTER_KEY")])
def test_a_start_without_the_right_key_is_refused_and_changes_nothing(line, key, step):
    run(FIRST)
    before = file_contents("d")
    said = run(key, line, code=1, MINIO_ROOT_PASSWORD="the-buyers-password")
    assert f"wrapped by the master key {FIRST.id}" in said
    assert step in said
    assert file_contents("d") == before


def test_an_invalid_key_is_refused_without_being_quoted():
    assert "too-short" not in run(None, code=1, MINIO_KMS_SECRET_KEY="own:too-short")
    assert not Path("d").exists()


def test_the_root_password_is_replaced_without_the_old_one():
    run(FIRST)
    assert "the root key has changed" in run(FIRST, MINIO_ROOT_PASSWORD="the-password-of-today")
    assert "the-password-of-today" in run(FIRST, "key show-root --dir d")
    assert not files_with(PASSWORDS, "d")


@pytest.mark.parametrize("unchanged", [(), ("cluster.key",), ("credentials.json", FILE_NAME)])
def test_the_master_key_is_changed_also_after_an_interruption(unchanged):
    run(FIRST)
    keys, before = cluster_keys("d", FIRST), file_contents("d")
    assert "the master key has changed" in run(SECOND, TRILITH_OLD_MASTER_KEY=FIRST.text)
    for name in unchanged:
        Path("d", name).write_bytes(before[Path("d", name)])
    run(SECOND, TRILITH_OLD_MASTER_KEY=FIRST.text)
    run(SECOND)
    run(FIRST, code=1)
    assert cluster_keys("d", SECOND) == keys
    assert not files_with([f"wrapped.{FIRST.id}", *PASSWORDS, *keys], "d")


@pytest.mark.parametrize("is_wrapped_before", [False, True])
def test_trilith_s_own_variable_comes_before_that_of_minio(is_wrapped_before):
    if is_wrapped_before:
        run(FIRST)
    run(FIRST, TRILITH_MASTER_KEY=SECOND.text)
    run(None, TRILITH_MASTER_KEY=SECOND.text)
    run(FIRST, code=1)


def test_unwrap_needs_the_key_and_lets_the_server_start_without_it():
    run(FIRST)
    keys = cluster_keys("d", FIRST)
    assert "NoMasterKey" in run(None, "cluster-key unwrap --dir d", code=1)
    assert "stored in plain" in run(FIRST, "cluster-key unwrap --dir d")
    assert "no master key" in run(None, "cluster-key unwrap --dir d")
    run(None)
    assert read_cluster_keys(Path("d/cluster.key")).all == keys
    assert not files_with(["wrapped."], "d")


def test_a_key_that_is_added_later_also_wraps_the_old_copies():
    run(None)
    keys = cluster_keys("d", None)
    Path("d/before-recovery-1").mkdir()
    for name in ("cluster.key", "credentials.json", "cluster.copy"):
        shutil.copy(Path("d", name), "d/before-recovery-1")
    shutil.copy("d/credentials.json", "d/credentials.json.damaged")
    assert "each start needs it" in run(FIRST)
    assert not files_with([*PASSWORDS, *keys], "d")


def test_an_upgraded_server_keeps_its_files_readable_until_the_level_is_raised():
    run(None)
    edit_config("d", lambda document: document.update(founding_level=7))
    run(FIRST)
    assert is_wrapping_pending(config())
    assert not files_with(["wrapped."], "d")
    with supplying(FIRST):
        assert wrap_if_pending(config())
    run(FIRST)
    assert not is_wrapping_pending(config())
    assert not files_with([*PASSWORDS, *cluster_keys("d", FIRST)], "d")


def test_a_damaged_key_file_is_restored_from_the_stored_copy():
    run(FIRST)
    keys, file = cluster_keys("d", FIRST), Path("d/cluster.key")
    file.write_bytes((content := file.read_bytes())[:30] + b"AAAAAAAA" + content[38:])
    run(FIRST)
    assert cluster_keys("d", FIRST) == keys


def test_the_setup_in_a_backup_opens_without_the_master_key():
    run(FIRST)
    with supplying(FIRST):
        setup = decode_host_config_backup(encode_host_config_backup(config()))
        secrets = setup.decrypt_secrets(Path("d/cluster.key"))
    assert PASSWORD.encode() in secrets.files["credentials.json"]
    assert secrets.bind_password == "the-password-of-ldap"


def test_a_key_file_cannot_be_unwrapped_as_a_setting():
    run(FIRST)
    word = Path("d/credentials.json").read_text().strip()
    with supplying(FIRST):
        assert unwrap_value_if_possible(word) == word


def test_only_trilith_s_own_variable_wraps_a_new_cluster_of_up():
    assert "set TRILITH_MASTER_KEY" in run(FIRST, "up plain")
    assert read_credentials(Path("plain/credentials.json"))
    run(None, "up wrapped", TRILITH_MASTER_KEY=FIRST.text)
    with pytest.raises(Refused, match="wrapped by the master key"):
        read_credentials(Path("wrapped/credentials.json"))
