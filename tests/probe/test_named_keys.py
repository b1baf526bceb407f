"""Encrypted objects in a whole cluster: a new cluster key, `check`, and a restore with the wrong and the right key."""

import json
import shutil
from pathlib import Path

import pytest

from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV, LocalCluster
from cluster.exit_codes import CommandExit
from tests.driver import Http, trilith

pytestmark = pytest.mark.simulated

DATA = b"what nobody else may read"


def test_objects_follow_the_cluster_key_and_a_backup_has_the_key_of_its_time(short_folder: Path) -> None:
    folder, restored, backup, old_key, new_key = (short_folder / name for name in ("o", "n", "b", "old.key", "new.key"))
    with LocalCluster(folder, "--members", "1", "--chunkds", "1", "--apis", "2") as site:
        here = ("--dir", site.folder)
        for name in ("gone", "pay"):
            trilith("kms", "add", name, *here)
            trilith("bucket", "set", "default", "--encrypt", "--key", name, *here)
            assert Http(site.access()).s3("PUT", f"/default/{name}", DATA).status == 200
        assert "cluster.key is on a drive with data" in trilith("status", *here).stdout
        trilith("check", *here)
        trilith("kms", "remove", "gone", "--in-use", "--yes", *here)
        report = trilith("check", *here, code=CommandExit.INCOMPLETE).stdout
        assert "default/gone version null: unreadable, because its key gone was removed" in report

        trilith("backup", "add", backup, "--metadata-only", *here, env=BACKUP_PASSWORD_ENV)
        shutil.copy(folder / "cluster.key", old_key)
        old_hash = trilith("cluster-key", "list", *here).stdout.split()[0]
        trilith("cluster-key", "rotate", *here)
        trilith("cluster-key", "remove", "--end-sessions", *here)
        shutil.copy(folder / "cluster.key", new_key)
        assert "done: all its objects use version 2" in trilith("kms", "rotate", "pay", *here).stdout
        assert Http(site.access()).s3("GET", "/default/pay").body == DATA

        assert f"1 key, encrypted with the cluster key {old_hash}" in trilith("backup", "verify", backup).stdout
        for key, opens in ((old_key, True), (new_key, False)):
            done = trilith("backup", "verify", backup, "--cluster-key-file", key, "--json", code=None)
            assert (done.returncode, "NoClusterKey" in done.stderr) == ((0, False) if opens else (8, True))
            found = json.loads(done.stdout)
            assert found["named_keys"] == [{"name": "pay", "cluster_keys": [old_hash], "opens": opens}]
        for more, lack in (((), "--password-file"), (("--cluster-key-file", new_key), f"the cluster key {old_hash}")):
            done = trilith("backup", "restore", backup, restored, *more, code=None)
            assert (done.returncode, lack in done.stderr) == (1, True)
            assert not (restored / "cluster.toml").exists()
            assert not (restored / "cluster.key").exists()
        lost = trilith("backup", "restore", backup, short_folder / "l", "--lose-encrypted")
        assert "lost: the objects encrypted with the named keys pay" in lost.stderr
        ports = ("--port", 0, "--admin-port", 0, "--members", 1, "--chunkds", 1)
        trilith("backup", "restore", backup, restored, *ports, env=BACKUP_PASSWORD_ENV)
    with LocalCluster(restored) as site:
        assert Http(site.access()).s3("GET", "/default/pay").body == DATA
