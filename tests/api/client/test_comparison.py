"""Files are compared with objects by size and checksum, and objects are found without reading a large listing."""

import hashlib
import json
from pathlib import Path

import pytest

from api.client import comparison
from cluster.errors import Refused
from tests.api.client.http_script import answering, error
from tests.api.client.scripted_client import client_for
from trilith._client.batches import run_alone
from trilith._client.names import Name
from trilith._protocol.schema import ObjectEntry

WHEN = "2026-01-02T03:04:05.678Z"
CRC = "ae8b14860a799888"  # of 123456789, the check value of CRC-64/NVME
FACTS = {"key": "a", "size": 9, "etag": "e-1", "created": WHEN}


def test_the_bytes_of_a_file_are_compared_with_the_checksum_of_the_object(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_bytes(b"123456789")
    sha256 = hashlib.sha256(b"123456789").hexdigest()
    for size, digest, crc, equal in (
        (9, sha256, None, True),
        (9, "00" * 32, None, False),
        (8, sha256, None, False),
        (9, None, CRC, True),
        (9, None, "00" * 8, False),
        (9, None, None, False),
    ):
        steps = [answering(200, json.dumps(FACTS | {"crc64nvme": crc}).encode())] if digest is None else []
        with client_for(*steps) as (_, client):
            entry = ObjectEntry(key="a", size=size, etag="e-1", created=WHEN, sha256=digest)
            assert run_alone(comparison.has_same_content(client, "box", entry, file)) is equal
    with client_for(answering(200, json.dumps(FACTS | {"crc64nvme": CRC}).encode())) as (_, client):
        assert not run_alone(
            comparison.has_same_content(
                client, "box", ObjectEntry(key="a", size=9, etag="replaced-1", created=WHEN), file
            )
        )


def test_one_page_answers_for_a_small_prefix_and_requests_for_a_large_one() -> None:
    def page(cursor: str | None) -> bytes:
        return json.dumps({"objects": [FACTS], "prefixes": [], "cursor": cursor}).encode()

    with client_for(answering(200, page(None))) as (script, client):
        find = comparison.make_object_lookup(client, Name("box", "in"))
        first, second = (run_alone(find(client, Name("box", key))) for key in "ab")
        assert (first.size, second) == (9, None)
    assert "prefix=in%2F" in script.seen[0].target
    found, missing = answering(200, json.dumps(FACTS).encode()), answering(404, error("NoSuchKey"))
    with client_for(answering(200, page("more")), found, missing) as (_, client):
        find = comparison.make_object_lookup(client, Name("box", ""))
        first, second = (run_alone(find(client, Name("box", key))) for key in "ab")
        assert (first.size, second) == (9, None)


def test_who_may_not_list_stores_all_files() -> None:
    with client_for(answering(403, error("AccessDenied"))) as (_, client):
        assert run_alone(comparison.make_object_lookup(client, Name("box", ""))(client, Name("box", "a"))) is None
    missing = answering(404, error("NoSuchBucket"))
    with client_for(missing) as (_, client), pytest.raises(Refused, match="told so"):
        comparison.make_object_lookup(client, Name("box", ""))
