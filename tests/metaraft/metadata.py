"""The state machine over rows in memory, for tests of commands and queries."""

import hashlib
from collections.abc import Mapping, Sequence

import msgspec

from cluster.feature_level import LEVEL
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.chunks import Ack, StoredChunk
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.commands.objects import Condition, PutObject
from metaraft.protocol.envelope import AuthorizedObjects, Batch, Envelope
from metaraft.protocol.feed import ChangeOrigin
from metaraft.protocol.iam.changes import EVERY_SUBJECT, Subjects
from metaraft.protocol.levels import required_feature_level
from metaraft.protocol.model import DEFAULT_SPACE, ChunkRef, Disk, Inline, Part, Parts, Replicated
from metaraft.protocol.queries import QueryRequest, QueryResult
from metaraft.protocol.results import Failed, Result
from metaraft.query import dispatch
from metaraft.rows.memory import MemoryRows
from metaraft.rows.schema import Kind, Reader
from metaraft.state.machine import Machine, initialize_state_rows

START_MS = 1_700_000_000_000
COPIES = Replicated(3)

encode = msgspec.msgpack.encode


class LogEntry(msgspec.Struct, frozen=True):
    """A log entry, as the database expects it."""

    index: int
    data: bytes
    term: int = 1


_RESULT, _QUERY_RESULT = msgspec.msgpack.Decoder(Result), msgspec.msgpack.Decoder(QueryResult)
"""`decode(type=...)` would examine these large unions at each call."""


def key_of(number: int) -> bytes:
    """An idempotency key."""
    return number.to_bytes(16, "big")


def disk_id(number: int) -> bytes:
    """A disk's id."""
    return bytes([number]) * 16


def chunk_id(name: object) -> bytes:
    """A chunk's id."""
    return hashlib.sha256(repr(name).encode()).digest()


def envelope(
    command: Command,
    key: bytes,
    not_after_ms: int,
    *,
    version: int | None = None,
    space: int = DEFAULT_SPACE,
    buckets: Mapping[str, int] | None = None,
    access_revision: int = 0,
    objects: AuthorizedObjects = (),
    access_subjects: Subjects = (EVERY_SUBJECT,),
    origin: ChangeOrigin | None = None,
) -> msgspec.Raw:
    """An encoded command in a batch."""
    version = required_feature_level(command) if version is None else version
    named = tuple((buckets or {}).items())
    return msgspec.Raw(
        encode(
            Envelope(
                version, space, key, not_after_ms, command, named, access_revision, objects, access_subjects, origin
            )
        )
    )


def batch(state_time_ms: int, envelopes: Sequence[msgspec.Raw]) -> bytes:
    """An entry of the log."""
    return encode(Batch(state_time_ms, tuple(envelopes)))


def results(encoded: Sequence[bytes]) -> list[Result]:
    """Decoded results of `apply`."""
    return [_RESULT.decode(one) for one in encoded]


def ask(rows: Reader, query: Query, *, space: int = DEFAULT_SPACE, rows_max: int = 10_000) -> QueryResult:
    """The response to a query."""
    return _QUERY_RESULT.decode(dispatch.run_query(rows, encode(QueryRequest(space, query)), rows_max).encoded)


def error_of(result: Result | QueryResult) -> tuple[str, str]:
    """The kind and the code of a result that must be an error."""
    assert isinstance(result, Failed), result
    return result.kind, result.code


def error_code(result: Result | QueryResult) -> str:
    """The code of a result that must be an error."""
    return error_of(result)[1]


def put(
    key: str, data: bytes = b"data", *, bucket: str = "b", bucket_id: int = 1, owner: str = "", condition: object = None
) -> PutObject:
    """The command that writes a small object."""
    return PutObject(
        bucket=bucket,
        bucket_id=bucket_id,
        key=key,
        size=len(data),
        etag=etag(data),
        content_type="text/plain",
        body=Inline(data),
        owner=owner,
        condition=condition if isinstance(condition, Condition) else Condition(),
    )


