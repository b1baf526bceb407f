"""Stripes: what a commit needs, and how references, holders and garbage collection treat their fragments."""

import pytest
from msgspec.structs import replace

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.buckets import CreateBucket, SetScheme
from metaraft.protocol.commands.chunks import (
    AddHolders,
    ConvertChunks,
    DropHolder,
    DropSurplusReplicas,
    MarkGarbage,
    ReleaseChunkReferences,
    StoredChunk,
    StoredFragment,
    SurplusReplica,
)
from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.commands.objects import CopyObject, DeleteObject
from metaraft.protocol.model import ErasureCoded, Replicated
from metaraft.protocol.queries.chunks import FindChunks, GetSpace
from metaraft.protocol.queries.objects import GetObject
from metaraft.protocol.queries.stripes import GetStripes, ListErasureSchemes
from metaraft.protocol.results import ObjectDone
from metaraft.rows.schema import Kind
from tests.metaraft.metadata import Metadata, acks, chunk_id, disk_id, put_chunks, with_bucket

CODED = ErasureCoded(4, 2)
HOME = "1 2 3 4 5 6"


def cluster(level=3, zones="aabbcc"):
    """The bucket `b` with 4+2, and a disk for each letter of `zones`."""
    metadata = with_bucket(Metadata(level), disks=len(zones))
    for number, zone in enumerate(zones, 1):
        metadata.do(ChangeDisk(disk_id(number), zone=zone))
    metadata.do(SetScheme("b", CODED))
    return metadata


def put_stripes(key, names, disks=HOME, seen=0):
    """`disks` has a word for each fragment: the digits of the disks that acknowledged it, or `-`."""
    put = put_chunks(key, names, (), scheme=CODED)
    acked = [acks(*map(int, word.strip("-")), seen=seen) for word in disks.split()]
    fragments = {name: [StoredFragment(chunk_id((name, i)), 60, one) for i, one in enumerate(acked)] for name in names}
    return replace(put, chunks=tuple(StoredChunk(chunk_id(name), 100, (), (*one,)) for name, one in fragments.items()))


def shown(metadata, name="x"):
    """The count of a stripe, and its holders as `put_stripes` takes them."""
    numbers = {disk_id(number): str(number) for number in range(1, 8)}
    for stripe in metadata.ask(GetStripes((chunk_id(name),))).stripes:
        return stripe.count, " ".join("".join(map(numbers.get, disks)) or "-" for disks in stripe.holders)
    return None


def revision(metadata):
    return metadata.ask(GetSpace()).space.revision


def release(metadata, key):
    metadata.do(DeleteObject("b", key))
    metadata.do(ReleaseChunkReferences(1000))


def chunk_rows(metadata):
    return [key for key, _ in metadata.facts() if key[0] in (Kind.CHUNK, Kind.ZERO, Kind.STRIPE)]


@pytest.mark.parametrize(
    ("zones", "disks", "is_accepted"),
    [
        ("aabbcc", HOME, True),
        ("aabbcc", "1 2 3 4 5 -", False),  # k + 1 fragments, of which the loss of a zone leaves three
        ("aabbcc", "1 2 3 4 5 5", True),
        ("aabbcc", "1 2 3 4 13 24", True),
        ("aabbcc", "1 2 3 4 13 2", False),
        ("aabbcc", "135 246 135 - - -", False),  # many files, but only three distinct fragments
        ("aabbcc", "1 2 3 4 5 9", False),  # disk 9 is not registered
        ("abcdef", "1 2 3 4 5 -", True),
        ("abcdef", "1 2 3 4 - -", False),
        ("aaaaaa", "1 2 3 4 5 -", True),
        ("aaaaaa", "1 1 3 4 5 -", False),
    ],
)
def test_a_commit_needs_k_distinct_fragments_whichever_zone_is_lost(zones, disks, is_accepted):
    metadata = cluster(zones=zones)
    metadata.do(put_stripes("earlier", ["x"]))  # its holders do not count
    result = metadata.do(put_stripes("k", ["x"], disks))
    assert isinstance(result, ObjectDone) if is_accepted else result.code == "PutAgain"
    assert shown(metadata)[0] == 1 + is_accepted


