"""Buckets change their schemes while objects, uploads and copies come and go, and disks delete garbage, in any order.

What must hold throughout: all references are counted exactly, and a referenced chunk is on every disk that its row
names. At the end all chunks have the scheme of their bucket, or one with more replicas if another bucket shares them.
"""

from collections.abc import Sequence

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, MultipleResults, RuleBasedStateMachine, invariant, multiple, rule

from metaraft.protocol.commands.buckets import CreateBucket, SetScheme, SetVersioning
from metaraft.protocol.commands.chunks import ConvertChunks, DropHolder, MarkGarbage, ReleaseChunkReferences
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, PutObject
from metaraft.protocol.commands.uploads import AbortUpload, CompleteUpload, CreateUpload, PutPart
from metaraft.protocol.model import AssembledBody, Parts, Replicated, Upload, Version
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.results import GarbageMarked, ObjectDone, PartDone, UploadDone
from metaraft.rows.schema import VERSION_HEAD_BYTES, Kind
from tests.examples import examples
from tests.metaraft.metadata import Metadata, acks, chunk_id, disk_id, put_chunks, with_bucket
from tests.metaraft.state.references import convert, recount
from tests.metaraft.versions import NONCE, chunk_rows, copy_command, decode, part_command, part_rows

BUCKETS = {"b": 1, "c": 2}
KEYS = ("k", "l", "m")
NAMES = {chunk_id(name): name for name in ("u", "v", "w")}
DISKS = (1, 2, 3)

buckets = st.sampled_from(list(BUCKETS))
keys = st.sampled_from(KEYS)
places = st.tuples(buckets, keys)
schemes = st.integers(1, 3).map(Replicated)
names = st.lists(st.sampled_from(list(NAMES.values())), min_size=1, max_size=3)


