"""Merges the surviving rows of damaged sources into one backup file. All functions block, and no source is modified.

The database copies are processed from the oldest to the newest. Replaying the log advances the rows collected so far to
the position of the next copy, where they fill that copy's gaps (lost key ranges). Without such a log these rows count
as possibly outdated (doubtful), unless the copy's hash over all rows confirms them.
"""

import shutil
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

import msgspec

from cluster.errors import TrilithError
from metaraft.backup.backup_file import Manifest, read_manifest
from metaraft.protocol.envelope import Batch, Envelope
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.raft.membership import is_command_batch
from metaraft.rebuild.logs import LogPosition
from metaraft.rebuild.routes import find_longest_replayable_range
from metaraft.recovery.newest import (
    consistent_log_spans,
    convert_database_to_backup_file,
    entries_without_membership_changes,
    no_metadata_error,
)
from metaraft.recovery.salvage.draft import SCRATCH_PREFIX, SalvageDatabase
from metaraft.recovery.salvage.findings import FindingReporter, RecoveryHostInfo
from metaraft.recovery.salvage.gaps import ALL_ROWS, Gaps, prefix_range
from metaraft.recovery.salvage.pages import PageFile
from metaraft.recovery.salvage.repair import make_consistent, recreate_essential_rows
from metaraft.recovery.salvage.replay import replay
from metaraft.recovery.salvage.trees import Tree, find_trees, rows_from_all_pages
from metaraft.recovery.sources import MetadataSource, newer_release_error
from metaraft.rows.bucket_snapshots.versions import REVISION_BYTES, revision_from_row_key
from metaraft.rows.lmdb import DATA_FILE, translate_lmdb_errors
from metaraft.rows.lookups import read_cluster_state
from metaraft.rows.schema import APPLIED_KEY, VERSION_HEAD_BYTES, Kind, kind_prefix, space_key
from metaraft.state.machine import UnknownMeaning, initialize_state_rows
from metaraft.storage.inspect import AppliedRow

_decode_applied = msgspec.msgpack.Decoder(AppliedRow).decode
_decode_batch = msgspec.msgpack.Decoder(Batch).decode
_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode


class _DatabaseCopy(NamedTuple):
    position: LogPosition
    set_hash: bytes
    tree: Tree


def salvage(
    sources: Sequence[MetadataSource],
    setup: bytes,
    file: Path,
    host: RecoveryHostInfo,
    report: FindingReporter,
    *,
    beyond: LogPosition | None = None,
) -> Manifest | None:
    """Merge the damaged sources of one cluster into a verified backup file, and return its manifest. Returns None if
    the sources reach no state newer than `beyond`.

    Raises Corrupt (NoMetadata) if nothing can be salvaged, Refused (NewerProgram) if a later release wrote the data,
    and OSError if the file cannot be written.
    """
    work, logs = file.with_name(f"{file.name}.salvage"), sorted(sources, key=lambda one: one.end, reverse=True)
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir(mode=0o700)
    with translate_lmdb_errors(work), ExitStack() as stack:
        stack.callback(shutil.rmtree, work)
        merge = _SalvageMerge(logs, host, work, stack)
        if beyond is not None and merge.end <= beyond:
            return None
        try:
            rows, is_intact = merge.run()
        except UnknownMeaning as error:
            raise newer_release_error(error) from None
        if beyond is not None and rows.position <= beyond:
            return None
        if not is_intact:
            if [*rows.gaps] == [ALL_ROWS] and not rows.bucket_ids():
                raise no_metadata_error(sources)
            make_consistent(rows, host, report)
        size = rows.finish(cluster_id := logs[0].cluster_id)
        manifest = convert_database_to_backup_file(
            rows.folder / DATA_FILE, size, cluster_id, rows.position, rows.set_hash.hex(), setup
        )
        (rows.folder / DATA_FILE).replace(file)
        return manifest


