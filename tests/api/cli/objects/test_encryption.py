"""`put`, `get`, `cat`, `cp`, `stat` and `sync` with encrypted objects, whose ETags may be no MD5."""

import json
from random import Random

import pytest

from cluster.errors import Unavailable
from cluster.limits import MIB
from tests.api.cli.served import commands
from tests.api.core.encryption.modes import CUSTOMER_KEY, OTHER_KEY, b64
from trilith._client import multipart, parts


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "in").mkdir()
    for name, data in (
        ("in/a", b"content" * 1000),
        ("raw", CUSTOMER_KEY),
        ("hex", CUSTOMER_KEY.hex().encode() + b"\n"),
    ):
        (tmp_path / name).write_bytes(data)
    (tmp_path / "other").write_text(b64(OTHER_KEY))


async def test_each_mode_is_stored_shown_copied_and_fetched():
    async with commands() as (trilith, _):
        for options, shown in ((["--encrypt"], "SSE-S3"), (["--key", "default"], "SSE-KMS with the key default")):
            assert "stored" in (await trilith("put", "-r", "in", "default", *options)).stdout
            assert (
                "skipped, because already stored: 1" in (await trilith("put", "-r", "in", "default", *options)).stderr
            )
            assert shown in (await trilith("stat", "default/a")).stdout
            assert (await trilith("cat", "default/a")).stdout == "content" * 1000
        await trilith("put", "-r", "in", "default", "--customer-key", "raw")
        assert (
            "skipped, because already stored"
            in (await trilith("put", "-r", "in", "default", "--customer-key", "hex")).stderr
        )
        assert "SSE-C" in (await trilith("stat", "default/a")).stdout
        await trilith("cp", "default/a", "default/b", "--source-customer-key", "hex", "--customer-key", "other")
        assert (await trilith("get", "default/b", "-", "--customer-key", "other")).stdout == "content" * 1000
        assert "different key" in (await trilith("cat", "default/b", "--customer-key", "raw", code=4)).stderr
        assert "32 bytes" in (await trilith("cat", "default/b", "--customer-key", "in/a", code=2)).stderr


async def test_sync_compares_sealed_checksums(tmp_path):
    async with commands() as (trilith, cluster):
        await cluster.put("/buckets/default/encryption", b'{"mode": "SSE-KMS"}')
        for content, unchanged in ((b"one", 0), (b"one", 1), (b"two", 0)):
            (tmp_path / "in" / "a").write_bytes(content)
            done = await trilith("sync", "./in", "s3://default", "--checksum", "--json")
            assert json.loads(done.stdout)["unchanged"] == unchanged


async def test_an_upload_in_parts_resumes_and_stores_no_key(tmp_path, monkeypatch):
    data, send = Random(1).randbytes(5 * MIB + 1), parts.PartUploader._upload_part
    (tmp_path / "large").write_bytes(data)
    line = ("put", "large", "default/large", "--part-size", "5M", "--jobs", "1", "--customer-key", "raw", "--json")

    def only_the_first(sender, client, piece):
        if piece.number > 1:
            raise Unavailable("Interrupted", "the test interrupts the upload")
        return send(sender, client, piece)

    monkeypatch.setattr(multipart, "LARGE_BYTES", MIB)
    async with commands() as (trilith, _):
        with monkeypatch.context() as interrupted:
            interrupted.setattr(parts.PartUploader, "_upload_part", only_the_first)
            await trilith(*line, code=5)
        states = [file.read_text() for file in (tmp_path / "state").rglob("*") if file.is_file()]
        assert [b64(CUSTOMER_KEY) in state for state in states] == [False]
        assert json.loads((await trilith(*line)).stdout)["stored"][0]["resumed_parts"] == 1
        await trilith("get", "default/large", "fetched", "--customer-key", "raw")
        assert (tmp_path / "fetched").read_bytes() == data
