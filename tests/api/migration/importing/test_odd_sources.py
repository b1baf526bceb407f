"""Every object is verified, whatever its ETag is; what is wrong is named and not stored."""

import hashlib
import json

import pytest
import trio
from click.testing import CliRunner

from api.cli.main import main
from api.client.s3 import S3Client
from api.migration.importing.listing import list_keys_with_versions
from tests.api.core.kms.keyed_cluster import KEY_ID, SSE, Keyed, under
from tests.api.migration.importing.between_clusters import blocking
from tests.api.migration.importing.odd_import import _environment, md5, run  # noqa: F401 - a fixture
from tests.api.migration.importing.odd_source import Stored, odd_source
from tests.api.served_cluster import served
from tests.api.whole_cluster import running_cluster
from tests.seeded import random_bytes
from trilith._client.settings import ConnectionSettings


@pytest.mark.parametrize("error", ["InvalidPartNumber", "InvalidRange"])
@pytest.mark.exhaustive
@blocking
def test_parts_that_cannot_be_read_by_number_are_read_in_ranges(target: ConnectionSettings, error: str) -> None:
    stored = Stored(b"0123456789", f"{'e' * 32}-2", first_part_bytes=4, part_error=error)

    with odd_source({"x": stored}) as source, S3Client(target) as client:
        assert run(source, target).exit_code == 0
        assert client.call("GET", "/odd/x").body() == stored.body
        assert b"<Upload>" not in client.call("GET", "/odd", query={"uploads": ""}).body()


@blocking
def test_a_bucket_with_a_reserved_name_does_not_stop_the_others(target: ConnectionSettings) -> None:
    with odd_source({"x": Stored(b"x", md5(b"x"))}) as source:
        done = CliRunner().invoke(
            main, ["import", "s3", source.endpoint, "a-s3alias", "odd", "--json", "--endpoint", target.endpoint]
        )
        found = json.loads(done.stdout)
        assert (done.exit_code, found["copied"], list(found["errors"])) == (8, 1, ["a-s3alias"])


@blocking
def test_headers_that_are_not_printable_ascii_keep_their_bytes(target: ConnectionSettings) -> None:
    texts = {
        "content-disposition": 'attachment; filename="Åü%20.txt"',
        "content-type": "text/plain; name=à",
        "x-amz-website-redirect-location": "/ü",
        "x-amz-meta-tab": "a\tb",
    }
    headers = {name: text.encode().decode("latin-1") for name, text in texts.items()}

    with odd_source({"x": Stored(b"x", md5(b"x"), headers)}) as source, S3Client(target) as client:
        done = run(source, target)
        assert done.exit_code == 0, done.output
        found = client.call("HEAD", "/odd/x").headers
        assert {name: found[name] for name in headers} == headers


@pytest.mark.exhaustive
@blocking
def test_each_object_is_verified(target: ConnectionSettings) -> None:
    kms = {"x-amz-server-side-encryption": "aws:kms"}
    large = random_bytes(11 << 20)
    parts = [large[start : start + (5 << 20)] for start in range(0, len(large), 5 << 20)]
    of_parts = md5(b"".join(hashlib.md5(part).digest() for part in parts)) + "-3"
    other = random_bytes(len(large))
    objects = {
        "broken": Stored(b"0123456789", md5(b"0123456789"), broken=1),
        "encrypted": Stored(b"encrypted", "f" * 32, kms),
        "encrypted parts": Stored(large, f"{'e' * 32}-2", kms),
        "parts": Stored(large, of_parts),
        "umlaut": Stored(b"u", md5(b"u"), {"x-amz-meta-name": "ü".encode().decode("latin-1")}),
        "unstable": Stored(b"first", "f" * 32, kms, later=b"other"),
        "unstable parts": Stored(large, f"{'e' * 32}-3", kms, later=other, changes_after=4),
        "wrong": Stored(b"wrong", md5(b"right")),
    }

    with odd_source(objects) as source, S3Client(target) as client:
        done = run(source, target)
        assert "errors" in done.stdout, done.output
        found = json.loads(done.stdout)
        assert set(found["errors"]) == {"odd/unstable", "odd/unstable parts", "odd/wrong"}, found
        assert all("ChecksumMismatch" in reason for reason in found["errors"].values())
        assert (done.exit_code, found["copied"], found["not_copied"]) == (8, 5, ["the sizes of parts (1 object)"])
        assert found["read_twice"] == 2
        stored = {key: versions[0] for key, versions in list_keys_with_versions(client, "odd")}
        assert list(stored) == ["broken", "encrypted", "encrypted parts", "parts", "umlaut"]
        assert stored["parts"].etag == of_parts
        for key in stored:
            assert client.call("GET", f"/odd/{key.replace(' ', '%20')}").body() == objects[key].body
            mode = client.call("HEAD", f"/odd/{key.replace(' ', '%20')}").headers["x-amz-server-side-encryption"]
            assert mode == ("aws:kms" if key.startswith("encrypted") else None)
        name = client.call("GET", "/odd/umlaut").headers["x-amz-meta-name"]
        assert name == "=?UTF-8?B?w7w=?="
        assert json.loads(run(source, target).stdout)["equal"] == 4
    with odd_source({"a": objects["umlaut"], "parts": objects["parts"]}, has_versions=False) as source:
        assert json.loads(run(source, target).stdout)["copied"] == 1
    with odd_source({"d": objects["umlaut"], "c": objects["umlaut"]}) as source:  # out of order
        assert [json.loads(run(source, target).stdout)["copied"] for _ in range(2)] == [2, 0]


