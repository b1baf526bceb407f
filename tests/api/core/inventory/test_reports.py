"""A report shows one state of its bucket in S3's format, whichever steward makes it, and needs its user's
permissions."""

import base64
import hashlib
import json
import re
import time
from datetime import datetime

import pytest
import trio

from api.core.access.sessions import Session, check_session_not_expired, seal_session
from api.core.operations.inventory.configuration import FIELDS
from api.core.operations.objects import Objects
from api.steward import report_steps
from chaos.bench.listings import write_objects
from cluster.errors import OutcomeUnknown
from metaraft.check.features import find_inventory_errors
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.rows.schema import Kind
from metaraft.state import inventory as state
from tests.api.core.inventory.site import ONE, configuration, inventory_site
from tests.api.operator.administrators import policy, root_of, statement
from tests.api.protocols.s3.example_requests import INVENTORY, LOCK
from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import ACCESS, SECRET, refused
from tests.polling import TIMEOUT_S
from tests.seeded import random_bytes

EVERYTHING = statement("Allow", "s3:*")


@pytest.fixture(autouse=True)
def _short_files(monkeypatch):
    monkeypatch.setattr(report_steps, "PAGE_OBJECTS", 2)
    monkeypatch.setattr(report_steps, "FILE_BYTES", 1)


async def test_a_report_has_the_state_of_its_start_although_the_bucket_changes():
    async with inventory_site() as site:
        await site.put(*"abcd", "e%20%22%2B%0A%C3%BC/x")
        await site.add(OptionalFields=["ETag", "Size"], Schedule={"Frequency": "Weekly"}, target={"Prefix": "in/"})
        await site.done("POST", f"{ONE}/reports")
        refused(await site.send("POST", f"{ONE}/reports"), 409, "ReportRunning")
        await site.put("a", "new", data=b"changed")
        assert await site.turn()
        await site.delete("c")
        await site.put("d", data=b"changed")
        done = await site.finish()
        etag = hashlib.md5(b"good").hexdigest()
        expected = [["photos", key, "4", etag] for key in (*"abcd", "e%20%22%2B%0A%C3%BC/x")]
        assert [[*line.values()] for line in await site.lines(done)] == expected
        assert re.fullmatch(r"reports/in/photos/one/\d{4}-\d\d-\d\dT\d\d-\d\dZ/manifest.json", done["last"]["manifest"])
        assert f"{datetime.fromisoformat(done['next']):%a %H:%M}" == "Sun 00:00"
        stored = await site.contents("/buckets/reports")
        [symlink] = [content for key, content in stored.items() if "/hive/dt=" in key]
        assert sorted(symlink.decode().split()) == [f"s3://reports/{key}" for key in stored if key.endswith(".csv.gz")]
        assert done["last"]["files"] == 3


async def test_a_report_of_versions_has_all_fields_and_is_encrypted():
    async with inventory_site() as site:
        s3 = Client(site.cluster, ACCESS, SECRET)
        await site.put("in/a", "out")
        await site.done("PUT", "/versioning", {"versioning": "enabled"})
        assert (await s3("PUT", "/photos?object-lock", LOCK.format("").encode())).status == 200
        headers = {
            "content-md5": base64.b64encode(hashlib.md5(b"1").digest()).decode(),
            "x-amz-server-side-encryption": "AES256",
            "x-amz-object-lock-mode": "GOVERNANCE",
            "x-amz-object-lock-retain-until-date": "2100-01-01T00:00:00Z",
            "x-amz-object-lock-legal-hold": "ON",
        }
        version = (await s3("PUT", "/photos/in/a", b"1", headers)).headers["x-amz-version-id"]
        await site.delete("in/a")
        target = {"Encryption": {"SSES3": {}}}
        await site.add(IncludedObjectVersions="All", Filter={"Prefix": "in/"}, OptionalFields=[*FIELDS], target=target)
        assert await site.turn()
        await site.done("DELETE", f"/hold?key=in/a&version={version}")
        done = await site.finish()
        lines = await site.lines(done)
        for name, values in {
            "VersionId": [lines[0]["VersionId"], version, ""],
            "IsLatest": ["true", "false", "false"],
            "IsDeleteMarker": ["true", "false", "false"],
            "Size": ["", "1", "4"],
            "StorageClass": ["", "STANDARD", "STANDARD"],
            "IsMultipartUploaded": ["", "false", "false"],
            "EncryptionStatus": ["", "SSE-S3", "NOT-SSE"],
            "ObjectLockRetainUntilDate": ["", "2100-01-01T00:00:00.000Z", ""],
            "ObjectLockMode": ["", "GOVERNANCE", ""],
            "ObjectLockLegalHoldStatus": ["", "ON", "OFF"],
            "ObjectOwner": [ACCESS] * 3,
        }.items():
            assert [line[name] for line in lines] == values, name
        grants = json.loads(base64.b64decode(lines[1]["ObjectAccessControlList"]))["grants"]
        assert grants == [{"canonicalId": ACCESS, "type": "CanonicalUser", "permission": "FULL_CONTROL"}]
        assert (await s3("HEAD", "/" + done["last"]["manifest"])).headers["x-amz-server-side-encryption"] == "AES256"


