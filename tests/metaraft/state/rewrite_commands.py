"""Commands that queue, stage and finish rewrites."""

from msgspec.structs import replace

from metaraft.check.references import find_wrong_counters
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.buckets import SetBucketEncryption
from metaraft.protocol.commands.chunks import ConvertChunks, StoredChunk, StoredFragment
from metaraft.protocol.commands.rewrites import EncryptExisting, Rewrite, StagePart
from metaraft.protocol.encryption import BucketEncryption, Encryption
from metaraft.protocol.model import ChunkRef, ErasureCoded, Part, Parts, Replicated
from metaraft.protocol.named_keys import WrappedKey
from metaraft.protocol.queries.rewrites import ListQueuedRewrites
from tests.metaraft.metadata import COPIES, acks, chunk_id, put_chunks
from tests.metaraft.versions import made, versions

CODED = ErasureCoded(4, 2)
MIB = 1 << 20
FIRST, SECOND = b"1" * 16, b"2" * 16
ENCRYPTION = Encryption("s3", WrappedKey(b"wrapped"), list_tag=b"tag")


def ref(name, size=MIB):
    return ChunkRef(chunk_id(name), 0, size, size)


def stored(one, scheme):
    if isinstance(scheme, Replicated):
        return StoredChunk(one.chunk_id, one.chunk_bytes, acks(1, 2, 3))
    fragments = (StoredFragment(chunk_id((one.chunk_id, index)), 60, acks(index + 1)) for index in range(6))
    return StoredChunk(one.chunk_id, one.chunk_bytes, (), tuple(fragments))


def part(refs):
    return Part(sum(one.length for one in refs), b"m" * 16, tuple(refs), COPIES), tuple(
        stored(one, COPIES) for one in refs
    )


def put_large(metadata, key, refs):
    whole, chunks = part(refs)
    return made(metadata, replace(put_chunks(key, (), ()), size=whole.size, body=Parts((whole,)), chunks=chunks))


def change(metadata, *commands):
    for command in commands:
        assert isinstance(metadata.do(command), Done)
    while metadata.do(ConvertChunks(1000)).more:
        pass


def encrypt(metadata):
    change(metadata, SetBucketEncryption("b", BucketEncryption("s3")), EncryptExisting("b"))


def stage(metadata, refs, *, number=1, start=0, scheme=CODED, seal=b"", attempt=FIRST, key="k"):
    chunks = tuple(stored(one, scheme) for one in refs)
    names = ("b", key, versions(metadata, key)[0].revision, attempt, number)
    return StagePart(*names, scheme, start, tuple(refs), chunks, seal, ENCRYPTION if seal else None)


def swap(metadata, *more, key="k", attempt=FIRST):
    return Rewrite("b", key, versions(metadata, key)[0].revision, attempt, *more)


def done(metadata, *commands):
    """Apply commands that must succeed, and leave all counters exact."""
    for command in commands:
        result = metadata.do(command)
        assert isinstance(result, Done), result
        assert find_wrong_counters(metadata.rows) == WrongCounters()


def queued(metadata):
    return [one.key for one in metadata.ask(ListQueuedRewrites("b", epoch=0)).versions]
