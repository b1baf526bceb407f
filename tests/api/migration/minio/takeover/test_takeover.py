"""The decisions of a takeover, without its processes and its copy."""

import fcntl
import os
import re
import shutil
import time
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.migration.minio import run_server as command
from api.migration.minio.drives import files, prefetch
from api.migration.minio.drives import volume as drives_volume
from api.migration.minio.drives.objects import MinioObject
from api.migration.minio.drives.removal import is_minio_locked_out
from api.migration.minio.drives.volume_import import VolumeImportResult
from api.migration.minio.takeover import move, running_minio, steps
from api.migration.minio.takeover.plan import TakeoverPlan
from api.migration.minio.users.plan import UserPlan
from cluster.config import FILE_NAME, load
from cluster.errors import Unavailable
from cluster.local import create
from cluster.local.server_layout import read_choices
from cluster.local.setup import decode_host_config_backup, encode_host_config_backup
from cluster.local.takeover import COPYING_VARIABLE, cluster_folder
from cluster.planner.model import Choices
from tests.minio_volumes.volumes import VARIABLES, unpack


class Volume:
    """One drive of MinIO. `meanwhile` runs in place of the copy."""

    def __init__(self, folder):
        (self.drive,) = unpack("one-drive", folder)
        self.inner, self.copies, self.meanwhile = self.drive / ".trilith", 0, lambda: None

    def start(self, code=0, **variables):
        done = CliRunner().invoke(
            main, ["server", str(self.drive)], env=VARIABLES | {COPYING_VARIABLE: None} | variables
        )
        assert done.exit_code == code, (done.output, done.exception)
        return done.output

    def run_minio(self, *, deletes=""):
        os.utime(used := self.drive / ".minio.sys/tmp", (0, used.stat().st_mtime + 1))
        if deletes:
            shutil.rmtree(self.drive / deletes)


@pytest.fixture
def volume(monkeypatch, tmp_path):
    made = Volume(tmp_path)

    def copy(takeover, _folders):
        made.copies += 1
        made.meanwhile()
        return VolumeImportResult(takeover._survey.losses, [], 0, {})

    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(create, "_prepare_node_folders", lambda *_, **__: None)
    monkeypatch.setattr(create, "preload_modules_for_fork", lambda: False)
    monkeypatch.setattr(command, "_exit_at_sigterm", lambda: None)
    monkeypatch.setattr(command, "run_host", lambda *_: None)
    monkeypatch.setattr(command, "_take_over_minio_data", lambda *arguments: steps.Takeover(*arguments).run())
    monkeypatch.setattr(steps, "serve_503_on_ports", lambda *_: nullcontext())
    monkeypatch.setattr(steps.Takeover, "_copy_data_using_private_ports", copy)
    return made


def test_a_bucket_is_not_taken_for_a_cluster_and_a_cluster_stays_where_it_is(tmp_path):
    for name in (".minio.sys", "cluster.toml", "format"):
        (tmp_path / name).mkdir()
    assert cluster_folder(tmp_path) == tmp_path / ".trilith"
    (tmp_path / "cluster.copy").touch()
    assert cluster_folder(tmp_path) == tmp_path


@pytest.mark.parametrize(("status", "attempts"), [("503", 6), ("507", 1)])
def test_the_copy_is_repeated_unless_the_drives_are_full(monkeypatch, status, attempts):
    def fail(*_):
        errors.append(Unavailable("Failed", "", detail={"status": status}))
        raise errors[-1]

    errors = []
    monkeypatch.setattr(steps, "_RETRY_S", 0)
    monkeypatch.setattr(steps.Takeover, "_attempt_data_copy", fail)
    with pytest.raises(Unavailable):
        steps.Takeover(None, [], {}, None, None)._copy_data_with_retries(None, None)
    assert len(errors) == attempts


