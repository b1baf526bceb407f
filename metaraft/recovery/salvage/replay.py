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
from metaraft.protocol.model import DEFAULT_SPACE, Usage, VersionSelector
from metaraft.protocol.originals import revision_from_version_id
from metaraft.protocol.results import Failed, ObjectDone, Result
from metaraft.raft.log import Entry
from metaraft.raft.membership import is_command_batch
from metaraft.rebuild.logs import LogPosition
from metaraft.recovery.salvage.draft import SalvageDatabase
from metaraft.recovery.salvage.footprints import CommandAffectedRanges, is_background_work
from metaraft.recovery.salvage.gaps import prefix_range, single_key_range
from metaraft.recovery.salvage.rules import LossHandling, row_kinds_with_loss_handling
from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import decode_space
from metaraft.rows.schema import STATE_KEY, Kind, Space, kind_prefix, space_key, version_key, versions_prefix
from metaraft.state.machine import Machine

REVISIONS_SKIPPED = 1 << 36
"""How far a salvage advances the revision counter, so that it reuses no revision of the old cluster. It is more than
any log contains, and less than the jump of a restore."""

_BOOKKEEPING_KINDS = row_kinds_with_loss_handling(LossHandling.COUNTED)
_USAGE_KINDS = (Kind.BUCKET_USAGE, Kind.OWNER_USAGE, Kind.SAVING, Kind.KEPT)
_LARGE_SUM = encode_row(Usage(1 << 60, 1 << 60))

_CERTAIN_REFUSALS = frozenset(
    {"BucketAlreadyExists", "BucketNotEmpty", "EntityAlreadyExists", "NoSuchEntity", "NoSuchKey", "ObjectLocked"}
    | {"DeleteConflict", "PreconditionFailed"}
)
"""The error codes of refused commands that a replay on damaged rows can trust, because they depend neither on revisions
nor on bookkeeping rows."""


def replay(rows: SalvageDatabase, entries: Iterable[Entry], repeated: Container[bytes]) -> None:
    """Apply log entries to salvaged rows, and mark a key range as unknown (a gap) wherever a command's outcome is
    uncertain.

    `repeated` has the idempotency keys of earlier commands whose results may be lost. Raises UnknownMeaning if a later
    release wrote an entry.
    """
    for keys in rows.gaps.intersection(prefix_range(kind_prefix(Kind.RESULTS))):
        for key, _ in rows.scan(*keys):
            rows.delete(key)
    machine = _GapTrackingMachine(rows, repeated) if rows.gaps or rows.exact_until is not None else Machine(rows)
    for entry in entries:
        if is_command_batch(entry.data):
            machine.apply(entry.data)
        rows.position = LogPosition(entry.term, entry.index)
    machine.flush()


def skip_revisions(rows: SalvageDatabase) -> None:
    """Advance the revision counter to numbers that the original cluster never used. Does nothing if that has already
    been done."""
    if rows.exact_until is None:
        space = decode_space(rows.get(space_key(DEFAULT_SPACE)) or b"")
        rows.exact_until = space.revision
        rows.store(space_key(DEFAULT_SPACE), Space(space.revision + REVISIONS_SKIPPED, space.horizon))


class _GapTrackingRows:
    """Wraps the salvaged rows while a command is replayed. It records the kinds of rows that the command reads in lost
    key ranges (`kinds_read_in_gaps`), and the previous values of the rows that it writes (`previous_values`)."""

    def __init__(self, rows: SalvageDatabase) -> None:
        self._rows = rows
        self.kinds_read_in_gaps: set[int] = set()
        self.previous_values: dict[bytes, bytes | None] = {}

    def get(self, key: bytes) -> bytes | None:
        if key in self._rows.gaps:
            if key[0] in _USAGE_KINDS:
                # A placeholder for a lost counter, large enough that no subtraction makes it negative. The real value
                # is recomputed later.
                return _LARGE_SUM
            self.kinds_read_in_gaps.add(key[0])
        return self._rows.get(key)

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        row = self._rows.first(start, stop)
        if self._rows.gaps.intersection((start, stop if row is None else row[0] + b"\0")):
            self.kinds_read_in_gaps.add(start[0])
        return row

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        while (row := self.first(start, stop)) is not None:
            yield row
            start = row[0] + b"\0"

    def put(self, key: bytes, value: bytes) -> None:
        self.previous_values.setdefault(key, self._rows.get(key))
        self._rows.put(key, value)

    insert = put

    def delete(self, key: bytes) -> None:
        self.previous_values.setdefault(key, self._rows.get(key))
        self._rows.delete(key)

    def undo(self) -> None:
        for key, value in self.previous_values.items():
            self._rows.delete(key) if value is None else self._rows.put(key, value)


