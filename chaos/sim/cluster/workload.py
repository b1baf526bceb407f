"""The requests of simulated clients: the commands and queries that the API sends to the metadata members.

The clients use only a few bucket names and keys, so that they conflict. Each client remembers values from earlier
responses (ETags, uploads, the revision), and uses them even though they may be outdated.
"""

from collections.abc import Callable
from hashlib import sha256
from random import Random
from typing import NamedTuple

from chaos.sim.oracle.model import CHUNK_BYTES, SCHEME
from cluster.errors import OutcomeUnknown
from metaraft.protocol.bucket_snapshots import Point, bucket_alias_for_past_state
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot, MaintainSnapshots, RemoveSnapshot
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket
from metaraft.protocol.commands.chunks import Ack, MarkGarbage, ReleaseChunkReferences, StoredChunk
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.commands.objects import Condition, DeleteObject, DeleteObjects, Deletion, PutObject
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.commands.transactions import CheckObject, Operation, RenameObject, Transact
from metaraft.protocol.commands.uploads import AbortUpload, CompleteUpload, CreateUpload, PutPart
from metaraft.protocol.model import Bucket, ChunkRef, Disk, Inline, Part, Parts
from metaraft.protocol.queries import AnyQuery
from metaraft.protocol.queries.buckets import BucketFound, BucketsFound, GetBucket, ListBuckets
from metaraft.protocol.queries.chunks import GetHolders, GetSpace, SpaceFound
from metaraft.protocol.queries.objects import GetObject, ListObjects, ObjectFound, ObjectsFound
from metaraft.protocol.queries.uploads import ListParts, PartsListed
from metaraft.protocol.results import BucketDone, SnapshotAdded, UploadDone

BUCKETS = ("bucket-a", "bucket-b")
KEYS = tuple(f"{folder}{name}" for folder in ("", "d/", "e/") for name in ("a", "b", "c", "d", "e"))
_DELETED_WITH_OTHERS = KEYS[-3:]
LABELS = ("one", "two")
COUNTERS = ("counter-1", "counter-2")
DISKS = tuple(bytes([number]) * 16 for number in range(1, 5))
CHUNKS = tuple(sha256(bytes([number])).digest() for number in range(10))

TIMEOUTS_S = (0.3, 1.0, 3.0, 3.0, 8.0)
"""The timeouts, in seconds, from which each call picks one at random."""


class Request(NamedTuple):
    """One call of a client: a command with its idempotency key, or a query."""

    seconds: float
    command: AnyCommand | None = None
    key: bytes = b""
    query: AnyQuery | None = None