def test_a_takeover_starts_only_with_a_root_key_that_the_owner_has_named(volume):
    assert "a takeover needs a root key" in volume.start(4, MINIO_ROOT_USER=None, MINIO_ROOT_PASSWORD=None)
    assert not volume.inner.exists()


def test_a_refused_plan_writes_nothing(volume, monkeypatch):
    said = volume.start(1, MINIO_KMS_SECRET_KEY=None, TRILITH_ACCEPT_LOSSES="1")
    assert re.search(r"secret/kms: .*WouldLoseData", said, re.DOTALL)
    assert "key of-root: it belongs to old-root; if that is" in volume.start(1, MINIO_ROOT_USER="mistyped")
    usage = shutil.disk_usage("/")._replace(total=2**30, free=270 * 2**20)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    assert re.search(r"NoRoom: .* MiB are missing", volume.start(1))
    assert not volume.inner.exists()


def test_a_header_that_cannot_be_copied_is_a_loss_that_needs_consent(volume, monkeypatch):
    monkeypatch.setattr(MinioObject, "headers_left_out", ["x-minio-meta-kind"])
    assert re.search(r"the header 'x-minio-meta-kind': .*WouldLoseData", volume.start(1), re.DOTALL)
    assert volume.copies == 0
    volume.start(TRILITH_ACCEPT_LOSSES="1")
    assert load(volume.inner / FILE_NAME).takeover.first_losses == ("the header 'x-minio-meta-kind'",)


def test_a_policy_that_may_allow_more_than_in_minio_needs_consent(volume, monkeypatch):
    statement = {"Effect": "Allow", "Action": "s3:GetObject", "NotResource": "arn:aws:s3:::secret/*"}
    convert = UserPlan._convert_policy
    monkeypatch.setattr(
        UserPlan,
        "_convert_policy",
        lambda plan, what, own: convert(plan, what, {**own, "Statement": [statement]} if "lister" in what else own),
    )
    assert re.search(r"limits of policy lister: it may allow more.*WouldLoseData", volume.start(1), re.DOTALL)
    assert volume.copies == 0
    volume.start(TRILITH_ACCEPT_LOSSES="1")


@pytest.mark.parametrize(
    ("setting", "document"),
    [
        ("replication", b"<ReplicationConfiguration><Rule/></ReplicationConfiguration>"),
        (
            "notification",
            b"<NotificationConfiguration><QueueConfiguration><Event>s3:ObjectCreated:*</Event>"
            b"<Queue>arn:minio:sqs::home:mqtt</Queue></QueueConfiguration></NotificationConfiguration>",
        ),
    ],
    ids=["replication", "notification"],
)
def test_outgoing_work_does_not_end_without_consent(volume, monkeypatch, setting, document):
    stored = drives_volume.Volume.bucket_settings

    def bucket_settings(self, name):
        found = stored(self, name)
        if name == "locked":
            found.documents[setting] = document
        return found

    monkeypatch.setattr(drives_volume.Volume, "bucket_settings", bucket_settings)
    assert re.search(rf"the {setting}s? of locked: .*WouldLoseData", volume.start(1), re.DOTALL)
    volume.start(TRILITH_ACCEPT_LOSSES="1")


def test_a_hidden_snapshot_stops_a_move_before_minio_is_locked_out(volume, monkeypatch):
    monkeypatch.setattr(TakeoverPlan, "depends_on_freed_space", True)
    monkeypatch.setattr(move, "does_replacing_files_free_space", lambda *_: False)
    assert "NothingFreed" in volume.start(1, TRILITH_TAKEOVER="move")
    assert (volume.copies, is_minio_locked_out(volume.drive)) == (0, False)


def test_the_end_survives_damage_and_nothing_is_copied_again(volume):
    volume.start()
    config = load(file := volume.inner / FILE_NAME)
    assert decode_host_config_backup(encode_host_config_backup(config)).config.takeover.finished
    file.unlink()
    volume.run_minio()
    assert "checking" in volume.start()
    assert "checking" not in volume.start()
    volume.run_minio(deletes="locked/free")
    value = re.search(r"changes-\w+", volume.start(1))[0]
    volume.start(TRILITH_ACCEPT_LOSSES=value)
    volume.run_minio(deletes="locked/held")
    assert "have diverged" in volume.start(1, TRILITH_ACCEPT_LOSSES=value)
    assert volume.copies == 1