class _GapTrackingMachine(Machine):
    def __init__(self, rows: SalvageDatabase, repeated: Container[bytes]) -> None:
        self._draft, self._watched, self._repeated = rows, _GapTrackingRows(rows), repeated
        super().__init__(self._watched)

    def _execute_command(self, envelope: Envelope) -> tuple[Result, bool]:
        self._counters.flush()
        self._watched.kinds_read_in_gaps, self._watched.previous_values = set(), {}
        try:
            result, keep = super()._execute_command(envelope)
            self._counters.flush()
        except AssertionError, LookupError:  # the command needs a lost row
            self._watched.undo()
            skip_revisions(self._draft)
            result, keep = Failed("unavailable", "RowRot", "the command needs a metadata row that is lost"), False
        if envelope.key in self._repeated or not self._update_gaps_after_put(envelope, result):
            self._update_gaps_after_command(envelope, result)
        self._counters.load()  # reload the counters, because cached values would hide which rows the next command reads
        return result, keep

    def _update_gaps_after_put(self, envelope: Envelope, result: Result) -> bool:
        """Update the unknown key ranges (gaps) after a `PutObject` whose outcome is certain, and return True. Returns
        False for any other command.

        An unconditional write creates the newest version regardless of what the key had before, so it can shrink a gap.
        """
        command, rows, unknown = envelope.command, self._draft, self._watched.kinds_read_in_gaps - _BOOKKEEPING_KINDS
        if not isinstance(command, PutObject) or not isinstance(result, ObjectDone) or unknown - {Kind.VERSION}:
            return False
        versions = versions_prefix(envelope.space, command.bucket_id, command.key.encode())
        row_key = version_key(versions, result.revision)
        if unknown:
            is_plain = command.condition == Condition() and not (command.origin or command.original or envelope.objects)
            if not is_plain or result.versioning == "suspended" or rows.first(versions, row_key):
                return False
            rows.gaps.add(prefix_range(bytes([Kind.PAST]) + versions[1:]))
            rows.gaps.add(prefix_range(bytes([Kind.NULL]) + versions[1:]))
            is_alone = result.null and not rows.first(row_key + b"\0", prefix_range(versions)[1])
            rows.gaps.remove(prefix_range(versions) if is_alone else (versions, row_key + b"\0"))
        return True

    def _update_gaps_after_command(self, envelope: Envelope, result: Result) -> None:
        rows, unknown, is_repeated = self._draft, self._watched.kinds_read_in_gaps, envelope.key in self._repeated
        if unknown or is_repeated:
            skip_revisions(rows)
        if rows.exact_until is None or is_background_work(envelope.command):
            return
        certain = _CERTAIN_REFUSALS if STATE_KEY in rows.gaps else _CERTAIN_REFUSALS | {"TooLate"}
        if (
            is_repeated
            or unknown - _BOOKKEEPING_KINDS
            or any(one.code not in certain for one in _find_nested_instances(result, Failed))
            or any(
                (one.revision or revision_from_version_id(one.version_id)) > rows.exact_until
                for one in _find_nested_instances(envelope.command, VersionSelector)
            )
        ):
            written = (
                single_key_range(key) for key in self._watched.previous_values if key[0] not in _BOOKKEEPING_KINDS
            )
            for keys in [*CommandAffectedRanges(rows, envelope).affected_ranges(envelope.command), *written]:
                rows.gaps.add(keys)


def _find_nested_instances[T](value: object, kind: type[T]) -> Iterator[T]:
    if isinstance(value, kind):
        yield value
    elif isinstance(value, msgspec.Struct | tuple):
        for one in value if isinstance(value, tuple) else msgspec.structs.astuple(value):
            yield from _find_nested_instances(one, kind)
