"""An ended version is stored like the others: converted, rewritten and rewrapped, and it keeps its class and key."""

from msgspec.structs import replace

from metaraft.protocol.bucket_snapshots import Point
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot, RemoveSnapshot
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.commands.chunks import ConvertChunks
from metaraft.protocol.commands.classes import AddClass, RemoveClass
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.commands.named_keys import RemoveNamedKey
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.commands.rewrites import Rewrite
from metaraft.protocol.model import Inline, Replicated
from metaraft.protocol.queries.chunks import ListReferences
from metaraft.protocol.queries.rewrites import EstimateRewrite, GetQueuedVersion, ListRewrites
from metaraft.protocol.results import Failed
from metaraft.rows.schema import Kind, scheme_bytes
from tests.metaraft.metadata import acks, disk_id, put, put_chunks, with_bucket
from tests.metaraft.state import key_commands as keys
from tests.metaraft.state import rewrite_commands as rewriting
from tests.metaraft.state.bucket_snapshots.reading import settle, state_at, stored
from tests.metaraft.state.cold_disks import disk
from tests.metaraft.versions import assembled, chunk_rows


def end(meta, *names):
    meta.do(AddSnapshot("b", "one"))
    for name in names:
        meta.do(DeleteObject("b", name))


def shown(meta):
    return list(state_at(meta, Point(label="one")).values())


def test_ended_versions_get_a_new_number_of_copies_also_if_they_end_during_the_conversion():
    meta = with_bucket(disks=3)
    assembled(meta, "a", {1: "a"})
    for key in "bcd":
        meta.do(put_chunks(key, key, acks(1, 2, 3)))
    end(meta, "a")
    meta.do(SetScheme("b", Replicated(2)))
    meta.do(ConvertChunks(4))
    meta.do(DeleteObject("b", "d"))
    settle(meta)
    assert [scheme for (scheme, _), one in chunk_rows(meta).items() if one.count] == [scheme_bytes(Replicated(2))] * 4


def test_an_ended_version_stays_queued_and_is_coded():
    meta, refs = with_bucket(disks=6), [rewriting.ref("a")]
    rewriting.put_large(meta, "k", refs)
    rewriting.change(meta, SetScheme("b", rewriting.CODED))
    stage, swap = rewriting.stage(meta, refs), rewriting.swap(meta)
    end(meta, "k")
    assert meta.ask(GetQueuedVersion("b", "k", swap.revision)).version.ended
    rewriting.done(meta, stage, swap)
    assert shown(meta)[0].body.parts[0].scheme == rewriting.CODED


def test_ended_versions_are_encrypted_with_their_bucket_and_leave_the_queue_when_they_are_freed():
    meta = with_bucket()
    revision, _, _ = (meta.do(put(key)).revision for key in "xyz")
    end(meta, "x", "y")
    cursor, surveyed = b"", 0
    while cursor is not None:
        page = meta.ask(EstimateRewrite("b", Replicated(3), encrypt=True, cursor=cursor), rows_max=1)
        cursor, surveyed = page.cursor, surveyed + page.rewritten
    rewriting.encrypt(meta)
    assert (surveyed, rewriting.queued(meta)) == (3, ["x", "y", "z"])
    rewriting.done(meta, Rewrite("b", "x", revision, rewriting.FIRST, rewriting.ENCRYPTION, Inline(b"????", b"seal")))
    assert [one.body.data for _, one in stored(meta, Kind.PAST)] == [b"????", b"data"]
    meta.do(RemoveSnapshot("b", "one"))
    settle(meta)
    assert meta.ask(ListRewrites()).buckets["b"].left == 1
    assert meta.ask(GetQueuedVersion("b", "x", revision)).code == "NotQueued"


def test_an_ended_version_is_rewrapped_and_keeps_its_named_key_in_use():
    meta = keys.with_key()
    meta.do(keys.put_under("x", keys.wrapped()))
    end(meta, "x")
    meta.do(keys.rotate(2))
    assert keys.rewrap_all(meta, 2) == 1
    assert shown(meta)[0].encryption.key == keys.wrapped(2)
    assert meta.code(RemoveNamedKey("k")) == "NamedKeyInUse"
    meta.do(RemoveSnapshot("b", "one"))
    settle(meta)
    assert not isinstance(meta.do(RemoveNamedKey("k")), Failed)


def test_an_ended_version_keeps_its_class_in_use():
    meta = with_bucket(disks=3)
    for number in range(10, 16):
        meta.do(RegisterDisk(disk(number)))
    meta.do(AddClass("STANDARD_IA", Replicated(2), tuple(map(disk_id, range(10, 16)))))
    meta.do(replace(put("k"), storage_class="STANDARD_IA"))
    end(meta, "k")
    settle(meta)
    assert meta.code(RemoveClass("STANDARD_IA")) == "ClassInUse"
    meta.do(RemoveSnapshot("b", "one"))
    settle(meta)
    assert not isinstance(meta.do(RemoveClass("STANDARD_IA")), Failed)


def test_the_references_of_ended_versions_are_listed():
    meta = with_bucket(disks=3)
    for key in "abc":
        meta.do(put_chunks(key, key, acks(1, 2, 3)))
    end(meta, "a", "b")
    cursor, listed = b"", []
    while cursor is not None:
        page = meta.ask(ListReferences(cursor, limit=1))
        cursor, listed = page.cursor, listed + [(one.key, one.ended) for one in page.references]
    assert listed == [("c", False), ("a", True), ("b", True)]
