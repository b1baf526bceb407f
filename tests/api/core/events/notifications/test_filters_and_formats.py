"""Filters as S3 and MinIO mean them, and rules and messages for receivers that were written for MinIO."""

import msgspec
import pytest

from api.core.events.notifications.rules import Rule, RuleMatcher
from metaraft.protocol.feed import Change
from tests.api.core.events.notifications.site import configuration, rule, running_site
from tests.api.protocols.s3.signed_client import Client

AWS, MINIO = "arn:aws:sqs:::hook", "arn:minio:sqs::hook:webhook"
CREATED = "s3:ObjectCreated:*"


def selected(rules, key, kind="put", format_="aws"):
    return RuleMatcher(msgspec.msgpack.encode(rules), format_).matching_rule_id(Change(1, 1, kind, key, 1))


@pytest.mark.parametrize(
    ("arn", "prefix", "suffix", "matching", "others"),
    [
        (AWS, "day%3D1/", "", ["day=1/a", "day%3D1/a"], ["day=2/a"]),
        (AWS, "c++/", "%C3%BC", ["c++/ü", "c  /ü"], ["c/ü", "c++/u"]),
        (AWS, "100%", "*.jpg", ["100%*.jpg"], ["100%a.jpg"]),
        (MINIO, "", "*.jpg", ["a/b.jpg", "*.jpg"], ["a.png"]),
        (MINIO, "users/*/in/", ".*", ["users/ann/in/a.b"], ["users/ann/out/a.b", "users/ann/in/a"]),
        (MINIO, "a+b", "b", ["a+b"], ["a b"]),
    ],
)
def test_a_filter_matches_as_written_and_as_meant(arn, prefix, suffix, matching, others):
    rules = [Rule("1", "hook", arn, (CREATED,), (("prefix", prefix), ("suffix", suffix)))]
    assert [key for key in matching + others if selected(rules, key)] == matching


def test_the_rule_that_matches_as_written_names_the_event():
    assert selected([Rule(text, "hook", AWS, (CREATED,), (("prefix", text),)) for text in ("a+", "a ")], "a b") == "a "


@pytest.mark.parametrize(
    ("event", "kind", "formats"),
    [
        (CREATED, "tags_put", ["minio"]),
        ("s3:ObjectRemoved:*", "expire", ["minio"]),
        ("s3:LifecycleExpiration:*", "expire", ["aws", "minio"]),
        ("s3:ObjectTransition:*", "transition", ["aws", "minio"]),
    ],
)
def test_the_format_decides_what_a_type_of_both_stores_selects(event, kind, formats):
    assert [
        one for one in ("aws", "minio") if selected([Rule("1", "hook", MINIO, (event,))], "a", kind, one)
    ] == formats


@pytest.mark.slow
async def test_a_receiver_for_minio_that_starts_after_its_rules_gets_minios_messages():
    async with running_site(steward=False) as site:
        client = Client(site.cluster, site.access.access_key, site.access.secret_key)
        await site.trilith("target", "add", "hook", site.inbox.url)
        default = rule(MINIO, f"{CREATED} s3:ObjectRemoved:* s3:ObjectAccessed:*")
        for rules, status in (
            (default + rule(MINIO, prefix="a"), 200),
            (default + default, 400),
            (rule(MINIO, "s3:ObjectAccessed:*"), 400),
            (rule(MINIO, f"{CREATED} s3:ObjectMade:*"), 400),
        ):
            assert (await site.s3("PUT", "/default?notification", configuration(rules))).status == status
        assert site.inbox.connections == 0
        assert (await site.json("target", "set", "hook", "--format", "minio"))["format"] == "minio"
        for hall in ("red", "blue"):
            await client("PUT", "/default/a/b", b"x", {"content-type": "audio/ogg", "x-amz-meta-hall_id": hall})
        await site.cluster.start("steward-1")
        await site.delivery(lambda state: state["delivered"] >= 2)
        message = site.inbox.taken[-1].json
        assert (message["EventName"], message["Key"]) == ("s3:ObjectCreated:Put", "default/a/b")
        replaced, present = (record["s3"]["object"] for record in site.inbox.records)
        assert (present["key"], present["contentType"]) == ("a%2Fb", "audio/ogg")
        assert present["userMetadata"] == {"X-Amz-Meta-Hall_id": "blue", "content-type": "audio/ogg"}
        assert "userMetadata" not in replaced
