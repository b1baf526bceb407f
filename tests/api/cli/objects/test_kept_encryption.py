"""No command weakens the encryption of an object, or overlooks a difference in it, unless it is asked to."""

import json
from contextlib import asynccontextmanager

import pytest

from api.client.encryption import kms_or_sse_s3_headers
from tests.api.cli.jobs.running import with_steward
from tests.api.served_cluster import served
from tests.driver import Site, wait

PAYROLL, S3 = {"mode": "SSE-KMS", "key": "payroll"}, {"mode": "SSE-S3"}

pytestmark = pytest.mark.slow


@asynccontextmanager
async def keyed(monkeypatch):
    """The bucket `default` has the key `payroll`, and `photos` is plain."""
    async with with_steward(monkeypatch) as (trilith, site):
        added = await site.cluster.call("POST", "/kms", b'{"name": "payroll"}', app=site.cluster.apps.operator)
        assert added.status < 300, added.body
        await trilith("bucket", "set", "default", "--encrypt", "--key", "payroll")

        async def encryption(name):
            return json.loads((await trilith("stat", name, "--json")).stdout).get("encryption")

        yield trilith, site, encryption


async def test_encrypt_without_a_key_keeps_the_key_of_the_bucket(monkeypatch):
    async with keyed(monkeypatch) as (trilith, _, encryption):
        assert "SSE-KMS, key payroll" in (await trilith("bucket", "set", "default", "--encrypt", "--existing")).stdout
        await trilith("put", __file__, "default/a", "--encrypt")
        assert await encryption("default/a") == PAYROLL


@pytest.mark.parametrize("command", ["cp", "mv"])
async def test_a_copy_or_a_move_gets_the_stronger_encryption(command, monkeypatch):
    async with keyed(monkeypatch) as (trilith, site, encryption):
        await site.cluster.put("/objects/a", b"1")
        assert "stay encrypted under the key payroll" in (await trilith(command, "default/a", "photos/a")).stderr
        assert await encryption("photos/a") == PAYROLL
        await trilith("cp", "photos/a", "photos/plain", "--no-encrypt")
        assert await encryption("photos/plain") is None
        await trilith("cp", "photos/plain", "photos/b", "--encrypt")
        await trilith(command, "photos/b", "photos/folder/c")
        assert await encryption("photos/folder/c") == S3
        assert "NeedsCopy" in (await trilith("mv", "-r", "photos/folder", "default/folder", code=1)).stderr
        await trilith(command, "photos/folder/c", "default/c")
        assert await encryption("default/c") == PAYROLL


async def test_a_changed_file_keeps_the_key_of_its_object(monkeypatch, tmp_path):
    async with keyed(monkeypatch) as (trilith, _, encryption):
        for command in (("put", "-r", "--key", "payroll"), ("sync",), ("put", "-r")):
            (tmp_path / "a").write_text(str(command))
            assert "stored" in (await trilith(*command, str(tmp_path), "s3://photos")).stdout
            assert await encryption("photos/a") == PAYROLL
        for command, source in (("put", __file__), ("cp", __file__), ("put", "-")):
            assert "stay encrypted under the key payroll" in (await trilith(command, source, "s3://photos/a")).stderr
            assert await encryption("photos/a") == PAYROLL
        await trilith("cp", __file__, "s3://photos/a", "--no-encrypt")
        assert await encryption("photos/a") is None


async def test_a_writer_who_may_not_read_the_setting_of_the_bucket_weakens_nothing(monkeypatch):
    async with keyed(monkeypatch) as (trilith, site, encryption), served(site.cluster, operator=True) as operator:
        permissions = ("--bucket", "default", "--bucket", "photos/ann/", "--permissions", "read,write,delete")
        added = await trilith("user", "add", "ann", *permissions, "--json", "--endpoint", operator.endpoint)
        made = json.loads(added.stdout)
        ann = {"AWS_ACCESS_KEY_ID": made["access_key"], "AWS_SECRET_ACCESS_KEY": made["secret_key"]}
        await trilith("kms", "set", "payroll", "--for", "ann", "--endpoint", operator.endpoint)
        await site.cluster.put("/objects/a", b"1", **kms_or_sse_s3_headers(None))
        await trilith("cp", "default/a", "photos/ann/copied", **ann)
        await trilith("put", __file__, "photos/ann/copied", **ann)
        await trilith("mv", "default/a", "photos/ann/moved", **ann)
        assert await encryption("photos/ann/copied") == await encryption("photos/ann/moved") == S3
        await trilith("cp", "photos/ann/moved", "default/back", **ann)
        await trilith("put", __file__, "default/new", "--encrypt", **ann)
        assert await encryption("default/back") == await encryption("default/new") == PAYROLL
        await trilith("cp", "photos/ann/moved", "photos/others", code=4, **ann)
        for bucket in ("default", "photos"):
            assert json.loads((await site.cluster.call("GET", f"/buckets/{bucket}/uploads")).body)["uploads"] == []


async def test_a_customer_key_is_dropped_only_on_request(monkeypatch, tmp_path):
    async with keyed(monkeypatch) as (trilith, _, encryption):
        (key := tmp_path / "key").write_bytes(bytes(32))
        await trilith("put", __file__, "photos/a", "--customer-key", str(key))
        copy = ("cp", "photos/a", "photos/b", "--source-customer-key", str(key))
        for words in (copy, ("put", __file__, "photos/a")):
            assert "--no-encrypt" in (await trilith(*words, code=1)).stderr
        await trilith("stat", "photos/b", code=3)
        assert await encryption("photos/a") == {"mode": "SSE-C"}
        for option, expected in (("--encrypt", S3), ("--no-encrypt", None)):
            await trilith(*copy, option)
            assert await encryption("photos/b") == expected


async def test_a_restore_undoes_a_decryption_and_warns_of_a_weaker_key(monkeypatch):
    async with keyed(monkeypatch) as (trilith, site, encryption):
        for key in ("decrypted", "stronger"):
            await site.cluster.put(f"/buckets/photos/objects/{key}", b"good", **kms_or_sse_s3_headers(None))
        await site.put("encrypted")
        await site.snapshot()
        for key, option in (("decrypted", "--no-encrypt"), ("stronger", "--key=payroll"), ("encrypted", "--encrypt")):
            await trilith("cp", f"photos/{key}", f"photos/{key}", option)
        for option in ("--plan", "--yes"):
            done = await trilith("bucket", "restore", "photos", "--to", "good", option)
            assert "2 replaced (8 B), 1 unchanged" in done.stdout
            assert "1 object keeps weaker encryption" in done.stderr
        assert await encryption("photos/decrypted") == await encryption("photos/encrypted") == S3


@pytest.mark.simulated
def test_a_plain_object_that_is_restored_into_an_encrypted_bucket_is_encrypted_and_no_other():
    (site := Site()).start()
    bodies = {"small": site.put("small", 100), "large": site.put("large"), "untouched": site.put("untouched")}
    site.run("bucket", "snapshot", "files", "good")
    site.run("bucket", "set", "files", "--encrypt")
    site.put("large")
    site.http.s3("DELETE", "/files/small")
    assert "warning" not in site.run("bucket", "restore", "files", "--to", "good", "--yes")
    site.run("mv", "files/small", "files/moved")
    bodies["moved"] = bodies.pop("small")

    def encrypted():
        return {
            key for key in bodies if "x-amz-server-side-encryption" in site.http.s3("HEAD", f"/files/{key}").headers
        }

    wait(lambda: encrypted() == {"moved", "large"})
    assert {key: site.http.s3("GET", f"/files/{key}").body for key in bodies} == bodies
    site.run("check")
