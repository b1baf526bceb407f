"""`trilith watch` and `trilith bucket set --feed`."""

import json

from tests.api.cli.objects.scripted import json_response, requests, run_on
from tests.api.cli.served import commands
from tests.api.client.http_script import answering, error, scripted


async def test_watch_switches_the_feed_on_and_prints_changes_from_any_point():
    async with commands() as (run, cluster):
        await run("mb", "box")
        assert "--feed` to enable the change feed" in (await run("watch", "box", "--since", "start", code=1)).stderr
        assert "switched the change feed on" in (await run("watch", "box", "--no-wait")).stderr
        for key in ("a/1", "b/%1B", "a/2"):
            await cluster.put(f"/buckets/box/objects/{key}", b"abc")
        lines = (await run("watch", "box", "--since", "start", "--no-wait")).stdout.splitlines()
        assert [line.split()[1:] for line in lines][::2] == [["put", "3", key, "by", "root"] for key in ("a/1", "a/2")]
        assert "\x1b" not in lines[1]
        printed = (await run("watch", "box/a/", "--since", "start", "--no-wait", "--json")).stdout
        first, second = map(json.loads, printed.splitlines())
        printed = (await run("watch", "box/a/", "--since", first["cursor"], "--no-wait", "--json")).stdout
        assert json.loads(printed) == second
        assert "--since start" in (await run("watch", "box", "--since", "2h", code=1)).stderr
        assert "  change feed on, with all changes since 2" in (await run("bucket", "show", "box")).stdout
        assert (await run("bucket", "set", "box", "--no-feed")).stdout == "box\n  change feed off\n"


def test_watch_tells_a_user_who_may_not_switch_the_feed_on_what_to_ask_for():
    off = answering(409, error("FeedOff"), headers="Connection: close\r\n")  # a retry would make the outcome unknown
    with scripted(off, answering(403, error("AccessDenied"))) as script:
        assert "its owner can run `trilith bucket set box --feed`" in run_on(script, "watch", "box").stderr


def test_watch_continues_at_its_cursor_until_that_has_expired():
    pages = [json_response(changes=[], cursor=cursor, more=False) for cursor in ("one", "two")]
    with scripted(*pages, answering(410, error("CursorExpired"))) as script:
        assert run_on(script, "watch", "box").exit_code == 1
    assert [request.partition("?")[2] for request in requests(script)[1:]] == ["prefix=&since=one", "prefix=&since=two"]