class _SalvageMerge:
    def __init__(self, logs: Sequence[MetadataSource], host: RecoveryHostInfo, work: Path, stack: ExitStack) -> None:
        self._logs, self._host, self._work, self._stack = logs, host, work, stack
        self._spans = consistent_log_spans(logs, logs[0])
        self._files: list[PageFile] = []
        self._copies: list[_DatabaseCopy] = []
        for source in logs:
            with suppress(OSError):  # skips a database file that is missing
                self._files.append(file := PageFile(stack.enter_context(source.database.open("rb")).fileno()))
                self._copies += self._database_copies_in_file(source, file)
        self._copies.sort(key=lambda one: one.position)
        self.end = max([logs[0].end, *(one.position for one in self._copies)])

    def run(self) -> tuple[SalvageDatabase, bool]:
        """Merge all copies and replay the logs. Returns the newest rows, and whether they are exactly the cluster's
        rows."""
        rows = self._initial_rows()
        is_intact = not rows.gaps
        for number, copy in enumerate(self._copies):
            self._replay_log_until(older := rows, copy.position)
            if is_intact and older.position == copy.position:
                continue
            rows = self._create_working_database(str(number), copy.position)
            is_intact = self._read_database_copy(copy, rows, older)
            older.discard()
        self._replay_log_until(rows, None)
        return rows, is_intact

    def _database_copies_in_file(self, source: MetadataSource, file: PageFile) -> Iterator[_DatabaseCopy]:
        for tree in find_trees(file, is_compact=source.kind == "mirror"):
            first = next(tree.rows(Gaps(), self._work), None)
            if first is not None and first.key == APPLIED_KEY:
                applied = _decode_applied(first.stored[:-4])
                yield _DatabaseCopy(LogPosition(applied.term, applied.index), applied.set_hash, tree)
            elif source.kind != "member" and all(one.transaction <= tree.meta.transaction for one in file.meta_pages()):
                with suppress(TrilithError):
                    found = read_manifest(source.database)
                    yield _DatabaseCopy(LogPosition(found.term, found.index), bytes.fromhex(found.set_hash), tree)

    def _create_working_database(self, name: str, position: LogPosition) -> SalvageDatabase:
        rows = SalvageDatabase(self._work / name, position)
        self._stack.callback(rows.discard)
        return rows

    def _initial_rows(self) -> SalvageDatabase:
        """Return the rows from which the merge starts: the rows of a new cluster if a log starts at the cluster's
        creation, and otherwise no rows, with the entire key range marked as unknown."""
        rows, level = self._create_working_database("first", LogPosition()), self._host.founding_level
        if level and find_longest_replayable_range(self._spans, rows.position).pieces:
            initialize_state_rows(rows, level)
            return rows
        rows.gaps.add(ALL_ROWS)
        if not self._copies:
            starts = {one.first - 1 for one in self._spans} - {one.last for one in self._spans}
            routes = (find_longest_replayable_range(self._spans, LogPosition(0, index)) for index in sorted(starts))
            best = max(routes, key=lambda one: one.end.entry - one.start.entry, default=None)
            rows.position = best.start if best else self.end
            self._add_rows_from_outdated_pages(rows)
        return rows

    def _replay_log_until(self, rows: SalvageDatabase, until: LogPosition | None) -> None:
        if rows.position != until and (until is None or rows.first(*ALL_ROWS)):
            recreate_essential_rows(rows, self._host)
            entries = entries_without_membership_changes(find_longest_replayable_range(self._spans, rows.position))
            replay(
                rows,
                takewhile(lambda one: until is None or one.index <= until.entry, entries),
                self._retryable_idempotency_keys(rows),
            )

    def _retryable_idempotency_keys(self, rows: SalvageDatabase) -> set[bytes]:
        """Return the idempotency keys of the applied commands that a client may still retry. The set is empty unless
        their stored results may be lost."""
        keys, now_ms = set[bytes](), read_cluster_state(rows).state_time_ms
        for source in self._logs if rows.gaps.intersection(prefix_range(kind_prefix(Kind.RESULTS))) else ():
            for entry in takewhile(lambda one: one.index <= rows.position.entry, source.entries(LogPosition())):
                envelopes = map(
                    _decode_envelope, _decode_batch(entry.data).envelopes if is_command_batch(entry.data) else ()
                )
                keys.update(one.key for one in envelopes if one.not_after_ms >= now_ms)
        return keys

    def _read_database_copy(self, copy: _DatabaseCopy, rows: SalvageDatabase, older: SalvageDatabase) -> bool:
        """Read a database copy into `rows`, and fill its lost key ranges from `older`. Returns whether the result
        matches the copy's stored checksum of all rows."""
        for row in copy.tree.rows(rows.gaps, self._work):
            if row.key[0] != Kind.LOCAL:
                rows.put(row.key, row.stored[:-4])
        if rows.set_hash != copy.set_hash:
            # The checksum of all rows is wrong although no row is missing, so some page is outdated, as after a lost
            # write.
            if not rows.gaps:
                rows.gaps.add(ALL_ROWS)
            _fill_gaps_from_older_copy(rows, older)
        if rows.set_hash != copy.set_hash and copy is self._copies[-1]:
            self._add_rows_from_outdated_pages(rows)
        if is_intact := rows.set_hash == copy.set_hash:
            rows.gaps, rows.exact_until = Gaps(), None
        return is_intact

    def _add_rows_from_outdated_pages(self, rows: SalvageDatabase) -> None:
        """Search all pages of all files, including outdated pages, for rows in the lost key ranges. Add the newest such
        row for each key that is still missing."""
        for file in self._files if rows.gaps else ():
            for transaction, row in rows_from_all_pages(file, rows.gaps):
                age, best = transaction.to_bytes(8), rows.get(SCRATCH_PREFIX + row.key)
                if rows.get(row.key) is None or (best is not None and best < age):
                    rows.put(row.key, row.stored[:-4])
                    rows.put(SCRATCH_PREFIX + row.key, age)
            rows.delete_prefixes(SCRATCH_PREFIX)


