"""`trilith target` and `trilith notification` on a served cluster."""

import base64

import pytest
import trio

from metaraft.protocol.queries.targets import ListTargets
from tests.api.core.events.notifications.site import running_site

HOOK = "http://127.0.0.1:1/"

REFUSED = [
    (("x", "ftp://me:hunter2@host/"), "must begin with one of"),
    (("x", "http://me:hunter2@/path"), "needs a host"),
    (("x", "http://me:hunter2@127.0.0.1:99999/"), "needs a host"),
    (("x", "http://a..b/"), "needs a host"),
    (("x", "http://[::1/"), "invalid host"),
    (("x", f"{HOOK}a b"), "without spaces"),
    (("x", f"{HOOK}a\r\nb: c"), "printable"),
    (("x", "http://to%0Aken@127.0.0.1:1/"), "printable ASCII"),
    (("x", "s3+http://127.0.0.1:1/"), "HOST[:PORT]/BUCKET"),
    (("x", HOOK, "--region", "eu"), "only a target of the kind s3"),
    (("x", "https://127.0.0.1:1/", "--ca", __file__), "PEM"),
    (("x", HOOK, "--signing-secret-file", __file__), "several lines"),
    (("a:b", HOOK), "letters, digits"),
    (("hook", HOOK), "TargetExists"),
]


@pytest.mark.exhaustive
async def test_credentials_reach_the_target_and_neither_the_rows_nor_a_listing(tmp_path):
    async with running_site(steward=False) as site:
        url = site.inbox.url
        added = await site.trilith("target", "add", "hook", url.replace("//", "//me:hunter%402@") + "?a=b")
        assert added.stdout == "arn:aws:sqs:::hook\n"
        secret = added.stderr.split()[-1]
        assert secret.startswith("whsec_")
        await site.trilith("target", "test", "hook")
        changed = await site.trilith("target", "set", "hook", "--login", "", TRILITH_TARGET_SECRET="hunter3")
        await site.trilith("target", "test", "hook")
        assert [(one.path, one.headers["authorization"]) for one in site.inbox.taken] == [
            ("/events?a=b", f"Basic {base64.b64encode(b'me:hunter@2').decode()}"),
            ("/events?a=b", "Bearer hunter3"),
        ]
        rows = await site.cluster.apps.meta.read(ListTargets(), deadline=trio.current_time() + 60)
        for text in (repr(rows), changed.output, (await site.trilith("target", "ls", "--json")).output):
            assert ("hunter" in text, secret in text) == (False, False)

        assert (await site.json("target", "set", "hook", "--signing-secret-file", ""))["signing_secret"] != secret
        (tmp_path / "secret").write_text(f"{secret}\n")
        assert "signing_secret" not in await site.json(
            "target", "set", "hook", "--signing-secret-file", str(tmp_path / "secret")
        )
        site.inbox.is_down = True
        assert "TargetFailed: 127.0.0.1" in (await site.trilith("target", "test", "hook", code=5)).stderr

        (tmp_path / "short").write_text("hunter2\n")
        too_short = ("x", HOOK, "--signing-secret-file", str(tmp_path / "short")), "24 to 64 bytes"
        for words, text in (*REFUSED, too_short):
            said = (await site.trilith("target", "add", *words, code=1)).stderr
            assert (text in said, "hunter" in said) == (True, False), (words, said)
        for words in (("test", "x"), ("rm", "x"), ("skip", "x"), ("skip", "hook"), ("set", "hook", "--allow", "x")):
            await site.trilith("target", *words, code=3)
        await site.trilith("target", "replay", "hook", "--since", "last night", code=2)
        assert [one["name"] for one in (await site.json("target", "ls"))["targets"]] == ["hook"]


async def test_notify_adds_a_target_once_and_replaces_its_own_rule():
    async with running_site(steward=False) as site:
        url = site.inbox.url
        await site.trilith("notification", "add", "missing", url, code=3)
        await site.trilith("notification", "add", "default", url, "--events", "made", code=1)
        assert await site.json("target", "ls") == {"targets": []}

        first = await site.json("notification", "add", "default", url)
        again = await site.json("notification", "add", "default", url, "--events", "tagged")
        assert (first["arn"], "signing_secret" in first, "signing_secret" in again) == (again["arn"], True, False)
        assert [one["events"] for one in again["rules"]] == [["s3:ObjectTagging:*"]]
        listed = (
            await site.trilith("notification", "add", "default", first["target"], "--prefix", "a/")
        ).stdout.splitlines()
        assert listed[1].endswith(f"s3:LifecycleExpiration:* of a/* -> {first['target']}")
        assert (await site.trilith("notification", "list", "default")).stdout.splitlines() == listed
        for line in listed:
            last = await site.trilith("notification", "remove", "default", line.partition(":")[0])
        assert last.stdout == "default sends no notifications\n"
        await site.trilith("notification", "remove", "default", "x", code=3)
        await site.trilith("notification", "add", "default", "x", code=3)