class Workload:
    """Chooses the requests of one client."""

    def __init__(self, random: Random, number: int, pause_s: float, *, reads: bool = False) -> None:
        """Create the workload of client `number`. With `reads`, the client only reads, mostly values that every command
        changes."""
        self.pause_s = pause_s
        self._random = random
        self._number = number
        self._kinds = _READ_REQUEST_WEIGHTS if reads else _REQUEST_WEIGHTS
        self._made = 0
        self._revision = 0
        self._bucket_ids: dict[str, int] = {}
        self._etags: dict[tuple[str, str], str | None] = {}
        self._counts: dict[tuple[str, str], int] = {}
        self._uploads: list[tuple[str, str, bytes]] = []
        self._listed: dict[bytes, PartsListed] = {}
        self._aliases: list[str] = []
        self._after: dict[str, str] = {}
        self._first: list[AnyCommand] = []
        if number == 1:
            self._first += [CreateBucket(name, "owner", SCHEME) for name in BUCKETS]
            self._first += [RegisterDisk(Disk(disk, "node", "zone", 1)) for disk in DISKS]

    # ---- requests

    def next_request(self) -> Request:
        """Return the client's next request: an initial setup command, or else a random request."""
        if self._first:
            return self._wrap_in_request(self._first.pop(0))
        (make,) = self._random.choices(list(self._kinds), list(self._kinds.values()))
        return self._wrap_in_request(make(self))

    def noop_request(self) -> Request:
        """Return a request with a command that changes nothing."""
        return self._wrap_in_request(Touch())._replace(seconds=8.0)

    def _wrap_in_request(self, content: AnyCommand | AnyQuery) -> Request:
        if isinstance(content, Query):
            return Request(self._random.choice(TIMEOUTS_S), query=content)
        self._made += 1
        key = self._number.to_bytes(8, "big") + self._made.to_bytes(8, "big")
        return Request(self._random.choice(TIMEOUTS_S), content, key)

    def _random_bucket_and_key(self) -> tuple[str, str]:
        return self._random.choice(BUCKETS), self._random.choice(KEYS)

    def _unique_value(self) -> bytes:
        self._made += 1
        return b"%d-%d-" % (self._number, self._made) + b"." * self._random.choice((0, 10, 200, 900))

    def _put(self) -> PutObject:
        bucket, key = self._random_bucket_and_key()
        return self._put_value(bucket, key, self._unique_value(), Condition())

    def _put_value(self, bucket: str, key: str, data: bytes, condition: Condition) -> PutObject:
        etag = sha256(data).hexdigest()[:32]
        bucket_id = self._bucket_ids.get(bucket, 1)
        return PutObject(bucket, bucket_id, key, len(data), etag, "text/plain", Inline(data), condition=condition)

    def _put_if_absent(self) -> AnyCommand:
        bucket, key = self._random_bucket_and_key()
        return self._put_value(bucket, key, self._unique_value(), Condition(if_none_match=("*",)))

    def _put_if_match(self) -> PutObject:
        bucket, key = self._random_bucket_and_key()
        etag = self._etags.get((bucket, key))
        condition = Condition(if_match=(etag,)) if etag else Condition(if_none_match=("*",))
        return self._put_value(bucket, key, self._unique_value(), condition)

    def _increment_counter(self) -> AnyCommand | AnyQuery:
        """Increment a counter: read it, then write the next value on condition that it is unchanged."""
        bucket, key = self._random.choice(BUCKETS), self._random.choice(COUNTERS)
        if (bucket, key) not in self._etags:
            return GetObject(bucket, key)
        etag = self._etags.pop((bucket, key))
        data = b"%d by %d" % (self._counts.get((bucket, key), 0) + 1, self._number)
        condition = Condition(if_match=(etag,)) if etag else Condition(if_none_match=("*",))
        return self._put_value(bucket, key, data, condition)

    def _random_stored_chunks(self, count: int) -> tuple[tuple[ChunkRef, ...], tuple[StoredChunk, ...]]:
        names = [self._random.choice(CHUNKS) for _ in range(count)]
        acks = tuple(Ack(disk, self._revision) for disk in self._random.sample(DISKS, 3))
        refs = tuple(ChunkRef(name, 0, CHUNK_BYTES, CHUNK_BYTES) for name in names)
        return refs, tuple(StoredChunk(name, CHUNK_BYTES, acks) for name in dict.fromkeys(names))

    def _put_chunks(self) -> PutObject:
        bucket, key = self._random_bucket_and_key()
        refs, stored = self._random_stored_chunks(self._random.randint(1, 3))
        size = CHUNK_BYTES * len(refs)
        self._made += 1
        etag = f"chunks-{self._number}-{self._made}"
        body = Parts((Part(size, b"m" * 16, refs, SCHEME),))
        return PutObject(bucket, self._bucket_ids.get(bucket, 1), key, size, etag, "text/plain", body, stored)

    def _delete(self) -> AnyCommand:
        bucket, key = self._random_bucket_and_key()
        etag = self._etags.get((bucket, key))
        condition = Condition(if_match=(etag,)) if etag and self._random.random() < 0.3 else Condition()
        if key in _DELETED_WITH_OTHERS:
            return DeleteObjects(bucket, (Deletion(key, condition), None, Deletion(KEYS[0]), Deletion(key)))
        return DeleteObject(bucket, key, condition)

    def _rename(self) -> RenameObject:
        """Return a random rename command, usually for an object that the client has seen."""
        bucket, source = self._random.choice(
            [*(location for location, etag in self._etags.items() if etag), self._random_bucket_and_key()]
        )
        condition = Condition(if_none_match=("*",)) if self._random.random() < 0.3 else Condition()
        return RenameObject(bucket, source, self._random.choice(KEYS), condition=condition)

    def _random_transaction(self) -> AnyCommand:
        """Return a random transaction on both buckets. Often an operation after the first is refused."""
        makers: tuple[Callable[[], Operation], ...] = (
            *(self._put, self._put, self._put_chunks, self._put_chunks, self._put_if_match, self._rename),
            lambda: DeleteObject(*self._random_bucket_and_key()),
            lambda: CheckObject(*self._random_bucket_and_key(), Condition(if_none_match=("*",))),
        )
        return Transact(tuple(make() for make in self._random.choices(makers, k=self._random.randint(2, 4))))

    def _snapshot_command(self) -> AnyCommand:
        bucket, label = self._random.choice(BUCKETS), self._random.choice(LABELS)
        add = AddSnapshot(bucket, label)
        choices: list[AnyCommand] = [add, add, RemoveSnapshot(bucket, label), MaintainSnapshots(bucket)]
        return self._random.choice(choices)

    def _get_from_snapshot(self) -> AnyQuery:
        """Return a query that reads a random key from one of the last snapshots that the client has taken."""
        return GetObject(self._random.choice(self._aliases[-2:] or BUCKETS), self._random.choice(KEYS))

    def _random_multipart_upload_step(self) -> AnyCommand | AnyQuery:
        """Return a random step of a multipart upload: create it, put a part, list its parts, complete it or abort
        it."""
        if not self._uploads or (len(self._uploads) < 3 and self._random.random() < 0.2):
            bucket, key = self._random_bucket_and_key()
            self._made += 1
            return CreateUpload(bucket, key, (self._number << 32 | self._made).to_bytes(8, "big"), "text/plain")
        bucket, key, upload_id = self._random.choice(self._uploads)
        listed = self._listed.get(upload_id)
        choice = self._random.random()
        if choice < 0.45:
            refs, stored = self._random_stored_chunks(self._random.randint(1, 2))
            part = Part(CHUNK_BYTES * len(refs), b"m" * 16, refs, SCHEME)
            self._made += 1
            etag = f"part-{self._number}-{self._made}"
            bucket_id = self._bucket_ids.get(bucket, 1)
            number = self._random.randint(1, 4)
            return PutPart(bucket, bucket_id, key, upload_id, number, etag, part, stored)
        if choice < 0.7 or listed is None or not listed.parts:
            return ListParts(bucket, key, upload_id, limit=self._random.choice((2, 10)))
        if choice < 0.92:
            numbers = tuple(head.number for head in listed.parts)
            self._made += 1
            generation = listed.upload.generation
            etag = f"upload-{self._number}-{self._made}"
            return CompleteUpload(bucket, key, upload_id, generation, numbers, etag)
        return AbortUpload(bucket, key, upload_id)

    def _release_chunk_references(self) -> AnyCommand:
        return ReleaseChunkReferences(self._random.choice((1, 3, 100)))

    def _mark_garbage(self) -> AnyCommand:
        return MarkGarbage(max(0, self._revision - self._random.choice((0, 5, 50))), self._random.choice((1, 10)))

    def _create_or_delete_bucket(self) -> AnyCommand:
        name = self._random.choice(BUCKETS)
        choice = self._random.random()
        return DeleteBucket(name, choice < 0.15) if choice < 0.3 else CreateBucket(name, "owner", SCHEME)

    def _get(self) -> AnyQuery:
        return GetObject(*self._random_bucket_and_key(), with_holders=self._random.random() < 0.5)

    def _get_counter(self) -> AnyQuery:
        return GetObject(self._random.choice(BUCKETS), self._random.choice(COUNTERS))

    def _list(self) -> AnyQuery:
        bucket = self._random.choice(BUCKETS)
        prefix, delimiter = self._random.choice((("", ""), ("", "/"), ("d/", ""), ("d/", "/")))
        after = self._after.pop(bucket, "")
        return ListObjects(bucket, prefix, delimiter, after, limit=self._random.choice((2, 5, 1000)))

    def _get_bucket(self) -> AnyQuery:
        return GetBucket(self._random.choice(BUCKETS))

    def _chunk_locations_query(self) -> AnyQuery:
        return GetHolders(SCHEME, tuple(self._random.sample(CHUNKS, 3)))

    def _get_space(self) -> AnyQuery:
        return GetSpace()

    def _list_buckets(self) -> AnyQuery:
        return ListBuckets()

    # ---- responses

    def record_outcome(self, request: Request, outcome: object) -> Request | None:
        """Remember the values in a call's outcome. If a command's outcome is unknown, sometimes return its request, to
        be retried with the same idempotency key."""
        if isinstance(outcome, OutcomeUnknown):
            if request.command is not None and self._random.random() < 0.6:
                return request
            return None
        match outcome:
            case BucketFound(bucket) | BucketDone(bucket):
                self._bucket_ids[bucket.name] = bucket.bucket_id
            case BucketsFound(buckets):
                self._bucket_ids.update({bucket.name: bucket.bucket_id for bucket in buckets})
            case SnapshotAdded(snapshot):
                assert isinstance(request.command, AddSnapshot)
                name = request.command.bucket
                bucket = Bucket(name, self._bucket_ids.get(name, 1), 1, 0, "owner", SCHEME)
                self._aliases.append(bucket_alias_for_past_state(bucket, Point(revision=snapshot.revision)))
            case ObjectFound(bucket, version):
                assert isinstance(request.query, GetObject)
                location = bucket.name, request.query.key
                self._etags[location] = version.etag
                if isinstance(version.body, Inline) and version.body.data[:1].isdigit():
                    self._counts[location] = int(version.body.data.partition(b" ")[0].partition(b"-")[0])
            case ObjectsFound(next_after=after, bucket=found) if found is not None and after is not None:
                self._after[found.name] = after
            case UploadDone(upload):
                assert isinstance(request.command, CreateUpload)
                self._uploads.append((request.command.bucket, request.command.key, upload.upload_id))
            case PartsListed():
                self._listed[outcome.upload.upload_id] = outcome
            case SpaceFound(space):
                self._revision = space.revision
            case _:
                self._forget_missing_object_or_upload(request)
        return None

    def _forget_missing_object_or_upload(self, request: Request) -> None:
        """Forget the ETag or the multipart upload that a request referred to, because the response shows that the
        object does not exist or that the upload is finished."""
        match request.query or request.command:
            case GetObject(bucket, key):
                self._etags[bucket, key] = None
            case CompleteUpload(_, _, upload_id) | AbortUpload(_, _, upload_id) | ListParts(_, _, upload_id):
                # In the remaining cases, the client keeps using the id of the finished multipart upload.
                if self._random.random() < 0.7:
                    self._uploads = [upload for upload in self._uploads if upload[2] != upload_id]
            case _:
                pass


type RequestFactory = Callable[[Workload], AnyCommand | AnyQuery]

_REQUEST_WEIGHTS: dict[RequestFactory, int] = {
    Workload._put: 14,
    Workload._put_if_absent: 5,
    Workload._put_if_match: 5,
    Workload._increment_counter: 10,
    Workload._put_chunks: 9,
    Workload._delete: 6,
    Workload._random_transaction: 8,
    Workload._rename: 3,
    Workload._snapshot_command: 5,
    Workload._get_from_snapshot: 4,
    Workload._random_multipart_upload_step: 18,
    Workload._release_chunk_references: 5,
    Workload._mark_garbage: 2,
    Workload._create_or_delete_bucket: 2,
    Workload._get: 14,
    Workload._get_counter: 3,
    Workload._list: 8,
    Workload._get_bucket: 3,
    Workload._chunk_locations_query: 3,
    Workload._get_space: 5,
    Workload._list_buckets: 1,
}
"""The functions that generate a client's requests, each with its relative frequency."""

_READ_REQUEST_WEIGHTS: dict[RequestFactory, int] = {
    Workload._get_space: 5,
    Workload._get: 2,
    Workload._get_counter: 2,
    Workload._list: 2,
    Workload._chunk_locations_query: 1,
}
