"""Turns a standby's copy of the primary's database into the only member of a new cluster.

The rows are reset as for a restore, but in place and in one transaction. No step reads the rows of objects or chunks,
and each step can be repeated after a crash.
"""

import shutil
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path

from msgspec.structs import replace

from cluster.config import Config
from cluster.disk import sync_directory
from metaraft.backup.restore import reset_rows_without_disks
from metaraft.journal.journal import Journal
from metaraft.protocol.model import DEFAULT_SPACE, Bucket, Disk, Scheme
from metaraft.protocol.standbys import Predecessor
from metaraft.rows.classes import all_storage_classes, storage_class_key
from metaraft.rows.encoding import encode_row
from metaraft.rows.lmdb import LmdbReader, LmdbRows, open_environment, translate_lmdb_errors
from metaraft.rows.lookups import decode_bucket, read_cluster_state, rows_with_prefix
from metaraft.rows.schema import APPLIED_KEY, MEMBERSHIP_KEY, SCHEMA, Kind, Reader, Rows, disk_key, space_key
from metaraft.rows.standbys import PREDECESSOR_KEY
from metaraft.state.conversion import start_bucket_conversion
from metaraft.state.counters import Counters
from metaraft.storage.database import ORIGIN_INDEX
from metaraft.storage.inspect import (
    FORMAT_KEY,
    AppliedRow,
    DatabaseFormat,
    read_database_identity,
    read_fingerprints_including_last_applied,
    set_hash_to_bytes,
)
from metaraft.storage.member_folder import initial_membership, journal_directory, open_journal, store_directory

type SchemeFitter = Callable[[Reader, Scheme, Bucket | None], Scheme]
"""Returns the scheme that a bucket, or a storage class, gets on the new disks."""


def promote_database(database: Path, config: Config, disks: Sequence[Disk], fit: SchemeFitter) -> None:
    """Replace the files of the stopped member of `config` with the folder `database`, which is below its folder.
    Blocks.

    Does nothing if that folder has already been moved. Raises Corrupt if the database is damaged, and OSError.
    """
    if not database.exists():
        return
    with closing(open_environment(database, config.limits.map_bytes, create=False)) as env:
        with translate_lmdb_errors(database), env.begin(write=True) as txn:
            if (old := read_database_identity(LmdbReader(txn), database)).cluster_id != config.cluster_id:
                rows = LmdbRows(txn, int.from_bytes(old.set_hash))
                was_fenced = bool(read_cluster_state(rows).fenced_by)
                landmarks = read_fingerprints_including_last_applied(rows, old)
                predecessor = Predecessor(old.cluster_id, old.index, old.term, was_fenced, landmarks)
                reset_rows_without_disks(rows)
                rows.put(PREDECESSOR_KEY, encode_row(predecessor))
                rows.put(MEMBERSHIP_KEY, encode_row(initial_membership(config)))
                for disk in disks:
                    rows.put(disk_key(disk.disk_id), encode_row(replace(disk, down_since_ms=None)))
                _fit_schemes(rows, fit)
                rows.put_local(FORMAT_KEY, encode_row(DatabaseFormat(SCHEMA, config.cluster_id)))
                rows.put_local(APPLIED_KEY, encode_row(AppliedRow(ORIGIN_INDEX, set_hash_to_bytes(rows.set_hash))))
        env.sync(True)
    (node,) = config.member
    for old_file in [one for one in config.path(node.directory).iterdir() if not database.is_relative_to(one)]:
        shutil.rmtree(old_file) if old_file.is_dir() else old_file.unlink()
    Journal.create(
        journal_directory(config, node), cluster_id=config.cluster_id, slot=node.slot, incarnation=node.incarnation
    )
    with closing(open_journal(config, node)) as journal:
        journal.reset(ORIGIN_INDEX, 0)
        journal.sync()
    sync_directory(config.path(node.directory))
    database.rename(store_directory(config, node))
    sync_directory(config.path(node.directory))
    sync_directory(database.parent)


def _fit_schemes(rows: Rows, fit: SchemeFitter) -> None:
    counters = Counters(rows)
    for bucket in [decode_bucket(row) for _, row in rows_with_prefix(rows, space_key(DEFAULT_SPACE, Kind.BUCKET))]:
        if (scheme := fit(rows, bucket.scheme, bucket)) != bucket.scheme:
            counters.put_bucket(replace(bucket, scheme=scheme))
            start_bucket_conversion(counters, bucket)
    counters.flush()
    for name, defined in all_storage_classes(rows).items():
        old = defined.storage_class
        fitted = replace(old, scheme=replace(fit(rows, old.scheme, None), pool=old.scheme.pool))
        rows.put(storage_class_key(name), encode_row(replace(defined, storage_class=fitted)))
