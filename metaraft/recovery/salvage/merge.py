"""Merges the surviving rows of damaged sources into one backup file. All functions block, and no source is modified.

The database copies are processed from the oldest to the newest. Replaying the log advances the rows collected so far to
the position of the next copy, where they fill that copy's gaps. Without such a log they are doubtful, unless the copy's
set hash confirms them.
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
from metaraft.raft.membership import is_batch
from metaraft.rebuild.logs import LogPosition
from metaraft.rebuild.routes import furthest
from metaraft.recovery.newest import agreeing, entries_of, no_metadata, seal_backup
from metaraft.recovery.salvage.draft import SCRATCH, Draft
from metaraft.recovery.salvage.findings import Report, Surroundings
from metaraft.recovery.salvage.gaps import ALL_ROWS, Gaps, below
from metaraft.recovery.salvage.pages import PageFile
from metaraft.recovery.salvage.repair import provide_state, repair
from metaraft.recovery.salvage.replay import replay
from metaraft.recovery.salvage.trees import Tree, any_rows, trees_of
from metaraft.recovery.sources import MetadataSource, newer_program
from metaraft.rows.bucket_snapshots.versions import REVISION_BYTES, revision_of
from metaraft.rows.lmdb import DATA_FILE, errors
from metaraft.rows.lookups import state_of
from metaraft.rows.schema import APPLIED_KEY, VERSION_HEAD_BYTES, Kind, prefix, space_key
from metaraft.state.machine import UnknownMeaning, initialize
from metaraft.storage.inspect import Applied

_decode_applied = msgspec.msgpack.Decoder(Applied).decode
_decode_batch = msgspec.msgpack.Decoder(Batch).decode
_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode


class _Copy(NamedTuple):
    position: LogPosition
    set_hash: bytes
    tree: Tree


def salvage(
    sources: Sequence[MetadataSource],
    setup: bytes,
    file: Path,
    around: Surroundings,
    report: Report,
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
    with errors(work), ExitStack() as stack:
        stack.callback(shutil.rmtree, work)
        merge = _Merge(logs, around, work, stack)
        if beyond is not None and merge.end <= beyond:
            return None
        try:
            rows, is_whole = merge.run()
        except UnknownMeaning as error:
            raise newer_program(error) from None
        if beyond is not None and rows.position <= beyond:
            return None
        if not is_whole:
            if [*rows.gaps] == [ALL_ROWS] and not rows.bucket_ids():
                raise no_metadata(sources)
            repair(rows, around, report)
        size = rows.finish(cluster_id := logs[0].cluster_id)
        manifest = seal_backup(rows.folder / DATA_FILE, size, cluster_id, rows.position, rows.set_hash.hex(), setup)
        (rows.folder / DATA_FILE).replace(file)
        return manifest


class _Merge:
    def __init__(self, logs: Sequence[MetadataSource], around: Surroundings, work: Path, stack: ExitStack) -> None:
        self._logs, self._around, self._work, self._stack = logs, around, work, stack
        self._spans = agreeing(logs, logs[0])
        self._files: list[PageFile] = []
        self._copies: list[_Copy] = []
        for source in logs:
            with suppress(OSError):  # skips a database file that is missing
                self._files.append(file := PageFile(stack.enter_context(source.database.open("rb")).fileno()))
                self._copies += self._copies_in(source, file)
        self._copies.sort(key=lambda one: one.position)
        self.end = max([logs[0].end, *(one.position for one in self._copies)])

    def run(self) -> tuple[Draft, bool]:
        """Merge all copies and replay the logs. Returns the newest rows, and whether they are exactly the cluster's
        rows."""
        rows = self._first_rows()
        is_whole = not rows.gaps
        for number, copy in enumerate(self._copies):
            self._advance(older := rows, copy.position)
            if is_whole and older.position == copy.position:
                continue
            rows = self._draft(str(number), copy.position)
            is_whole = self._read(copy, rows, older)
            older.discard()
        self._advance(rows, None)
        return rows, is_whole

    def _copies_in(self, source: MetadataSource, file: PageFile) -> Iterator[_Copy]:
        for tree in trees_of(file, is_compact=source.kind == "mirror"):
            first = next(tree.rows(Gaps(), self._work), None)
            if first is not None and first.key == APPLIED_KEY:
                applied = _decode_applied(first.stored[:-4])
                yield _Copy(LogPosition(applied.term, applied.index), applied.set_hash, tree)
            elif source.kind != "member" and all(one.transaction <= tree.meta.transaction for one in file.metas()):
                with suppress(TrilithError):
                    found = read_manifest(source.database)
                    yield _Copy(LogPosition(found.term, found.index), bytes.fromhex(found.set_hash), tree)

    def _draft(self, name: str, position: LogPosition) -> Draft:
        rows = Draft(self._work / name, position)
        self._stack.callback(rows.discard)
        return rows

    def _first_rows(self) -> Draft:
        """Return the rows from which the merge starts: the rows of a new cluster if a log starts at the cluster's
        creation, and otherwise one gap that covers all rows."""
        rows, level = self._draft("first", LogPosition()), self._around.founding_level
        if level and furthest(self._spans, rows.position).pieces:
            initialize(rows, level)
            return rows
        rows.gaps.add(ALL_ROWS)
        if not self._copies:
            starts = {one.first - 1 for one in self._spans} - {one.last for one in self._spans}
            routes = (furthest(self._spans, LogPosition(0, index)) for index in sorted(starts))
            best = max(routes, key=lambda one: one.end.entry - one.start.entry, default=None)
            rows.position = best.start if best else self.end
            self._add_outdated(rows)
        return rows

    def _advance(self, rows: Draft, until: LogPosition | None) -> None:
        if rows.position != until and (until is None or rows.first(*ALL_ROWS)):
            provide_state(rows, self._around)
            entries = entries_of(furthest(self._spans, rows.position))
            replay(
                rows, takewhile(lambda one: until is None or one.index <= until.entry, entries), self._repeated(rows)
            )

    def _repeated(self, rows: Draft) -> set[bytes]:
        """Return the idempotency keys of the applied commands that a client may still retry. The set is empty unless
        their stored results may be lost."""
        keys, now_ms = set[bytes](), state_of(rows).state_time_ms
        for source in self._logs if rows.gaps.within(below(prefix(Kind.RESULTS))) else ():
            for entry in takewhile(lambda one: one.index <= rows.position.entry, source.entries(LogPosition())):
                envelopes = map(_decode_envelope, _decode_batch(entry.data).envelopes if is_batch(entry.data) else ())
                keys.update(one.key for one in envelopes if one.not_after_ms >= now_ms)
        return keys

    def _read(self, copy: _Copy, rows: Draft, older: Draft) -> bool:
        """Read a database copy into `rows`, and fill its gaps from `older`. Returns whether the copy's set hash
        confirms the result."""
        for row in copy.tree.rows(rows.gaps, self._work):
            if row.key[0] != Kind.LOCAL:
                rows.put(row.key, row.stored[:-4])
        if rows.set_hash != copy.set_hash:
            if not rows.gaps:  # some page is outdated, as after a lost write
                rows.gaps.add(ALL_ROWS)
            _fill(rows, older)
        if rows.set_hash != copy.set_hash and copy is self._copies[-1]:
            self._add_outdated(rows)
        if is_whole := rows.set_hash == copy.set_hash:
            rows.gaps, rows.exact_until = Gaps(), None
        return is_whole

    def _add_outdated(self, rows: Draft) -> None:
        """Search all pages of all files, including outdated pages, for rows in the gaps. Add the newest such row for
        each key that is still missing."""
        for file in self._files if rows.gaps else ():
            for transaction, row in any_rows(file, rows.gaps):
                age, best = transaction.to_bytes(8), rows.get(SCRATCH + row.key)
                if rows.get(row.key) is None or (best is not None and best < age):
                    rows.put(row.key, row.stored[:-4])
                    rows.put(SCRATCH + row.key, age)
            rows.clear(SCRATCH)


def _fill(rows: Draft, older: Draft) -> None:
    """Fill the gaps in `rows` with the rows of an older copy."""
    unknown = _unknown(older, rows.gaps) if older.position == rows.position else Gaps([ALL_ROWS])
    if space_key(DEFAULT_SPACE) in rows.gaps:
        rows.exact_until = older.exact_until
    for keys in rows.gaps:
        for key, _ in rows.scan(*keys):
            if key not in unknown:
                rows.delete(key)
        for key, value in older.scan(*keys):
            if rows.get(key) is None:
                rows.put(key, value)
    rows.gaps = Gaps(part for keys in rows.gaps for part in unknown.within(keys))


def _unknown(older: Draft, wanted: Gaps) -> Gaps:
    """Return the key ranges in which an older copy cannot be trusted: its gaps, and its rows whose revisions may differ
    from the cluster's."""
    unknown = Gaps(older.gaps)
    if older.exact_until is not None:
        unknown.add((prefix(Kind.PAST), prefix(Kind.BACKUP)))
        unknown.add(below(prefix(Kind.UPLOAD)))
        for start, stop in wanted.within(below(prefix(Kind.VERSION))):
            first = start[:VERSION_HEAD_BYTES] + start[VERSION_HEAD_BYTES:].partition(b"\0")[0]
            for key, _ in older.scan(first, stop):
                if revision_of(key) > older.exact_until:
                    unknown.add(below(key[:-REVISION_BYTES]))
    return unknown
