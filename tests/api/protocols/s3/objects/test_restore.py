"""Archives through S3, REST and the command line: an object is only readable while it is restored."""

import json
from dataclasses import replace

import pytest
import trio
from aws_lambda_powertools.utilities.data_classes import S3Event

from metaraft.protocol.commands.buckets import DeleteBucket
from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.model import Replicated
from tests.api.core.events.notifications.site import configuration, rule, running_site
from tests.api.protocols.s3.local_dialect import running_dialect

ARCHIVE = AddClass("GLACIER", Replicated(2), archive=True)
COLD = {"x-amz-storage-class": "GLACIER"}
WITH_STATUS = {"x-amz-optional-object-attributes": "RestoreStatus"}
LISTINGS = ("/bucket", "/bucket?list-type=2", "/bucket?versions")
DAY_MS = 86_400_000
JANUARY_15_MS = 1_799_971_200_000


def request(days, more=""):
    return f"<RestoreRequest><Days>{days}</Days>{more}</RestoreRequest>"


async def test_an_archived_object_is_readable_from_its_restore_to_the_midnight_after_its_days(tmp_path):
    async with running_dialect(tmp_path) as s3:
        state = s3.do.meta.state

        async def reads(at_ms):
            state.now_ms = JANUARY_15_MS + at_ms
            state.do(DeleteBucket("none"))  # an entry, which carries the time
            source, part = {"x-amz-copy-source": "bucket/a"}, f"/bucket/b?partNumber=1&uploadId={await s3.begin('b')}"
            answers = (
                await s3.get("a"),
                await s3.call("PUT", "/bucket/b", "", source),
                await s3.call("PUT", part, "", source),
            )
            [outcome] = {answer.status if answer.status == 200 else (answer.status, answer.code) for answer in answers}
            head = await s3.head("a")
            assert head.status == 200
            for path in LISTINGS:
                assert b"RestoreStatus" not in (await s3.call("GET", path)).body
                listed = (await s3.call("GET", path, "", WITH_STATUS)).body
                assert listed.count(b"<RestoreStatus><IsRestoreInProgress>false<") == (outcome == 200)
            return outcome, head.headers.get("x-amz-restore")

        state.now_ms = JANUARY_15_MS
        state.do(ARCHIVE)
        await s3.put("a", "content", COLD)
        frozen, until = (
            ((403, "InvalidObjectState"), None),
            'ongoing-request="false", expiry-date="{} Jan 2027 00:00:00 GMT"',
        )
        assert await reads(1) == frozen
        bulk = "<GlacierJobParameters><Tier>Bulk</Tier></GlacierJobParameters>"
        assert (await s3.call("POST", "/bucket/a?restore", request(5, bulk))).status == 202
        assert await reads(2) == (200, until.format("Thu, 21"))
        assert (await s3.call("POST", "/bucket/a?restore", request(1))).status == 200
        assert await reads(2 * DAY_MS - 1) == (200, until.format("Sun, 17"))
        assert await reads(2 * DAY_MS) == frozen
        assert (await s3.get("b")).body == b"content"
        for body, code in (
            (request(0), "InvalidArgument"),
            (request(30_001), "InvalidArgument"),
            (request(""), "MalformedXML"),
            (request(1, bulk.replace("Bulk", "Soon")), "MalformedXML"),
        ):
            assert (await s3.call("POST", "/bucket/a?restore", body)).code == code
        assert (await s3.call("POST", "/bucket/a?restore", request(1))).status == 202


@pytest.mark.exhaustive
async def test_a_rule_moves_an_object_into_an_archive_and_a_command_restores_it():
    async with running_site() as site:
        client = replace(site, operator=site.access)  # its commands reach the port of the objects
        move = "default", "--move-days", "0", "--to", "GLACIER", "--larger-than", "0"
        assert "InvalidStorageClass" in (await client.trilith("lifecycle", "set", *move, code=1)).output
        await site.cluster.apps.meta.commit(ARCHIVE, deadline=trio.current_time() + 60)
        await site.trilith("target", "add", "hook", site.inbox.url)
        await site.s3(
            "PUT", "/default?notification", configuration(rule(events="s3:LifecycleTransition s3:ObjectRestore:*"))
        )
        await site.s3("PUT", "/default/a", "content")
        planned = (await client.trilith("lifecycle", "plan", *move, "--in-days", "1")).output
        assert "a  -> GLACIER" in planned
        assert "would move 1 version (7 B) to GLACIER\nwould delete nothing" in planned
        said = (await client.trilith("lifecycle", "set", *move)).output
        assert ">0B to GLACIER: move objects to GLACIER after 0 days" in said

        transition = {"Date": "2020-01-01", "StorageClass": "GLACIER"}
        rules = {"Status": "Enabled", "Filter": {"ObjectSizeGreaterThan": 0}, "Transition": transition}
        await site.cluster.call("PUT", "/buckets/default/lifecycle", json.dumps(rules).encode())
        await site.until(lambda: site.inbox.records)
        assert "0 expired, 1 moved" in (await client.trilith("lifecycle", "list", "default")).output
        assert (await site.cluster.call("GET", "/objects/a")).status == 403
        await site.s3("PUT", "/default/warm")
        assert "is no archive" in (await client.trilith("thaw", "default/warm", code=1)).output
        done = await client.json("thaw", "-r", "default/", "--days", "2")
        assert done["restored"] == 1
        assert (await client.json("stat", "default/a"))["restored_until"] == done["restored_until"]
        assert (await site.cluster.call("GET", "/objects/a")).body == b"content"
        await site.until(lambda: len(site.inbox.records) == 3)

    moved, requested, restored = (S3Event(posted.json).record for posted in site.inbox.taken[1:])
    assert (moved.event_name, requested.event_name) == ("LifecycleTransition", "ObjectRestore:Post")
    assert moved["lifecycleEventData"]["transitionEventData"]["destinationStorageClass"] == "GLACIER"
    data = restored.glacier_event_data.restore_event_data
    assert (data.lifecycle_restoration_expiry_time, data.lifecycle_restore_storage_class) == (
        done["restored_until"],
        "GLACIER",
    )
