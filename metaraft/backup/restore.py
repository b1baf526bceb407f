"""Creates the members of a new cluster from a backup file. They get the rows of the old cluster and a new log.

* All members are created from the same file by the same deterministic steps, so they have the same rows. Their journals
  are new, which is safe because no row refers to a position in the log. The journals begin at entry 2. So an empty
  member that later replaces one of these members can never receive the log from entry 1, and must fetch a snapshot.
* Revisions jump far above any revision that the old cluster may have issued after the backup (`RESTORE_REVISION_JUMP`).
  So the version ids, cursors and `seen` values that were issued after the backup are never valid in the new cluster.
  Older version ids stay valid.
* The garbage collection horizon is unchanged, because an acknowledgement is compared with the horizon only if its
  writer has read a revision of the new cluster. An adopted chunk daemon receives such a revision before it deletes
  anything, and treats all its chunks as seen at that revision. So the daemon deletes a chunk only after the horizon has
  passed the moment of the restore.
* State time continues from the value in the rows. As usual, the first leader moves state time forward to its wall
  clock, if that clock is ahead. A bucket's history shows the state of the backup for any time between the backup and
  the restore.
* Each subscription to a change feed keeps its cursor, and is marked as having a gap.
* The cluster is paused (`api.operator.admin.check.resume`). The records of the old cluster's running and failed backups
  are cleared.
* Object versions keep the old cluster's id as their origin, so that bucket replication recognizes their copies. Each
  replication link is verified.
* The registry of node keys and the shared files are removed. The new hosts register their own keys.
* The standbys are removed, because they follow the old log. The new cluster is not fenced.
* The disks' addresses are cleared, so that the new cluster never connects to a host of the old one.
* The slots are assigned to the new members. The stewards' lease and shares are removed, so that the next stewards need
  not wait for them to expire. The stored results of commands are kept, so a client that repeats a command gets the
  original result.
"""

import contextlib
import os
from pathlib import Path

import msgspec
from msgspec.structs import replace

from cluster.config import Config, MemberConfig
from cluster.disk import total_and_free_bytes
from cluster.errors import Refused
from cluster.local.restored import restored_backup_run
from metaraft.backup.backup_file import read_manifest, verify_database_hash
from metaraft.protocol.feed import FeedGap
from metaraft.protocol.model import DEFAULT_SPACE, UnderReplicated
from metaraft.protocol.replication import LINK_VERIFICATION_LEVEL, AncestorCluster, Verification
from metaraft.rows.backups import all_backup_records, put_backup_record
from metaraft.rows.encoding import encode_row
from metaraft.rows.feeds import feeds_from_bucket_id, put_subscription, subscriptions_of
from metaraft.rows.lookups import all_disks, read_cluster_state
from metaraft.rows.node_keys import delete_host_trust_rows
from metaraft.rows.pause import PAUSE_KEY
from metaraft.rows.replication import add_ancestor_cluster, all_replication_links, replace_verification
from metaraft.rows.schema import (
    LEASE_KEY,
    STATE_KEY,
    Kind,
    Rows,
    Space,
    State,
    disk_key,
    kind_prefix,
    prefix_range_end,
    space_key,
)
from metaraft.rows.slices import RESERVATIONS_KEY, SHARES_KEY
from metaraft.rows.standbys import all_standbys, standby_key
from metaraft.storage.database import ORIGIN_INDEX, DatabaseOrigin
from metaraft.storage.inspect import FORMAT_KEY, DatabaseFormat
from metaraft.storage.member_folder import create_member_files, open_journal

RESTORE_REVISION_JUMP = 1 << 40
"""How far a restored cluster's revisions jump ahead of the backup's, so that it never reuses one of the old cluster's.

At 30,000 mutations a second, the old cluster would need a year to get that far.
"""

_decode_space = msgspec.msgpack.Decoder(Space).decode
_decode_state = msgspec.msgpack.Decoder(State).decode


