"""Applies the log to rows with gaps. All functions block.

* A command that reads no gap has the same effect as it had in the cluster.
* Any other command is applied on a best-effort basis, and all rows that it may have changed become a gap.
* Such a command may have used a different number of revisions. So the revisions jump ahead, and no version id of the
  old cluster ever refers to another version. From then on a refusal, or a version that a command selects by id, may
  differ too, which also creates a gap.
* A doubtful row may come from a page that is newer than the command. So a doubtful result does not prove that the
  command is a retry, and a doubtful time does not prove that the command came too late.
"""

from collections.abc import Container, Iterable, Iterator

import msgspec

from metaraft.protocol.commands.objects import Condition, PutObject
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.model import DEFAULT_SPACE, Usage, Which
from metaraft.protocol.originals import revision_in
from metaraft.protocol.results import Failed, ObjectDone, Result
from metaraft.raft.log import Entry
from metaraft.raft.membership import is_batch
from metaraft.rebuild.logs import LogPosition
from metaraft.recovery.salvage.draft import Draft
from metaraft.recovery.salvage.footprints import Footprint, is_upkeep
from metaraft.recovery.salvage.gaps import below, only
from metaraft.recovery.salvage.rules import Loss, kinds_with
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import decode_space
from metaraft.rows.schema import STATE_KEY, Kind, Space, prefix, space_key, version_key, versions_key
from metaraft.state.machine import Machine

REVISIONS_SKIPPED = 1 << 36
"""The number of revisions that a salvage skips. It is more than any log contains, and less than a restore skips."""

_COUNTED = kinds_with(Loss.COUNTED)
_SUMS = (Kind.BUCKET_USAGE, Kind.OWNER_USAGE, Kind.SAVING, Kind.KEPT)
_LARGE_SUM = encode_row(Usage(1 << 60, 1 << 60))

_CERTAIN_REFUSALS = frozenset(
    {"BucketAlreadyExists", "BucketNotEmpty", "EntityAlreadyExists", "NoSuchEntity", "NoSuchKey", "ObjectLocked"}
    | {"DeleteConflict", "PreconditionFailed"}
)
"""The refusal codes that a replay can trust, because they depend neither on revisions nor on bookkeeping rows."""


def replay(rows: Draft, entries: Iterable[Entry], repeated: Container[bytes]) -> None:
    """Apply log entries to salvaged rows, and extend the gaps wherever the outcome is uncertain.

    `repeated` has the idempotency keys of earlier commands whose results may be lost. Raises UnknownMeaning if a later
    release wrote an entry.
    """
    for keys in rows.gaps.within(below(prefix(Kind.RESULTS))):
        for key, _ in rows.scan(*keys):
            rows.delete(key)
    machine = _CarefulMachine(rows, repeated) if rows.gaps or rows.exact_until is not None else Machine(rows)
    for entry in entries:
        if is_batch(entry.data):
            machine.apply(entry.data)
        rows.position = LogPosition(entry.term, entry.index)
    machine.flush()


def skip_revisions(rows: Draft) -> None:
    """Advance the revision counter to numbers that the original cluster never used. Does nothing if that has already
    been done."""
    if rows.exact_until is None:
        space = decode_space(rows.get(space_key(DEFAULT_SPACE)) or b"")
        rows.exact_until = space.revision
        rows.store(space_key(DEFAULT_SPACE), Space(space.revision + REVISIONS_SKIPPED, space.horizon))


