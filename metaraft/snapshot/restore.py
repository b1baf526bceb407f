"""Creates the members of a new cluster from a snapshot file: with the rows of the old cluster, and a new log.

* All members are created from the same file by the same pure steps, so all have equal rows. Their journals are new: a
  restore restarts the log, and no row refers to a place in it. They begin at entry 2, so that an empty member that
  replaces one of them later can never be sent the log from entry 1: it fetches a snapshot.
* Revisions jump far above any that the old cluster may have issued after the snapshot (`REVISIONS_AHEAD`). So version
  ids, cursors and `seen` values from that time can never be valid here, and older version ids stay valid.
* The horizon stays: an acknowledgement is compared with it only if its writer has read a revision of the new cluster.
  An adopted daemon gets such a revision before it deletes anything, and counts all its chunks as seen at that revision:
  it deletes a chunk only when the horizon has passed the moment of the restore.
* State time continues from the rows' by its usual rule: the first leader starts at its wall clock, if that is ahead.
* The slots belong to the new members. The steward's lease is removed: otherwise the next one would have to wait for it
  to expire. Results kept for repeated commands stay: a client that repeats one gets the result that it may have had.
"""

import contextlib
import os
import shutil
from pathlib import Path

import msgspec

from cluster.config import Config, MemberConfig
from cluster.errors import Refused
from metaraft.journal.journal import Journal
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import LEASE_KEY, Kind, Rows, Space, prefix, successor
from metaraft.snapshot.backup_file import check_bytes, read_manifest
from metaraft.storage.database import ORIGIN_INDEX, Origin
from metaraft.storage.member_folder import journal_directory, prepare

REVISIONS_AHEAD = 1 << 40
"""How far revisions jump: at 30,000 mutations a second the old cluster would need a year to reach that (chosen)."""

_decode_space = msgspec.msgpack.Decoder(Space).decode


def prepare_from(file: Path, config: Config, node: MemberConfig) -> None:
    """Create the journal and database of one member of a restored cluster. Blocking. Raises Refused (MemberExists,
    NoRoom, NotASnapshot, SnapshotFormat), Corrupt (SnapshotDamaged), OSError; there is no member then."""
    manifest = read_manifest(file)

    def lay(target: Path) -> None:
        needed = manifest.size + config.limits.free_bytes_min
        free = shutil.disk_usage(target.parent).free
        if free < needed:
            message = f"{target.parent} has {free} bytes free; the database has {manifest.size}"
            raise Refused("NoRoom", message, limit={"free_bytes_min": config.limits.free_bytes_min})
        with open(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as opened:
            check_bytes(file, manifest, lambda _count: None, opened.write)

    prepare(config, node, Origin(manifest.cluster_id, lay, reset))
    journal = Journal.open(
        journal_directory(config, node),
        cluster_id=config.cluster_id,
        slot=node.slot,
        incarnation=node.incarnation,
        limits=config.limits,
    )
    with contextlib.closing(journal):
        journal.reset(ORIGIN_INDEX, 0)
        journal.sync()


def reset(rows: Rows) -> None:
    """Turn the rows of an old cluster into those that a new one starts with."""
    start = prefix(Kind.SPACE)
    for key, value in list(rows.scan(start, successor(start))):
        space = _decode_space(value)
        space.revision += REVISIONS_AHEAD
        rows.put(key, encode_row(space))
    if rows.get(LEASE_KEY) is not None:
        rows.delete(LEASE_KEY)