def etag(data: bytes) -> str:
    """The ETag of an object written by `put`."""
    return hashlib.sha256(data).hexdigest()[:32]


def acks(*disks: int, seen: int = 0) -> tuple[Ack, ...]:
    """Acknowledgements of disks, by number."""
    return tuple(Ack(disk_id(disk), seen) for disk in disks)


def put_chunks(
    key: str,
    names: Sequence[object],
    acknowledged: tuple[Ack, ...],
    *,
    bucket: str = "b",
    bucket_id: int = 1,
    scheme: Replicated = COPIES,
) -> PutObject:
    """The command that writes an object of one part, with a chunk of 100 bytes for each name."""
    ids = [chunk_id(name) for name in names]
    part = Part(100 * len(ids), b"m" * 16, tuple(ChunkRef(one, 0, 100, 100) for one in ids), scheme)
    return PutObject(
        bucket=bucket,
        bucket_id=bucket_id,
        key=key,
        size=part.size,
        etag=f"chunks-{'-'.join(map(repr, names))}",
        content_type="text/plain",
        body=Parts((part,)),
        chunks=tuple(StoredChunk(one, 100, acknowledged) for one in dict.fromkeys(ids)),
    )


class Metadata:
    """Rows in memory, the state machine over them, and a clock that the test moves."""

    def __init__(self, level: int = LEVEL) -> None:
        self.rows = MemoryRows()
        initialize_state_rows(self.rows, level)
        self.machine = Machine(self.rows)
        self.now_ms = START_MS
        self._number = 0

    def next_key(self) -> bytes:
        """A new idempotency key."""
        self._number += 1
        return key_of(self._number)

    def do(
        self,
        command: Command,
        *,
        key: bytes | None = None,
        not_after_ms: int | None = None,
        buckets: Mapping[str, int] | None = None,
        access_revision: int = 0,
        objects: AuthorizedObjects = (),
        access_subjects: Subjects = (EVERY_SUBJECT,),
        origin: ChangeOrigin | None = None,
    ) -> Result:
        """Apply a command in its own log entry."""
        limit = self.now_ms + 5_000 if not_after_ms is None else not_after_ms
        sent = envelope(
            command,
            key or self.next_key(),
            limit,
            buckets=buckets,
            access_revision=access_revision,
            objects=objects,
            access_subjects=access_subjects,
            origin=origin,
        )
        return self.enter([sent])[0]

    def enter(self, envelopes: Sequence[msgspec.Raw]) -> list[Result]:
        """Apply one log entry, in one transaction."""
        applied = self.machine.apply(batch(self.now_ms, envelopes))
        self.machine.flush()
        return results(applied)

    def ask(self, query: Query, *, rows_max: int = 10_000) -> QueryResult:
        """The response to a query."""
        return ask(self.rows, query, rows_max=rows_max)

    def restart(self) -> None:
        """Start a new state machine over the same rows."""
        self.machine = Machine(self.rows)

    def code(self, command: Command) -> str:
        """The error code of a command that must fail and change no rows except state time and kept results."""
        before = self.facts()
        result = self.do(command)
        assert isinstance(result, Failed), result
        assert self.facts() == before, "what is refused changes nothing"
        return result.code

    def facts(self) -> list[tuple[bytes, bytes]]:
        """All rows except state time, kept results and the list of recent changes of access."""
        skipped = (Kind.STATE, Kind.RESULTS, Kind.ACCESS_CHANGES)
        return [(key, value) for key, value in self.rows.items() if key[0] not in skipped]


def with_bucket(metadata: Metadata | None = None, *, disks: int = 0) -> Metadata:
    """Metadata with the bucket `b` (id 1, three copies) and disks 1, 2, ... registered."""
    metadata = metadata or Metadata()
    metadata.do(CreateBucket("b", "owner", COPIES))
    for number in range(1, disks + 1):
        metadata.do(RegisterDisk(Disk(disk_id(number), f"node{number}", f"zone{number}", 100)))
    return metadata