def _fill_gaps_from_older_copy(rows: SalvageDatabase, older: SalvageDatabase) -> None:
    """Fill the lost key ranges of `rows` with the rows of an older database copy."""
    unknown = _untrusted_ranges(older, rows.gaps) if older.position == rows.position else Gaps([ALL_ROWS])
    if space_key(DEFAULT_SPACE) in rows.gaps:
        rows.exact_until = older.exact_until
    for keys in rows.gaps:
        for key, _ in rows.scan(*keys):
            if key not in unknown:
                rows.delete(key)
        for key, value in older.scan(*keys):
            if rows.get(key) is None:
                rows.put(key, value)
    rows.gaps = Gaps(part for keys in rows.gaps for part in unknown.intersection(keys))


def _untrusted_ranges(older: SalvageDatabase, wanted: Gaps) -> Gaps:
    """Return the key ranges in which an older database copy cannot be trusted: where it has lost rows, and where its
    revisions may differ from the cluster's."""
    unknown = Gaps(older.gaps)
    if older.exact_until is not None:
        unknown.add((kind_prefix(Kind.PAST), kind_prefix(Kind.BACKUP)))
        unknown.add(prefix_range(kind_prefix(Kind.UPLOAD)))
        for start, stop in wanted.intersection(prefix_range(kind_prefix(Kind.VERSION))):
            first = start[:VERSION_HEAD_BYTES] + start[VERSION_HEAD_BYTES:].partition(b"\0")[0]
            for key, _ in older.scan(first, stop):
                if revision_from_row_key(key) > older.exact_until:
                    unknown.add(prefix_range(key[:-REVISION_BYTES]))
    return unknown
