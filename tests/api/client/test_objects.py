"""Fetched files replace old ones only when complete and verified; stored objects are compared with the sent bytes."""

import hashlib
import os
import stat
import threading
from base64 import b64encode
from pathlib import Path

import pytest
from awscrt.checksums import crc64nvme

from api.client.progress import ProgressMeter
from cluster.errors import Corrupt, Refused, Unavailable
from tests.api.client.http_script import answering, error
from tests.api.client.scripted_client import client_for
from trilith._client import listings, objects
from trilith._client.http import HttpClient
from trilith._client.names import Name
from trilith._client.settings import ConnectionSettings

X = Name("box", "x")
DIGEST = f"Repr-Digest: sha-256=:{b64encode(hashlib.sha256(b'hello').digest()).decode()}:\r\n"
COMPLETE = answering(200, b"hello", headers=DIGEST)
INCOMPLETE = answering(200, b"hel", length=5)


def names_in(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir())


def test_a_fetched_file_has_the_objects_bytes_and_the_default_mode(tmp_path: Path) -> None:
    file = tmp_path / "new" / ("😀" * 60)
    with client_for(COMPLETE) as (_, client):
        assert objects.get_file(client, X, file, ProgressMeter(None)) == 5
    assert file.read_bytes() == b"hello"
    assert names_in(file.parent) == [file.name]
    mask = os.umask(0)
    os.umask(mask)
    assert stat.S_IMODE(file.stat().st_mode) == 0o666 & ~mask


def test_a_replaced_file_keeps_its_mode(tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_bytes(b"old")
    file.chmod(0o600)
    with client_for(COMPLETE) as (_, client):
        objects.get_file(client, X, file, ProgressMeter(None))
    assert (file.read_bytes(), stat.S_IMODE(file.stat().st_mode)) == (b"hello", 0o600)


def test_an_interrupted_download_starts_from_scratch(tmp_path: Path) -> None:
    with client_for(INCOMPLETE, COMPLETE) as (_, client):
        objects.get_file(client, X, tmp_path / "x", ProgressMeter(None))
    assert (tmp_path / "x").read_bytes() == b"hello"


def test_a_failed_download_leaves_only_the_old_file(tmp_path: Path) -> None:
    (tmp_path / "x").write_bytes(b"old")
    wrong = answering(200, b"jello", headers=DIGEST)
    for steps, kind in (
        ((INCOMPLETE,) * 4, Unavailable),
        ((wrong,), Corrupt),
        ((answering(404, error("NoSuchKey")),), Refused),
    ):
        with client_for(*steps) as (_, client), pytest.raises(kind):
            objects.get_file(client, X, tmp_path / "x", ProgressMeter(None))
        assert (tmp_path / "x").read_bytes() == b"old"
        assert names_in(tmp_path) == ["x"]


def test_an_object_in_parts_is_verified_by_its_crc(tmp_path: Path) -> None:
    crc = f"{crc64nvme(b'hello'):016x}"
    for sent, body, valid in ((crc, b"hello", True), (crc, b"jello", False), ("0" * 16, b"hello", False)):
        step = answering(200, body, headers=f"X-Crc64nvme: {sent}\r\n")
        with client_for(step) as (_, client):
            if valid:
                assert objects.get_file(client, X, tmp_path / "x", ProgressMeter(None)) == 5
            else:
                with pytest.raises(Corrupt, match="checksum"):
                    objects.get_file(client, X, tmp_path / "x", ProgressMeter(None))
    assert (tmp_path / "x").read_bytes() == b"hello"


def test_symbolic_links_are_followed_and_folders_refused(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to("file")
    with client_for(COMPLETE) as (_, client):
        objects.get_file(client, X, tmp_path / "link", ProgressMeter(None))
        with pytest.raises(Refused, match="is a folder"):
            objects.get_file(client, X, tmp_path, ProgressMeter(None))
    assert (tmp_path / "link").is_symlink()
    assert (tmp_path / "file").read_bytes() == b"hello"


def test_a_pipe_is_written_to_and_not_replaced(tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    received: list[bytes] = []
    reader = threading.Thread(target=lambda: received.append(pipe.read_bytes()))
    reader.start()
    with client_for(COMPLETE) as (_, client):
        objects.get_file(client, X, pipe, ProgressMeter(None))
    reader.join()
    assert received == [b"hello"]
    assert pipe.is_fifo()


def stored_as(data: bytes) -> bytes:
    return f'{{"bucket":"box","key":"x","size":{len(data)},"sha256":"{hashlib.sha256(data).hexdigest()}"}}'.encode()


def test_a_stored_object_is_compared_with_the_sent_bytes(tmp_path: Path) -> None:
    (tmp_path / "x.txt").write_bytes(b"hello")
    right = answering(201, stored_as(b"hello"))
    with client_for(answering(503, error("SlowDown")), right) as (script, client):
        made = objects.put_file(client, tmp_path / "x.txt", X, ProgressMeter(None), {})
    assert made["size"] == 5
    assert [seen.body for seen in script.seen] == [b"hello"] * 2
    assert script.seen[0].header("Content-Type") == "text/plain"
    with (
        client_for(answering(201, stored_as(b"jello"))) as (_, client),
        pytest.raises(Corrupt, match="delete the object"),
    ):
        objects.put_file(client, tmp_path / "x.txt", X, ProgressMeter(None), {})


@pytest.mark.parametrize(
    ("name", "content_type"),
    [("a.json", "application/json"), ("a.tar.gz", "application/octet-stream"), ("a", "application/octet-stream")],
)
def test_the_content_type_is_guessed_only_for_files_without_an_encoding(
    tmp_path: Path, name: str, content_type: str
) -> None:
    (tmp_path / name).write_bytes(b"")
    with client_for(answering(201, stored_as(b""))) as (script, client):
        objects.put_file(client, tmp_path / name, X, ProgressMeter(None), {})
    assert script.seen[0].header("Content-Type") == content_type


def test_a_missing_file_and_a_folder_have_different_errors(tmp_path: Path) -> None:
    with HttpClient(ConnectionSettings("http://127.0.0.1:1", "AK", "SK")) as client:
        for path, code in ((tmp_path / "none", "NoSuchFile"), (tmp_path, "NotAFile")):
            with pytest.raises(Refused) as raised:
                objects.put_file(client, path, X, ProgressMeter(None), {})
            assert raised.value.code == code


def test_all_pages_of_a_listing_are_read() -> None:
    entry = '{"key":"%s","size":1,"etag":"e","created":"t"}'
    first = f'{{"objects":[{entry % "a"}],"prefixes":[],"cursor":"c+/="}}'.encode()
    last = f'{{"objects":[{entry % "b"}],"prefixes":[],"cursor":null}}'.encode()
    with client_for(answering(200, first), answering(200, last)) as (script, client):
        assert [found.key for found in listings.list_objects(client, Name("box", "p &/"))] == ["a", "b"]
    assert script.seen[0].target == "/buckets/box/objects?limit=1000&prefix=p%20%26%2F"
    assert script.seen[1].target.endswith("&cursor=c%2B%2F%3D")