def restore_member_from_backup(file: Path, config: Config, node: MemberConfig) -> None:
    """Create the journal and the database of one member of a restored cluster, from a backup file. Blocks.

    Raises Refused if the folder has a member (MemberExists) or too little free space (NoRoom), or the file is not a
    supported backup (NotASnapshot, SnapshotFormat). Raises Corrupt (SnapshotDamaged) if the file is damaged, and
    OSError if a drive fails. After an error, no member has been created.
    """
    manifest = read_manifest(file)

    def write_database(target: Path) -> None:
        needed = manifest.size + config.limits.free_bytes_min
        free = total_and_free_bytes(target.parent)[1]
        if free < needed:
            message = (
                f"{target.parent} has only {free} bytes free, but the database needs {manifest.size} bytes plus "
                "limits.free_bytes_min"
            )
            raise Refused("NoRoom", message, limit={"free_bytes_min": config.limits.free_bytes_min})
        with open(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as opened:
            verify_database_hash(file, manifest, lambda _count: None, opened.write)

    create_member_files(
        config,
        node,
        DatabaseOrigin(
            manifest.cluster_id,
            write_database,
            reset_rows_without_disks if restored_backup_run(Path(config.base)) else reset_rows_for_restore,
        ),
    )
    journal = open_journal(config, node)
    with contextlib.closing(journal):
        journal.reset(ORIGIN_INDEX, 0)
        journal.sync()


def reset_rows_for_restore(rows: Rows) -> None:
    """Convert the rows of a backed-up cluster into the initial rows of the restored cluster."""
    start, state = kind_prefix(Kind.SPACE), rows.get(STATE_KEY)
    for key, value in list(rows.scan(start, prefix_range_end(start))):
        space = _decode_space(value)
        _prepare_replication_after_restore(rows, int.from_bytes(key[1:]), space.revision)
        space.revision += RESTORE_REVISION_JUMP
        rows.put(key, encode_row(space))
        mark_subscription_gaps(rows, int.from_bytes(key[1:]), 0 if state is None else _decode_state(state).date_ms)
        _clear_running_and_failed_backups(rows, int.from_bytes(key[1:]))
    rows.put(PAUSE_KEY, b"")
    delete_host_trust_rows(rows)
    for standby in all_standbys(rows):
        rows.delete(standby_key(standby.name))
    if state is not None and _decode_state(state).fenced_by:
        rows.put(STATE_KEY, encode_row(replace(_decode_state(state), fenced_by="")))
    for disk in list(all_disks(rows)):
        rows.put(disk_key(disk.disk_id), encode_row(replace(disk, address="", down_since_ms=None)))
    for key in (LEASE_KEY, SHARES_KEY, RESERVATIONS_KEY):
        if rows.get(key) is not None:
            rows.delete(key)


def reset_rows_without_disks(rows: Rows) -> None:
    """Convert the rows like `reset_rows_for_restore`, and also remove all disks, for a restore from a full backup.

    Chunk rows still refer to the old disks, but a replica on a disk without a row does not count.
    """
    reset_rows_for_restore(rows)
    for disk in list(all_disks(rows)):
        rows.delete(disk_key(disk.disk_id))
    rows.put(space_key(DEFAULT_SPACE, Kind.UNDER_REPLICATED), encode_row(UnderReplicated(0)))


def _clear_running_and_failed_backups(rows: Rows, space: int) -> None:
    for record in all_backup_records(rows, space):
        put_backup_record(rows, space, replace(record, running=None, failed=None, failures=0))


def mark_subscription_gaps(rows: Rows, space: int, backup_ms: int) -> None:
    """Record in each change feed subscription that events may be missing (a gap), because its target may have received
    changes that the backup lacks."""
    for feed in list(feeds_from_bucket_id(rows, space)):
        for one in subscriptions_of(rows, space, feed.bucket_id):
            earlier = one.gap or FeedGap("restored", backup_ms, backup_ms)
            put_subscription(rows, space, replace(one, gap=replace(earlier, reason="restored", to_ms=backup_ms)))


def _prepare_replication_after_restore(rows: Rows, space: int, revision: int) -> None:
    """Prepare bucket replication for a restored cluster: record the old cluster's id as an ancestor, and start a
    verification of each bucket's replication targets.

    The ancestor is recorded even if no bucket is replicated, because the old cluster may have set up replication after
    the backup.
    """
    if (row := rows.get(FORMAT_KEY)) is not None:
        add_ancestor_cluster(
            rows, space, AncestorCluster(msgspec.msgpack.decode(row, type=DatabaseFormat).cluster_id, revision)
        )
    for link in all_replication_links(rows, space):
        if not link.removed and (state := read_cluster_state(rows)).level >= LINK_VERIFICATION_LEVEL:
            begun = Verification(revision, state.date_ms, cause="this cluster was restored")
            replace_verification(rows, space, link, begun)
