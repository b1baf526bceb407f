"""Put- and GetBucketNotificationConfiguration: what is stored, what is refused, and who may name a target."""

import re

import trio

from tests.api.core.events.notifications.site import configuration, rule, running_site
from tests.api.protocols.s3.signed_client import Client
from trilith._client.settings import ConnectionSettings

PATH = "/default?notification"
CREATED, PUT = "s3:ObjectCreated:*", "s3:ObjectCreated:Put"

REFUSED = [
    ("InvalidArgument", "not well formed", rule("http://127.0.0.1:1/")),
    ("InvalidArgument", "Unable to validate", rule("missing")),
    ("InvalidArgument", "event is not supported", rule(events="s3:ObjectCreated:Made")),
    ("InvalidArgument", "event is not supported", rule(events="s3:*")),
    ("InvalidArgument", "mc event add --event put,delete", rule(events="s3:ObjectAccessed:*")),
    ("InvalidArgument", "either prefix or suffix", rule(infix="a")),
    ("InvalidArgument", "more than one prefix", rule(prefix="a", Prefix="b")),
    ("InvalidArgument", "cannot exceed 1024", rule(prefix="ü" * 513)),
    ("InvalidArgument", "Same ID", rule(name="x", prefix="a") + rule(name="x", prefix="b")),
    ("InvalidArgument", "1 to 255", rule(name="x" * 256)),
    ("InvalidArgument", "Configurations overlap", rule() + rule(events=PUT, service="Topic")),
    ("InvalidArgument", "ambiguously", rule(prefix="a/") + rule(prefix="a/b")),
    ("InvalidArgument", "ambiguously", rule(prefix="a/") + rule(suffix=".jpg")),
    ("InvalidArgument", "ambiguously", rule(suffix="jpg") + rule(suffix=".jpg")),
    ("InvalidArgument", "at most 100", "".join(rule(prefix=f"{number:03}") for number in range(101))),
    ("MalformedXML", "must have an Event", rule(events="")),
    ("MalformedXML", "must not contain", "<Other/>"),
    ("NotImplemented", "EventBridge", "<EventBridgeConfiguration/>"),
]


def inner(response):
    return response.body.decode().split(">", 2)[2].removesuffix("</NotificationConfiguration>")


async def test_rules_are_read_back_as_written_and_a_refusal_changes_nothing():
    async with running_site(steward=False) as site:
        assert inner(await site.s3("GET", PATH)) == ""
        for name in ("hook", "other"):
            await site.trilith("target", "add", name, site.inbox.url)
        rules = (
            rule("arn:aws:sns:eu-west-1:123456789012:other", service="Topic", name="1", Suffix=".jpg", Prefix=" &lt;")
            + rule(name="2", prefix="a/")
            + rule("arn:minio:sqs::hook:webhook", f"{PUT} s3:IntelligentTiering", name="3", prefix="b/")
            + rule("arn:aws:lambda:::function:other", "s3:ObjectRemoved:*", service="CloudFunction", name="4")
            + rule("other", name="5", prefix="a/", suffix=".png")
        )
        for _ in range(2):
            assert (await site.s3("PUT", PATH, configuration(rules))).status == 200
            assert len(site.inbox.taken) == 2  # one test for each target, and none if nothing changes
        for code, text, refused in REFUSED:
            body = (await site.s3("PUT", PATH, configuration(refused))).body.decode()
            assert re.search(f"<Code>{code}</Code>.*{text}", body), (refused[:200], body)
        assert inner(await site.s3("GET", PATH)) == rules
        assert (await site.s3("PUT", "/missing?notification", configuration())).status == 404

        assert "TargetInUse" in (await site.trilith("target", "remove", "hook", code=1)).stderr
        await site.trilith("target", "remove", "other", "--force")
        assert [one["id"] for one in (await site.json("notification", "remove", "default", "2"))["rules"]] == ["3"]
        await site.s3("PUT", PATH, configuration())
        assert inner(await site.s3("GET", PATH)) == ""
        await site.trilith("target", "remove", "hook")


async def test_rules_with_minios_arns_may_exceed_the_limit_of_s3():
    async with running_site(steward=False) as site:
        await site.trilith("target", "add", "hook", site.inbox.url)
        rules = "".join(rule("arn:minio:sqs::hook:webhook", name=f"{n}", prefix=f"{n}/") for n in range(101))
        assert (await site.s3("PUT", PATH, configuration(rules))).status == 200
        assert inner(await site.s3("GET", PATH)) == rules


async def test_a_client_can_skip_the_test_of_a_target():
    async with running_site(steward=False) as site:
        await site.trilith("target", "add", "hook", site.inbox.url)
        client, rules = Client(site.cluster, site.access.access_key, site.access.secret_key), rule(name="1")
        site.inbox.is_down = True
        for skip, status, stored in (("false", 400, ""), ("maybe", 400, ""), ("true", 200, rules)):
            headers = {"x-amz-skip-destination-validation": skip}
            assert (await client("PUT", PATH, configuration(rules).encode(), headers)).status == status
            assert inner(await site.s3("GET", PATH)) == stored


async def test_a_user_may_name_only_the_targets_that_an_operator_has_allowed():
    async with running_site(steward=False) as site:
        made = await site.json("user", "add", "ann")
        ann = ConnectionSettings(site.access.endpoint, made["access_key"], made["secret_key"])
        await site.s3("PUT", "/anns", access=ann)

        async def put(*targets, access=ann):
            return await site.s3("PUT", "/anns?notification", configuration(*map(rule, targets)), access=access)

        missing = (await put("hook")).body.partition(b"<RequestId>")[0]
        await site.trilith("target", "add", "hook", site.inbox.url)
        assert (await put("hook")).body.partition(b"<RequestId>")[0] == missing
        assert site.inbox.connections == 0
        assert (await put("hook", access=site.access)).status == 200
        assert (await put("hook")).status == 200  # the owner may keep what root has set

        assert (await site.json("target", "add", "own", site.inbox.url, "--allow", "ann"))["allow"] == ["ann", "root"]
        site.inbox.is_down = True
        hidden, told = await put("own"), await put("own", access=site.access)
        assert (hidden.status, b"127.0.0.1" in hidden.body, b"127.0.0.1" in told.body) == (400, False, True)
        site.inbox.is_down = False
        assert (await put("own")).status == 200
        assert (await put("hook")).status == 400
        await site.trilith("target", "set", "hook", "--allow", "*")
        assert (await put("hook")).status == 200
        await site.trilith(
            "target", "ls", code=4, AWS_ACCESS_KEY_ID=ann.access_key, AWS_SECRET_ACCESS_KEY=ann.secret_key
        )


async def test_rules_that_are_added_at_the_same_time_all_stay():
    async with running_site(steward=False) as site:
        await site.trilith("target", "add", "hook", site.inbox.url)

        async def add(name):
            body = f'{{"id": "{name}", "target": "hook", "events": ["{CREATED}"], "prefix": "{name}"}}'.encode()
            response = await site.cluster.call("POST", "/notifications/default", body, app=site.cluster.apps.operator)
            assert response.status == 200, response.body

        async with trio.open_nursery() as nursery:
            for name in "abcde":
                nursery.start_soon(add, name)
        assert sorted(one["id"] for one in (await site.json("notification", "list", "default"))["rules"]) == [*"abcde"]
