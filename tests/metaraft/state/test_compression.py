"""What the state machine accepts of compressed parts, and its count of the saving."""

import pytest
from msgspec.structs import replace

from metaraft.check.references import find_wrong_counters
from metaraft.protocol.commands.buckets import SetCompression
from metaraft.protocol.compression import Compression, Frames
from metaraft.protocol.model import Part
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.rewrites import target_storage_format
from metaraft.rows.savings import compression_saving_key
from metaraft.state.objects import invalid_part_reason
from tests.metaraft.metadata import COPIES, with_bucket
from tests.metaraft.state.rewrite_commands import ENCRYPTION, change, done, put_large, queued, ref, stage, swap
from tests.metaraft.versions import versions

COMPRESS = SetCompression("b", Compression(plain=True, encrypted=True, existing=True))


def framed(name, size):
    return replace(ref(name, size), stored=Frames.from_frame_lengths(size, [10]))


def compressing(metadata, one, start=0, offset=0):
    return replace(stage(metadata, [one], start=start, scheme=COPIES), compress=True, offset=offset)


@pytest.mark.parametrize(
    ("size", "lengths"),
    [(100, []), (100, [0]), (100, [100]), (100, [5, 5]), (99, [5]), (-1, []), (262_145, [5, 2]), (1 << 40, [5])],
)
def test_a_part_with_impossible_frames_is_invalid(size, lengths):
    part = Part(100, b"", (framed("a", 100),), COPIES, compressed=True)
    assert invalid_part_reason(part) is None
    assert invalid_part_reason(
        replace(part, chunks=(replace(part.chunks[0], stored=Frames.from_frame_lengths(size, lengths)),))
    )


def test_a_draft_takes_only_compressed_chunks_that_continue_at_its_offset():
    metadata = with_bucket(disks=3)
    put_large(metadata, "k", [ref("plain", 1000)])
    change(metadata, COMPRESS)
    assert metadata.code(stage(metadata, [ref("plain", 1000)], scheme=COPIES)) == "NotQueued"
    done(metadata, compressing(metadata, framed("a", 400)))
    assert metadata.code(compressing(metadata, framed("late", 500), 1, 500)) == "DraftChanged"
    done(metadata, compressing(metadata, framed("b", 600), 1, 400), swap(metadata))
    change(metadata, SetCompression("b", Compression()), COMPRESS)
    assert (queued(metadata), metadata.ask(GetBucket("b")).saved_bytes) == ([], 980)
    metadata.rows.delete(compression_saving_key(1))
    assert find_wrong_counters(metadata.rows).savings == [
        "the counter of the bytes saved by compression in all buckets is off by -980"
    ]


def test_no_version_waits_after_the_switch_off_or_for_the_key_of_a_client():
    metadata = with_bucket(disks=3)
    put_large(metadata, "k", [ref("plain", 1000)])
    change(metadata, COMPRESS)
    bucket, (version,) = metadata.ask(GetBucket("b")).bucket, versions(metadata, "k")
    for mode in ("s3", "customer"):
        assert target_storage_format(bucket, replace(version, encryption=replace(ENCRYPTION, mode=mode))).compress == (
            mode == "s3"
        )
    done(metadata, compressing(metadata, framed("a", 400)))
    change(metadata, SetCompression("b", Compression()))
    assert not metadata.ask(GetBucket("b")).converting