def test_wrong_fragments_are_refused_without_effect():
    metadata, put = cluster(), put_stripes("k", ["x"])
    metadata.do(put)
    before = chunk_rows(metadata), shown(metadata)
    [stored], [other] = put.chunks, put_stripes("k", ["y"]).chunks
    for fragments in (stored.fragments[:5], stored.fragments[:1] * 6, stored.fragments[::-1], other.fragments, ()):
        assert metadata.code(replace(put, chunks=(replace(stored, fragments=fragments),))) == "BadBody"
    stolen = replace(put_stripes("k", ["y"]), chunks=(replace(other, fragments=stored.fragments),))
    assert metadata.code(stolen) == "BadBody"
    assert (chunk_rows(metadata), shown(metadata)) == before


def test_nothing_is_coded_below_level_3():
    metadata = with_bucket(Metadata(2), disks=6)
    for command in (SetScheme("b", CODED), CreateBucket("c", "owner", CODED), put_stripes("k", ["x"])):
        assert metadata.code(command) == "UnknownLevel"
    assert chunk_rows(metadata) == []


def test_a_fragment_that_arrives_after_the_commit_counts():
    metadata = cluster(zones="abcdef")
    metadata.do(put_stripes("k", ["x"], "1 2 3 4 5 -"))
    metadata.do(AddHolders(CODED, (StoredChunk(chunk_id(("x", 5)), 60, acks(6)),)))
    assert shown(metadata) == (1, HOME)


def test_fragments_become_garbage_after_the_last_reference_and_leave_no_row():
    metadata = cluster()
    metadata.do(put_stripes("k", ["x", "x"]))
    metadata.do(CopyObject("b", "k", "b", "copy"))
    assert shown(metadata) == (4, HOME)
    release(metadata, "k")
    assert metadata.do(MarkGarbage(revision(metadata), 1000)).chunks == ()
    release(metadata, "copy")
    assert shown(metadata) == (0, HOME)  # for reads in progress
    metadata.do(MarkGarbage(0, 1))  # raises the revision
    marked = metadata.do(MarkGarbage(revision(metadata), 1000))
    assert shown(metadata) is None
    assert {one.chunk_id for one in marked.chunks} == {chunk_id(("x", index)) for index in range(6)}
    for one in marked.chunks:
        metadata.do(DropHolder(CODED, one.chunk_id, *one.holders, marked.horizon))
    assert chunk_rows(metadata) == []


@pytest.mark.parametrize("marked_fragments", range(1, 7))
def test_a_stripe_that_is_written_again_while_it_is_collected_keeps_its_new_fragments(marked_fragments):
    metadata = cluster()
    metadata.do(put_stripes("k", ["x"]))
    release(metadata, "k")
    metadata.do(MarkGarbage(0, 1))  # raises the revision
    marked = metadata.do(MarkGarbage(revision(metadata), marked_fragments))
    assert metadata.code(put_stripes("k", ["x"], seen=marked.horizon - 1)) == "PutAgain"
    metadata.do(put_stripes("k", ["x"], "2 1 4 3 6 5", seen=marked.horizon))
    for one in marked.chunks:
        metadata.do(DropHolder(CODED, one.chunk_id, *one.holders, marked.horizon))
    assert metadata.do(MarkGarbage(revision(metadata), 1000)).chunks == ()
    gone = {one.chunk_id for one in marked.chunks}
    words = ["12", "21", "34", "43", "56", "65"]
    assert shown(metadata) == (1, " ".join(one[chunk_id(("x", i)) in gone :] for i, one in enumerate(words)))