@pytest.mark.parametrize(
    ("deletes", "reason", "code"), [("", "is still running", 0), ("locked/free", "has changed", 1)]
)
def test_a_running_minio_prevents_the_end(volume, deletes, reason, code):
    volume.meanwhile = lambda: volume.run_minio(deletes=deletes)
    assert reason in volume.start(1)
    assert load(volume.inner / FILE_NAME).is_minio_takeover_unfinished
    volume.meanwhile = lambda: None
    volume.start(code)


def test_in_kubernetes_the_copy_begins_when_the_old_pod_has_stopped(volume, monkeypatch):
    slept = []

    def sleep(seconds):
        slept.append(seconds)
        if len(slept) in (60, 120):  # the old pod's last requests
            volume.run_minio(deletes="locked/free" if len(slept) == 120 else "")

    monkeypatch.setattr(running_minio, "time", SimpleNamespace(time=time.time, sleep=sleep))
    os.utime(volume.drive / ".minio.sys/tmp")
    assert "waiting until MinIO has not used the volume" in volume.start(KUBERNETES_SERVICE_HOST="127.0.0.1")
    assert (sum(slept), volume.copies) == (120 + running_minio.QUIET_S, 1)
    assert "checking" not in volume.start(KUBERNETES_SERVICE_HOST="127.0.0.1")


def test_a_copy_is_refused_while_a_visible_minio_runs(volume):
    with (volume.drive / ".minio.sys/format.json").open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        assert "MinIO is still running" in volume.start(1)
    assert volume.copies == 0


def test_a_slow_drive_is_read_ahead_and_its_changes_are_still_found(volume, monkeypatch):
    loaded, load_into_cache = [], files.Drive.load_into_cache
    monkeypatch.setattr(files.Drive, "load_into_cache", lambda *args: load_into_cache(*args) or loaded.append(args[1]))
    monkeypatch.setattr(files, "_HASH_WAIT_S_MAX", -1)
    monkeypatch.setattr(prefetch, "SEEK_S", -1)
    volume.meanwhile = lambda: shutil.rmtree(volume.drive / "locked/free")
    assert "has changed" in volume.start(1)
    assert {f"plain/{one.name}" for one in (volume.drive / "plain").iterdir()} <= {*loaded}


def test_the_plan_shows_the_layout_of_a_takeover_and_the_server_records_the_parity(volume, tmp_path):
    (tmp_path / "four").mkdir()
    drives = unpack("four-drives", tmp_path / "four")

    def run(*options):
        environment = VARIABLES | {COPYING_VARIABLE: None}
        done = CliRunner().invoke(main, ["server", *map(str, drives), *options], env=environment)
        assert done.exit_code == 0, (done.output, done.exception)
        return done.output

    before = sorted(tmp_path.rglob("*"))
    assert re.search(r"Trilith copies this data.*layout of 4 folders.*coding 2\+2", run("--plan"), re.DOTALL)
    assert sorted(tmp_path.rglob("*")) == before
    run()
    config = load(drives[0] / ".trilith" / FILE_NAME)
    assert (config.coded, read_choices(config)) == ("2+2", Choices(parity=2))
    os.utime(drives[0] / ".minio.sys/tmp")
    assert "erasure coding 2+2" in run("--plan")


def test_the_plan_fails_if_the_data_does_not_fit(volume, monkeypatch):
    usage = shutil.disk_usage("/")._replace(total=2**30, free=270 * 2**20)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    done = CliRunner().invoke(main, ["server", str(volume.drive), "--plan"], env=VARIABLES)
    assert (done.exit_code, "MiB are missing" in done.output) == (1, True)