async def test_a_step_that_ends_after_its_file_is_stored_is_repeated_without_a_duplicate(monkeypatch):
    put = Objects.put

    async def put_and_fail(*arguments, **options):
        await put(*arguments, **options)
        raise OutcomeUnknown("LeaderLost", "the response was lost")

    monkeypatch.setattr(state, "RETRY_STEP_MS", -60_000)
    async with inventory_site() as site:
        await site.put(*"abc")
        await site.add()
        assert await site.turn()
        with monkeypatch.context() as patch:
            patch.setattr(Objects, "put", put_and_fail)
            assert not await site.turn()
        waiting = await site.done("GET", ONE)
        assert (waiting["running"]["files"], waiting["error"]) == (0, "LeaderLost: the response was lost")
        done = await site.finish()
        assert ([line["Key"] for line in await site.lines(done)], done["error"]) == ([*"abc"], None)
        assert sum(key.endswith(".csv.gz") for key in await site.contents("/buckets/reports")) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "deny",
    [
        statement("Deny", "s3:ListBucket"),
        statement("Deny", "s3:PutObject", Resource="arn:aws:s3:::reports/photos/*"),
        statement("Deny", "s3:GetObjectRetention", Resource="arn:aws:s3:::photos/c"),
    ],
    ids=lambda deny: deny["Action"][0],
)
async def test_a_revoked_right_ends_a_report_until_another_user_stores_the_inventory(deny):
    async with inventory_site() as site:
        root = await root_of(site.cluster)
        ann, fields = await root.add_user("ann", EVERYTHING), ["ObjectLockMode"]
        await site.put(*"abc")
        await site.add(ann.key, OptionalFields=fields)
        assert [await site.turn(), await site.turn()] == [True, True]
        await root.done("PutUserPolicy", UserName="ann", PolicyName="no", PolicyDocument=policy(deny))
        done = await site.finish()
        assert (done["user"], done["last"], done["error"].partition(":")[0]) == ("ann", None, "AccessDenied")
        assert len(await site.contents("/buckets/reports")) == 1
        refused(await site.send("PUT", ONE, configuration(OptionalFields=fields), ann.key), 403, "AccessDenied")
        await site.add(OptionalFields=fields)
        assert (await site.finish())["last"]["objects"] == 3


async def test_an_inventory_outlasts_temporary_credentials_but_not_their_key():
    async with inventory_site() as site:
        root = await root_of(site.cluster)
        ann = await root.add_user("ann", EVERYTHING)
        access, _, secret = ann.key["authorization"].removeprefix("Bearer ").partition(":")
        sealer, now = site.cluster.apps.sealer, int(time.time())
        token = seal_session(sealer, "ASIAANN", Session("temporary", now, now + 900, access, sealer.keyed_hash(secret)))
        document = INVENTORY.replace("bucket<", "reports<").replace(">1<", ">one<").encode()
        s3 = Client(site.cluster, "ASIAANN", "temporary")
        assert (await s3("PUT", "/photos?inventory&id=one", document, {"x-amz-security-token": token})).status == 204
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(
                "api.core.access.keyring.check_session_not_expired",
                lambda session, now: check_session_not_expired(session, now + 86400),
            )
            assert await site.lines(await site.finish()) == []
        await root.done("DeleteAccessKey", UserName="ann", AccessKeyId=access)
        await site.done("POST", f"{ONE}/reports")
        assert (await site.finish())["error"].startswith("InvalidCredentials")


@pytest.mark.parametrize("removed", [ONE, ""], ids=["inventory", "bucket"])
async def test_a_removal_during_a_report_leaves_no_row(removed):
    async with inventory_site() as site:
        await site.put(*"abc")
        await site.add()
        assert [await site.turn(), await site.turn()] == [True, True]
        rows = site.cluster._memory.copy_rows()
        rows.delete(rows.first(bytes([Kind.REPORT_FILE]), b"\xff")[0])
        assert [line.split()[-1] for line in find_inventory_errors(rows, 1)] == ["missing"]
        await site.delete(*"abc")
        await site.done("DELETE", removed)
        kinds = {key[0] for key, _ in site.cluster._memory.copy_rows().scan(b"\x01", b"\xff")}
        assert not kinds & {Kind.INVENTORY, Kind.INVENTORY_DUE, Kind.REPORT_FILE, Kind.SNAPSHOT}


@pytest.mark.exhaustive
async def test_a_file_ends_at_its_full_size(monkeypatch):
    monkeypatch.undo()
    async with inventory_site() as site:
        meta, noise = site.cluster.apps.meta, base64.urlsafe_b64encode(random_bytes(18_000_000)).decode()
        keys = sorted(noise[start : start + 1000] for start in range(0, len(noise), 1000))
        found = await meta.read(GetBucket("photos"), deadline=trio.current_time() + TIMEOUT_S)
        await write_objects(meta, found.bucket, iter(keys))
        await site.add()
        done = await site.finish()
        assert (done["last"]["files"], [line["Key"] for line in await site.lines(done)]) == (2, keys)