@blocking
def test_parts_that_are_damaged_at_the_source_are_not_stored(target: ConnectionSettings) -> None:
    etag, damaged = md5(hashlib.md5(b"right").digest()), (b"wrong",)
    objects = {
        "damaged": Stored(b"wrong", f"{etag}-1", parts=damaged),
        "encrypted": Stored(b"wrong", f"{etag}-1", {"X-Amz-Server-Side-Encryption": "aws:kms"}, parts=damaged),
        "good": Stored(b"right", f"{etag}-1", parts=(b"right",)),
        "other count": Stored(b"wrong", f"{etag}-2", parts=damaged),
        "whole": Stored(b"wrong", md5(b"right")),
    }

    with odd_source(objects) as source, S3Client(target) as client:
        done = run(source, target)
        found = json.loads(done.stdout)
        assert (done.exit_code, found["read_twice"], set(found["errors"])) == (8, 2, {"odd/damaged", "odd/whole"})
        assert found["errors"]["odd/damaged"].startswith("ChecksumMismatch")
        assert [key for key, _ in list_keys_with_versions(client, "odd")] == ["encrypted", "good", "other count"]
        assert b"<Upload>" not in client.call("GET", "/odd", query={"uploads": ""}).body()
        done = run(source, target, "--opaque-etags")
        assert (done.exit_code, json.loads(done.stdout)["read_twice"]) == (0, 2)


async def test_an_encrypted_object_waits_for_its_key_and_parts_are_verified_under_a_default_key(monkeypatch) -> None:
    monkeypatch.setattr("api.core.operations.buckets.CACHE_S", 0)
    etag = md5(hashlib.md5(b"right").digest())
    objects = {
        "damaged": Stored(b"wrong", f"{etag}-1", parts=(b"wrong",)),
        "good": Stored(b"right", f"{etag}-1", parts=(b"right",)),
        "named": Stored(b"named", "f" * 32, under("arn:aws:kms:pay", team="blue")),
        "s3": Stored(b"s3", md5(b"s3"), {SSE: "AES256"}),
        "whole": Stored(b"whole", md5(b"whole")),
    }
    async with running_cluster() as cluster, served(cluster) as target:
        keyed = Keyed(cluster)
        await cluster.put("/buckets/odd")
        await cluster.put("/buckets/odd/encryption", b'{"mode": "SSE-KMS"}')
        with odd_source(objects) as source:
            found = json.loads((await trio.to_thread.run_sync(run, source, target)).stdout)
            assert (set(found["errors"]), found["read_twice"]) == ({"odd/damaged", "odd/named"}, 0)
            assert "`trilith kms add pay`" in found["errors"]["odd/named"]
            arn = (await keyed.add("pay"))["arn"]
            found = json.loads((await trio.to_thread.run_sync(run, source, target)).stdout)
            assert (set(found["errors"]), found["copied"], found["altered"]) == ({"odd/damaged"}, 1, 2)
        for key in ("good", "named", "s3", "whole"):
            answer = await keyed.root("GET", f"/odd/{key}")
            assert (answer.body, answer.headers[SSE]) == (objects[key].body, "AES256" if key == "s3" else "aws:kms")
            assert (answer.headers.get(KEY_ID) == arn) == (key == "named")