class World(RuleBasedStateMachine):
    """The state machine, and which chunks are on which disks."""

    stored = Bundle("stored")
    deletes = Bundle("deletes")
    uploads = Bundle("uploads")

    def __init__(self) -> None:
        super().__init__()
        self.metadata: Metadata = with_bucket(disks=3)
        self.metadata.do(CreateBucket("c", "o", Replicated(1)))
        self.disks: dict[tuple[int, bytes], int] = {}  # (disk, chunk id) -> highest seen

    def store(self, chosen: Sequence[str], scheme: Replicated) -> int:
        """Store chunks on the disks 1, 2, ... that the scheme needs; the revision they were stored under."""
        seen = self.metadata.machine.revision()
        for disk in DISKS[: scheme.n]:
            for name in chosen:
                self.disks[disk, chunk_id(name)] = max(seen, self.disks.get((disk, chunk_id(name)), 0))
        return seen

    @rule(target=stored, place=places, chosen=names, scheme=schemes)
    def send(self, place: tuple[str, str], chosen: list[str], scheme: Replicated) -> PutObject:
        """Chunks are on their disks; the commit comes later, and the bucket may have another scheme."""
        acknowledged = acks(*DISKS[: scheme.n], seen=self.store(chosen, scheme))
        return put_chunks(place[1], chosen, acknowledged, bucket=place[0], bucket_id=BUCKETS[place[0]], scheme=scheme)

    @rule(command=stored)
    def commit(self, command: PutObject) -> None:
        result = self.metadata.do(command)
        assert isinstance(result, ObjectDone) or result.code == "PutAgain", result

    @rule(target=uploads, place=places)
    def begin(self, place: tuple[str, str]) -> tuple[str, Upload]:
        result = self.metadata.do(CreateUpload(*place, NONCE, "text/plain"))
        assert isinstance(result, UploadDone)
        return place[0], result.upload

    @rule(upload=uploads, number=st.integers(1, 3), chosen=names, scheme=schemes)
    def put_part(self, upload: tuple[str, Upload], number: int, chosen: list[str], scheme: Replicated) -> None:
        seen = self.store(chosen, Replicated(3))
        where = {"bucket": upload[0], "bucket_id": BUCKETS[upload[0]]}
        command: PutPart = part_command(upload[1], number, chosen, scheme=scheme, seen=seen, **where)
        result = self.metadata.do(command)
        assert isinstance(result, PartDone) or result.code == "NoSuchUpload", result

    @rule(upload=uploads, source=places, number=st.integers(1, 3), cut=st.integers(0, 99))
    def copy_part(self, upload: tuple[str, Upload], source: tuple[str, str], number: int, cut: int) -> None:
        found = self.newest(source)
        if found is not None:
            command = copy_command(upload[1], number, (*source, found.revision), cut, found.size - cut // 2, upload[0])
            self.metadata.do(command)

    @rule(upload=uploads, parts=st.sets(st.integers(1, 3), min_size=1))
    def complete(self, upload: tuple[str, Upload], parts: set[int]) -> None:
        there = sorted(parts & part_rows(self.metadata, upload[1].upload_id).keys())
        for generation in range(12):
            self.metadata.do(
                CompleteUpload(upload[0], upload[1].key, upload[1].upload_id, generation, tuple(there), "whole")
            )

    @rule(upload=uploads)
    def abort(self, upload: tuple[str, Upload]) -> None:
        self.metadata.do(AbortUpload(upload[0], upload[1].key, upload[1].upload_id))

    @rule(source=places, into=places)
    def copy(self, source: tuple[str, str], into: tuple[str, str]) -> None:
        self.metadata.do(CopyObject(*source, *into))

    @rule(place=places)
    def delete(self, place: tuple[str, str]) -> None:
        self.metadata.do(DeleteObject(*place))

    @rule(bucket=buckets)
    def enable_versioning(self, bucket: str) -> None:
        self.metadata.do(SetVersioning(bucket, "enabled"))

    @rule(bucket=buckets, scheme=schemes)
    def set_scheme(self, bucket: str, scheme: Replicated) -> None:
        self.metadata.do(SetScheme(bucket, scheme))

    @rule(limit=st.integers(1, 4))
    def convert_some(self, limit: int) -> None:
        self.metadata.do(ConvertChunks(limit))

    @rule(limit=st.integers(1, 4))
    def dereference(self, limit: int) -> None:
        self.metadata.do(ReleaseChunkReferences(limit))

    @rule(target=deletes, back=st.integers(0, 3))
    def mark_garbage(self, back: int) -> MultipleResults[DropHolder]:
        self.metadata.do(ReleaseChunkReferences(1000))
        horizon = max(0, self.metadata.machine.revision() - back)
        result = self.metadata.do(MarkGarbage(horizon, 1000))
        assert isinstance(result, GarbageMarked)
        found = [(chunk, disk) for chunk in result.chunks for disk in chunk.holders]
        return multiple(*[DropHolder(chunk.scheme, chunk.chunk_id, disk, result.horizon) for chunk, disk in found])

    @rule(delete=deletes, report=st.booleans())
    def delete_replica(self, delete: DropHolder, report: bool) -> None:
        """The disk deletes a chunk unless it was acknowledged since; however late the request arrives."""
        place = delete.disk_id[0], delete.chunk_id
        assert delete.horizon is not None
        if self.disks.get(place, -1) < delete.horizon:
            self.disks.pop(place, None)
            if report:
                self.metadata.do(delete)

    def newest(self, place: tuple[str, str]) -> Version | None:
        for bucket, key, version in self.versions():
            if (bucket, key) == place:
                return version if isinstance(version.body, Parts | AssembledBody) else None
        return None

    def versions(self) -> list[tuple[str, str, Version]]:
        """Bucket, key and version, the newest first."""
        names_of = {number: name for name, number in BUCKETS.items()}
        return [
            (names_of[int.from_bytes(key[5:VERSION_HEAD_BYTES], "big")], key[VERSION_HEAD_BYTES:-9].decode(), version)
            for key, value in self.metadata.rows.items()
            if key[0] == Kind.VERSION and (version := decode(value, type=Version))
        ]

    @invariant()
    def references_are_exact_and_their_chunks_are_there(self) -> None:
        recount(self.metadata)
        for (_, chunk), row in chunk_rows(self.metadata).items():
            if row.count:
                assert row.holders
                missing = [disk for disk in DISKS if disk_id(disk) in row.holders and (disk, chunk) not in self.disks]
                assert not missing, f"{NAMES[chunk]} is referenced and not on {missing}"

    def teardown(self) -> None:
        """Everything gets the scheme of its bucket."""
        convert(self.metadata, 3)
        wanted = {name: self.metadata.ask(GetBucket(name)).bucket.scheme for name in BUCKETS}
        for bucket, _, version in self.versions():
            match version.body:
                case Parts(parts):
                    assert {part.scheme for part in parts} <= {wanted[bucket]}
                case AssembledBody(upload_id, parts):
                    rows = part_rows(self.metadata, upload_id)
                    for number, _ in parts:
                        assert rows[number].head.scheme.disks >= wanted[bucket].disks


World.TestCase.settings = settings(max_examples=examples(60), stateful_step_count=50)
TestWorld = World.TestCase
