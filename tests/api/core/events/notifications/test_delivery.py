"""What targets get from a cluster in one process, and what the operator sees and does when one fails."""

import base64
import hashlib
import hmac
import re
from contextlib import suppress
from functools import partial

import pytest
import trio
from aws_lambda_powertools.utilities.data_classes import S3Event

from api.cli.users.cluster_key import reencrypt_secrets
from api.protocols.s3.formats.originals import QUIET, original_attributes_header
from cluster.identity import write_cluster_keys
from cluster.limits import Limits
from cluster.sealing import ClusterKeys
from metaraft.protocol.originals import OriginalAttributes
from tests.api.core.events.notifications.site import configuration, rule, running_site
from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, SECRET
from tests.polling import until
from tests.steady import skip_idle_time

ALL = "s3:ObjectCreated:* s3:ObjectRemoved:* s3:ObjectTagging:* s3:ObjectAcl:Put s3:LifecycleExpiration:*"
VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
TAGS = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
EXPIRY = '{"Filter": {"Prefix": "old"}, "Status": "Enabled", "Expiration": {"Date": "2020-01-01"}}'


def is_signed(posted, secret):
    headers = posted.headers
    text = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + posted.body
    signature = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), text, "sha256")
    return headers["webhook-signature"] == f"v1,{base64.b64encode(signature).decode()}"


@pytest.mark.exhaustive
async def test_each_kind_of_change_arrives_signed_as_a_record_that_aws_parses():
    async with running_site() as site:
        s3, inbox, path = site.s3, site.inbox, "/default/a/b%20%C3%BC%2B"
        secret = (await site.json("target", "add", "hook", inbox.url))["signing_secret"]
        await s3("PUT", "/default?versioning", VERSIONING)
        assert (await s3("PUT", "/default?notification", configuration(rule(events=ALL, name="all")))).status == 200
        assert [(one.json["Event"], one.json["Bucket"]) for one in inbox.taken] == [("s3:TestEvent", "default")]

        put = await s3("PUT", path, "hello")
        await s3("PUT", f"{path}?tagging", TAGS)
        await s3("DELETE", f"{path}?tagging")
        upload = re.search(rb"<UploadId>(.*?)</", (await s3("POST", f"{path}?uploads")).body)[1].decode()
        etag = (await s3("PUT", f"{path}?partNumber=1&uploadId={upload}", "part")).headers["etag"]
        parts = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        await s3("POST", f"{path}?uploadId={upload}", f"{parts}</CompleteMultipartUpload>")
        marker = await s3("DELETE", path)
        await s3("DELETE", f"{path}?versionId={put.headers['x-amz-version-id']}")
        await site.until(lambda: len(inbox.records) == 6)
        await s3("PUT", "/default/old")
        await site.cluster.call("PUT", "/buckets/default/lifecycle", EXPIRY.encode())
        await site.until(lambda: len(inbox.records) == 8)

    assert all(is_signed(posted, secret) for posted in inbox.taken)
    assert len({posted.headers["webhook-id"] for posted in inbox.taken}) == 9
    events = [S3Event(posted.json) for posted in inbox.taken[1:]]
    assert [event.record.event_name for event in events] == [
        "ObjectCreated:Put",
        "ObjectTagging:Put",
        "ObjectTagging:Delete",
        "ObjectCreated:CompleteMultipartUpload",
        "ObjectRemoved:DeleteMarkerCreated",
        "ObjectRemoved:Delete",
        "ObjectCreated:Put",
        "LifecycleExpiration:DeleteMarkerCreated",
    ]
    assert [(event.bucket_name, event.object_key) for event in events[:6]] == [("default", "a/b ü+")] * 6
    first = events[0].record
    created = first.s3.get_object
    assert (created.key, created.size, created.etag) == ("a/b+%C3%BC%2B", 5, hashlib.md5(b"hello").hexdigest())
    assert created.version_id == events[5].record.s3.get_object.version_id == put.headers["x-amz-version-id"]
    assert events[4].record.s3.get_object.version_id == marker.headers["x-amz-version-id"]
    assert first.response_elements["x-amz-request-id"] == put.headers["x-amz-request-id"]
    assert (first.request_parameters.source_ip_address, first.aws_region) == ("127.0.0.1", "us-east-1")
    assert (first.s3.configuration_id, first.s3.bucket.owner_identity.principal_id) == ("all", ACCESS)
    assert events[-1].record.user_identity.principal_id == "s3.amazonaws.com"
    sequencers = [event.record.s3.get_object.sequencer for event in events]
    assert sequencers == sorted(set(sequencers))