def test_a_wrong_fragment_of_a_deleted_stripe_does_not_touch_the_stripe_that_is_written_again():
    metadata, put = cluster(), put_stripes("k", ["x"])
    [stored] = put.chunks
    wrong = StoredFragment(b"\xff" * 32, 60, acks(5, 6))
    metadata.do(replace(put, chunks=(replace(stored, fragments=(*stored.fragments[:5], wrong)),)))
    release(metadata, "k")
    metadata.do(MarkGarbage(0, 1))  # raises the revision
    horizon = metadata.do(MarkGarbage(revision(metadata), 5)).horizon
    metadata.do(put_stripes("k", ["x"], seen=horizon))
    metadata.do(DropSurplusReplicas(CODED, (SurplusReplica(wrong.fragment_id, disk_id(5), (disk_id(6),)),)))
    assert [one.chunk_id for one in metadata.do(MarkGarbage(horizon, 1000)).chunks] == [wrong.fragment_id]
    assert shown(metadata) == (1, HOME)


def test_a_stripe_is_found_whose_content_is_the_fragment_of_another():
    metadata = cluster()
    metadata.do(put_stripes("k", ["x", ("x", 0)]))
    found = metadata.ask(FindChunks((chunk_id(("x", 0)),))).chunks
    assert {one.chunk_id for one in found} == {chunk_id("x"), chunk_id(("x", 0))}


def test_a_coding_is_listed_while_its_stripes_may_be_referenced():
    metadata = cluster()
    assert metadata.ask(ListErasureSchemes()).codings == ()
    metadata.do(put_stripes("k", ["x"]))
    metadata.do(put_stripes("other", ["y"]))
    metadata.do(SetScheme("b", Replicated(3)))
    for key in ("k", "other"):
        assert metadata.ask(ListErasureSchemes()).codings == (CODED,)
        release(metadata, key)
    assert metadata.ask(ListErasureSchemes()).codings == ()


@pytest.mark.parametrize("level", [3, 4])
def test_from_level_4_a_class_leaves_the_disks_that_objects_with_a_previous_coding_need(level):
    metadata = cluster(level)
    metadata.do(put_stripes("k", ["x"]))
    metadata.do(SetScheme("b", Replicated(3)))
    add = AddClass("GLACIER", Replicated(3), (disk_id(1), disk_id(3), disk_id(5)))
    if level == 4:
        refusal = metadata.do(add)
        assert refusal.code == "LayoutTooSmall"
        assert "try again when it is rewritten and freed" in refusal.message
        release(metadata, "k")
    assert isinstance(metadata.do(add), Done)


def test_a_doubled_fragment_is_surplus_only_if_the_stripe_stays_durable():
    metadata = cluster()
    metadata.do(put_stripes("k", ["x"], "1 2 3 4 13 24"))

    def drop(index, disk, kept):
        metadata.do(
            DropSurplusReplicas(CODED, (SurplusReplica(chunk_id(("x", index)), disk_id(disk), (disk_id(kept),)),))
        )
        return shown(metadata)[1]

    assert drop(4, 1, 3) == "1 2 3 4 13 24"
    metadata.do(AddHolders(CODED, (StoredChunk(chunk_id(("x", 4)), 60, acks(5)),)))
    assert drop(4, 1, 5) == "1 2 3 4 35 24"


def test_a_copy_shares_only_stripes_that_survive_a_zone():
    metadata = cluster()
    metadata.do(CreateBucket("plain", "owner", Replicated(3)))
    metadata.do(put_stripes("k", ["x"]))
    assert isinstance(metadata.do(CopyObject("b", "k", "plain", "safe")), ObjectDone)
    metadata.do(ConvertChunks(1000))
    assert shown(metadata) == (2, HOME)  # fragments are not passed on as replicas
    metadata.do(ChangeDisk(disk_id(3), zone="a"))
    assert metadata.code(CopyObject("b", "k", "plain", "unsafe")) == "NotDurable"


@pytest.mark.parametrize(("offset", "names"), [(0, range(8)), (1050, range(10, 18)), (-101, (18, 19))])
def test_an_object_comes_with_the_first_stripes_of_the_range(offset, names):
    metadata = cluster()
    metadata.do(put_stripes("k", range(20)))
    found = metadata.ask(GetObject("b", "k", offset=offset))
    assert [stripe.chunk_id for stripe in found.stripes] == [*map(chunk_id, names)]