class _WatchedRows:
    """Wraps the rows during a replay. It records the row kinds in whose gaps a command reads (`unknown`), and the
    previous values of the rows that it writes (`former`)."""

    def __init__(self, rows: Draft) -> None:
        self._rows = rows
        self.unknown: set[int] = set()
        self.former: dict[bytes, bytes | None] = {}

    def get(self, key: bytes) -> bytes | None:
        if key in self._rows.gaps:
            if key[0] in _SUMS:
                return _LARGE_SUM  # large enough for any subtraction; recomputed later
            self.unknown.add(key[0])
        return self._rows.get(key)

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        row = self._rows.first(start, stop)
        if self._rows.gaps.within((start, stop if row is None else row[0] + b"\0")):
            self.unknown.add(start[0])
        return row

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        while (row := self.first(start, stop)) is not None:
            yield row
            start = row[0] + b"\0"

    def put(self, key: bytes, value: bytes) -> None:
        self.former.setdefault(key, self._rows.get(key))
        self._rows.put(key, value)

    insert = put

    def delete(self, key: bytes) -> None:
        self.former.setdefault(key, self._rows.get(key))
        self._rows.delete(key)

    def undo(self) -> None:
        for key, value in self.former.items():
            self._rows.delete(key) if value is None else self._rows.put(key, value)


class _CarefulMachine(Machine):
    def __init__(self, rows: Draft, repeated: Container[bytes]) -> None:
        self._draft, self._watched, self._repeated = rows, _WatchedRows(rows), repeated
        super().__init__(self._watched)

    def _execute(self, envelope: Envelope) -> tuple[Result, bool]:
        self._counters.flush()
        self._watched.unknown, self._watched.former = set(), {}
        try:
            result, keep = super()._execute(envelope)
            self._counters.flush()
        except (AssertionError, LookupError):  # the command needs a lost row
            self._watched.undo()
            skip_revisions(self._draft)
            result, keep = Failed("unavailable", "RowRot", "the command needs a metadata row that is lost"), False
        if envelope.key in self._repeated or not self._settle_put(envelope, result):
            self._settle(envelope, result)
        self._counters.load()  # reload, because cached counters would hide the next command's reads
        return result, keep

    def _settle_put(self, envelope: Envelope, result: Result) -> bool:
        """Update the gaps after a `PutObject` whose outcome is certain, and return True. Returns False for any other
        command.

        An unconditional write creates the newest version regardless of what the key had before, so it can shrink a gap.
        """
        command, rows, unknown = envelope.command, self._draft, self._watched.unknown - _COUNTED
        if not isinstance(command, PutObject) or not isinstance(result, ObjectDone) or unknown - {Kind.VERSION}:
            return False
        versions = versions_key(envelope.space, command.bucket_id, command.key.encode())
        row_key = version_key(versions, result.revision)
        if unknown:
            is_plain = command.condition == Condition() and not (command.origin or command.original or envelope.objects)
            if not is_plain or result.versioning == "suspended" or rows.first(versions, row_key):
                return False
            rows.gaps.add(below(bytes([Kind.PAST]) + versions[1:]))
            rows.gaps.add(below(bytes([Kind.NULL]) + versions[1:]))
            is_alone = result.null and not rows.first(row_key + b"\0", below(versions)[1])
            rows.gaps.remove(below(versions) if is_alone else (versions, row_key + b"\0"))
        return True

    def _settle(self, envelope: Envelope, result: Result) -> None:
        rows, unknown, is_repeated = self._draft, self._watched.unknown, envelope.key in self._repeated
        if unknown or is_repeated:
            skip_revisions(rows)
        if rows.exact_until is None or is_upkeep(envelope.command):
            return
        certain = _CERTAIN_REFUSALS if STATE_KEY in rows.gaps else _CERTAIN_REFUSALS | {"TooLate"}
        if (
            is_repeated
            or unknown - _COUNTED
            or any(one.code not in certain for one in _nested(result, Failed))
            or any(
                (one.revision or revision_in(one.version_id)) > rows.exact_until
                for one in _nested(envelope.command, Which)
            )
        ):
            written = (only(key) for key in self._watched.former if key[0] not in _COUNTED)
            for keys in [*Footprint(rows, envelope).of(envelope.command), *written]:
                rows.gaps.add(keys)


def _nested[T](value: object, kind: type[T]) -> Iterator[T]:
    if isinstance(value, kind):
        yield value
    elif isinstance(value, msgspec.Struct | tuple):
        for one in value if isinstance(value, tuple) else msgspec.structs.astuple(value):
            yield from _nested(one, kind)