@pytest.mark.exhaustive
async def test_a_failing_target_delays_no_other_and_loses_nothing_when_it_moves():
    async with running_site() as site:
        dead, healthy, moved = site.inbox, await site.another_inbox(), await site.another_inbox()
        dead.is_down = True
        await site.trilith("target", "add", "a-dead", dead.url)
        warned = await site.trilith("notification", "add", "default", "a-dead")
        assert "warning: the test event failed" in warned.stderr
        await site.trilith("notification", "add", "default", healthy.url, "--prefix", "in/", "--suffix", ".jpg")
        for key in ("in/1.jpg", "in/2.png", "out/3.jpg", "in/4.jpg"):
            await site.s3("PUT", f"/default/{key}")
        await site.until(lambda: sorted(healthy.keys) == ["in/1.jpg", "in/4.jpg"])
        await site.delivery(lambda one: one["lag"] == 4 and one["failing"], target=1)

        app = site.cluster.apps.operator
        notes = [one["text"] for one in (await site.cluster.call("GET", "/status", app=app)).json["findings"]]
        assert any(re.match(r"the target a-dead is 4 changes and .* behind; last error: 127", one) for one in notes)
        metrics = (await site.cluster.call("GET", "/metrics", app=app)).body.decode()
        assert 'trilith_notification_lag_changes{target="a-dead"} 4.0' in metrics
        assert "4 waiting" in (await site.trilith("target", "list")).stdout

        await site.trilith("target", "set", "a-dead", "--url", moved.url)
        await site.delivery(lambda one: (one["lag"], one["failing"]) == (0, 0), target=1)
        assert sorted(moved.keys) == ["in/1.jpg", "in/2.png", "in/4.jpg", "out/3.jpg"]
        assert len(healthy.keys) == 2


@pytest.mark.exhaustive
async def test_a_rejected_event_holds_back_only_its_key_until_it_is_skipped_and_a_replay_repeats_it():
    async with running_site() as site:
        inbox = site.inbox
        inbox.rejects.append(hashlib.md5(b"poison").hexdigest())
        await site.trilith("target", "add", "hook", inbox.url)
        await site.trilith("notification", "add", "default", "hook")
        assert "nothing was skipped" in (await site.trilith("target", "skip", "hook")).stdout
        for key, body in (("bad", "poison"), ("bad", "next"), ("good", "")):
            await site.s3("PUT", f"/default/{key}", body)
        failing = await site.delivery(lambda one: one["failing"] and one["delivered"])
        assert (inbox.keys, failing["lag"]) == (["good"], 2)
        assert failing["error"].endswith("responded with the status 422")

        assert await site.json("target", "skip", "hook") == {
            "buckets": [{"bucket": "default", "changes": 1, "key": "bad"}]
        }
        assert (await site.delivery(lambda one: not one["lag"]))["missed"] == 1
        assert inbox.keys == ["good", "bad"]

        ids = {posted.headers["webhook-id"] for posted in inbox.taken[1:]}
        inbox.rejects.clear()
        inbox.taken.clear()
        assert (
            "the time of the oldest retained event"
            in (await site.trilith("target", "replay", "hook", "--since", "1h")).stdout
        )
        await site.until(lambda: len(inbox.keys) == 3)
        assert [one["s3"]["object"]["size"] for one in inbox.records if one["s3"]["object"]["key"] == "bad"] == [6, 4]
        assert ids < {posted.headers["webhook-id"] for posted in inbox.taken}


@pytest.mark.exhaustive
@pytest.mark.parametrize(("format_", "rejects"), [("aws", False), ("minio", False), ("minio", True)])
async def test_at_the_cap_a_target_is_told_what_it_has_missed(format_, rejects):
    limits = Limits(disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0, feed_bytes_max=1000)
    async with running_site(steward=False, limits=limits) as site:
        site.inbox.is_down = True
        await site.trilith("target", "add", "hook", site.inbox.url, "--format", format_)
        await site.trilith("notification", "add", "default", "hook")
        for number in range(20):
            await site.s3("PUT", f"/default/{number:02}")
        await site.cluster.start("steward-1")  # after the writes, so that the feed is trimmed once
        # Trimming resets `failing`. The follower that sets it again knows of the gap.
        await site.delivery(lambda one: one["missed"] and one["lag"] < 10 and one["failing"])
        site.inbox.is_down, site.inbox.rejects = False, ["trilith:Gap"] * rejects
        await site.delivery(lambda one: not one["lag"])
        if rejects:
            assert "19" in site.inbox.keys
            return
        gap = site.inbox.taken[0].json
        assert format_ == "aws" or (gap["EventName"], gap["Records"]) == ("trilith:Gap", [])
        assert (gap["Event"], gap["Bucket"], gap["Reason"]) == ("trilith:Gap", "default", "trimmed")
        assert sorted(site.inbox.keys) == [f"{number:02}" for number in range(gap["Changes"], 20)]


