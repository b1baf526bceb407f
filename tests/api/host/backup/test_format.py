"""The parsers and streams of a full backup, and the sample that every later release must read."""

import tarfile
from itertools import accumulate
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.host.backup import blobs
from api.host.backup.catalog import ChunkCatalog
from api.host.backup.opening import canonical_destination, open_destination
from api.host.backup.passwords import BackupSecrets
from chunkd.protocol.chunk_format import compute_id_and_hashes
from cluster import sorted_records
from cluster.errors import Corrupt, Refused
from cluster.sealing import key_id
from tests.api.cli.served import invoke
from tests.api.host.backup.site import body_of

KEY = bytes(32)
KEYS = {key_id(KEY): KEY}


def decode(data, subject="a", keys=KEYS, may_be_plain=True):
    return blobs.decode(memoryview(data), subject, keys, may_be_plain=may_be_plain)


@given(st.binary(max_size=40), st.sampled_from([None, KEY]), st.integers(1, 255))
def test_each_changed_cut_or_misplaced_blob_is_reported_as_damage(content, key, change):
    blob = b"".join(blobs.encode(content, "a", key))
    assert decode(blob) == content
    changed = [blob[:at] + bytes([blob[at] ^ change]) + blob[at + 1 :] for at in range(len(blob))]
    for wrong in (*changed, *(blob[:at] for at in range(len(blob))), blob + b"\0", content):
        with pytest.raises(Corrupt):
            decode(wrong)
    with pytest.raises(Corrupt):
        decode(blob, "b")


def test_a_missing_key_a_plain_blob_in_a_bucket_and_a_later_format_are_refused(monkeypatch):
    with pytest.raises(Refused, match=key_id(KEY).hex()):
        decode(b"".join(blobs.encode(b"x", "a", KEY)), keys={})
    with pytest.raises(Refused, match="not encrypted"):
        decode(b"".join(blobs.encode(b"x", "a", None)), may_be_plain=False)
    with monkeypatch.context() as patch:
        patch.setattr(blobs, "FORMAT", 2)
        later = b"".join(blobs.encode(b"x", "a", None))
    with pytest.raises(Refused, match="format 2"):
        decode(later)


@given(st.lists(st.integers(0, 700).map(lambda number: number.to_bytes(2)), min_size=20, max_size=200))
def test_records_are_sorted_and_found_as_in_memory(tmp_path_factory, records):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorted_records, "RECORDS_IN_MEMORY", 3)
        patch.setattr(sorted_records, "_MERGE_RUNS_MAX", 4)
        found = sorted_records.SortedRecords(tmp_path_factory.getbasetemp(), records)
        assert [*found] == [*found] == sorted({*records})
    lookup = sorted_records.SortedLookup(found)
    for first in (0, 2, 3):
        assert lookup.take_records_with_prefix(bytes([first])) == sorted({one for one in records if one[0] == first})


@given(st.lists(st.binary(min_size=1, max_size=50), min_size=1, max_size=5, unique=True), st.binary(), st.data())
def test_a_cut_pack_without_its_index_yields_exactly_its_whole_chunks(tmp_path_factory, chunks, noise, data):
    folder = tmp_path_factory.mktemp("cut")
    with open_destination(str(folder), folder) as destination:
        ChunkCatalog(destination).write_pack((compute_id_and_hashes(one)[0], one) for one in chunks)
        destination.write("index/noise", noise)
        [pack] = folder.glob("*/packs/*/*")
        size = data.draw(st.integers(0, pack.stat().st_size))
        pack.write_bytes(pack.read_bytes()[:size])
        catalog = ChunkCatalog(destination)
        selection = catalog.select_chunks(sorted(compute_id_and_hashes(one)[0] for one in chunks))
        read = [content.data for entries in selection.entries_by_pack() for content in catalog.read_chunks(entries)]
    assert read == chunks[: sum(end <= size for end in accumulate(len(one) + blobs.OVERHEAD_BYTES for one in chunks))]


@pytest.mark.parametrize(
    "text", ["", "a\nb", "s3://bucket/x", "https://host", "https://u:secret@host/b", "target:", "target:a/../b"]
)
def test_a_text_that_is_no_destination_is_refused_without_quoting_it(text):
    with pytest.raises(Refused) as caught:
        canonical_destination(text)
    assert caught.value.code == "BadDestination"
    assert "secret" not in caught.value.message


@pytest.mark.parametrize(
    ("name", "chunks"), [("plain", {body_of("a"), body_of("coded") * 105}), ("encrypted", {body_of("a")})]
)
def test_the_stored_sample_of_format_1_is_read_with_its_latest_key(tmp_path, name, chunks):
    with tarfile.open(Path(__file__).parents[3] / "stored" / "full-backup-1.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    key = tmp_path / "cluster.key"
    assert "every byte" in invoke("backup", "verify", tmp_path / name, "--read", "--cluster-key-file", key).stdout
    with open_destination(str(tmp_path / name), tmp_path, secrets=BackupSecrets(key)) as destination:
        catalog, run = ChunkCatalog(destination), destination.choose_backup_run(None)
        packs = catalog.select_chunks(destination.chunk_ids(run)).entries_by_pack()
        assert {one.data for entries in packs for one in catalog.read_chunks(entries)} == chunks
        assert (catalog.indexed, len(destination.cluster_keys_for_run(run).previous)) == (len(chunks), 1)


@pytest.mark.parametrize("key", [None, KEY])
def test_a_chunk_is_encoded_and_decoded_without_a_copy(key):
    content = bytearray(plain := body_of("chunk") * 100)
    pieces = blobs.encode(content, "a", key)
    assert (memoryview(pieces[1]).obj is content, content == plain) == (True, key is None)
    decoded = decode(blob := bytearray(b"".join(pieces)))
    assert (decoded.obj is blob, decoded == plain) == (True, True)
