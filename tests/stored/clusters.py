"""Prepares the stored clusters for a start, and compares what they serve with what was recorded."""

import json
from contextlib import contextmanager

from chaos.harness.local_cluster import LocalCluster
from cluster.local.supervisor import RUN_NAME, STOP_SUFFIX
from metaraft.backup.backup_file import read_manifest
from metaraft.server.upgrade import BACKUP_FILE
from tests.driver import trilith
from tests.long_timeouts import use_long_timeouts
from tests.ports import move_to_own_ports
from tests.stored import make, unpack
from tests.stored.contents import read_by_s3

FOREVER_S = 50 * 365 * 86400


def stored_cluster(name, folder):
    """A stored cluster, not yet started."""
    folder.mkdir(exist_ok=True)
    unpack(name, folder)
    return prepared(folder)


def prepared(folder):
    """The cluster in an unpacked folder. It keeps its uploads and feeds, which are older than the defaults allow."""
    move_to_own_ports(folder)
    use_long_timeouts(folder, upload_abandoned_s=FOREVER_S, feed_retention_s=FOREVER_S)
    return LocalCluster(folder)


def without_steward(cluster):
    """The steward would change what was recorded, and call targets at ports that others may have by now."""
    (cluster.folder / RUN_NAME).mkdir(mode=0o700, exist_ok=True)
    (cluster.folder / RUN_NAME / f"steward-1{STOP_SUFFIX}").touch()
    return cluster


@contextmanager
def restored(backup, old):
    """The running cluster that a metadata backup and the disks of the stopped cluster in `old` give."""
    new = old.with_name("new")
    keys = f"--cluster-key-file={old}/cluster.key", f"--credentials-file={old}/credentials.json"
    trilith("backup", "restore", backup, new, *keys, "--members=1", "--apis=1", "--port=0", "--admin-port=0")
    for disk in sorted(old.glob("chunk-?")):
        trilith("backup", "adopt", disk, "--dir", new)
    with without_steward(prepared(new)) as cluster:
        yield cluster


def backups_before_upgrade(parent):
    """The manifests of the backups that the members below a folder have saved before they raised the level."""
    return [read_manifest(file) for file in sorted(parent.rglob(BACKUP_FILE))]


def assert_recorded_contents(archive, folder, *, is_first_release=False):
    """Assert that the cluster in `folder` serves the `contents.json` of an unpacked archive of `record_sites.py`.

    The first release had no ACLs, policies or IAM API, so only its objects are compared.
    """
    recorded = json.loads((archive / "contents.json").read_text())
    found = read_by_s3(make.client(folder, "s3"), make.client(folder, "iam"))
    if is_first_release:
        recorded, found = (
            {call: (one["Body"], one["ETag"], one["LastModified"]) for call, one in each.items() if "Body" in one}
            for each in (recorded, found)
        )
    assert len(recorded) > len(make.OBJECTS)
    assert found == recorded