@pytest.mark.exhaustive
async def test_at_the_cap_a_target_that_blocks_writes_misses_nothing():
    limits = Limits(disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0, feed_bytes_max=1000)
    async with running_site(limits=limits) as site:
        site.inbox.is_down = True
        await site.trilith("target", "add", "hook", site.inbox.url, "--block-writes")
        await site.trilith("notification", "add", "default", "hook")
        statuses = []

        async def put():
            statuses.append((await site.s3("PUT", "/default/key")).status)
            return statuses[-1]

        await site.until(put, lambda status: status == 503)
        site.inbox.is_down = False
        assert (await site.delivery(lambda one: not one["lag"]))["missed"] == 0
        assert len({record["s3"]["object"]["sequencer"] for record in site.inbox.records}) == statuses.count(200)
        await site.until(put, lambda status: status == 200)


async def test_the_steward_names_a_wrong_cluster_key_and_follows_a_rotation():
    async with running_site() as site:
        config, new = site.cluster.config, bytes(32)
        file = config.path(config.identity.cluster_key)
        write_cluster_keys(file, ClusterKeys(new))
        secret = (await site.json("notification", "add", "default", site.inbox.url))["signing_secret"]
        await site.s3("PUT", "/default/key")
        assert "cluster key does not decrypt" in (await site.delivery(lambda one: one["failing"]))["error"]

        rotation = ClusterKeys(new, next=CLUSTER_KEY)
        assert [await reencrypt_secrets(site.cluster.apps.meta, rotation, config) for _ in range(2)] == [1, 0]
        await site.until(lambda: site.inbox.keys == ["key"])
        assert is_signed(site.inbox.taken[-1], secret)


async def test_two_targets_with_one_receiver_share_no_id():
    async with running_site() as site:
        for name in ("one", "two"):
            await site.trilith("target", "add", name, site.inbox.url)
        await site.s3("PUT", "/default?notification", configuration(rule("one"), rule("two")))
        await site.s3("PUT", "/default/key")
        await site.until(lambda: len(site.inbox.keys) == 2)
    assert len({posted.headers["webhook-id"] for posted in site.inbox.taken}) == 4


@pytest.mark.exhaustive
async def test_a_webhook_with_one_worker_and_a_second_for_each_event_catches_up():
    ids, worker = [], trio.StrictFIFOLock()

    async def serve(stream):
        with suppress(trio.BrokenResourceError):
            async for request in stream:
                ids.extend(re.findall(rb"webhook-id: (event\S+)", request))
                async with worker:
                    await trio.sleep(1)
                await stream.send_all(b"HTTP/1.1 204 No Content\r\n\r\n")

    async with running_site(steward=False) as site:
        (listener,) = await site.nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
        await site.trilith("notification", "add", "default", f"http://127.0.0.1:{listener.socket.getsockname()[1]}/")
        for number in range(100):
            await site.cluster.put(f"/objects/{number}", b"x")
        await site.cluster.start("steward-1")
        skip_idle_time()
        await until(lambda: len(ids) >= 100, timeout_s=600)
        await site.delivery(lambda one: not one["lag"])
    assert len(set(ids)) == 100
    assert len(ids) < 150


async def test_a_quiet_request_sends_nothing_and_an_event_has_the_given_id():
    async with running_site() as site:
        await site.json("target", "add", "hook", site.inbox.url)
        await site.s3("PUT", "/default?versioning", VERSIONING)
        await site.s3("PUT", "/default?notification", configuration(rule(events=ALL)))
        s3, quiet = Client(site.cluster, ACCESS, SECRET), {QUIET: "true"}
        await s3(
            "PUT",
            "/default/k",
            b"",
            quiet | original_attributes_header(OriginalAttributes(given := "of-another-store", 1)),
        )
        assert (await s3("PUT", "/default/k?tagging", TAGS.encode(), quiet)).status == 200
        assert (await s3("DELETE", "/default/k", b"", quiet)).status == 204
        await s3("DELETE", f"/default/k?versionId={given}")
        await site.until(lambda: site.inbox.records)
    events = [(one["eventName"], one["s3"]["object"]["versionId"]) for one in site.inbox.records]
    assert events == [("ObjectRemoved:Delete", given)]
