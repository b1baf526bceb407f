"""Events: which changes of the state cause them, and where they are shown."""

from typing import Any

import msgspec
import pytest
import trio

from api.operator.history import EVENTS_MAX, History
from api.operator.schema import ChunkdFacts, MemberFacts, RepairFacts, ServiceFacts, StatusFacts
from tests.api.operator.console.signed_in import Browser
from tests.api.operator.scraping import scrape, value
from tests.api.whole_cluster import refused, running_cluster


def made(kind: Any, **given: object) -> Any:
    """A struct whose other required fields are 0."""
    return kind(**{field.name: 0 for field in msgspec.structs.fields(kind) if field.required} | given)


def state(disk: str = "ok", health: str = "ok", repair: object = None, **member: object) -> StatusFacts:
    """A cluster of one member and one disk."""
    one = made(MemberFacts, **{"name": "meta-1", "up": True, "term": 1} | member)
    chunkds = [made(ChunkdFacts, name="chunk-1", state=disk)]
    leader = one.name if one.up else None
    return made(StatusFacts, state=health, leader=leader, members=[one], chunkds=chunkds, repair=repair)


def repair(step: str, done: int, left: int) -> StatusFacts:
    """The cluster at a step of a repair."""
    return state(repair=msgspec.structs.replace(made(RepairFacts), step=step, made=done, left=left))


def steward(found: str) -> StatusFacts:
    """The cluster with a steward in a state."""
    return msgspec.structs.replace(state(), services=[ServiceFacts("steward-1", "steward", found, "")])


async def observed(states: list[StatusFacts]) -> History:
    """The events after these states."""
    left = iter(states)

    async def read() -> StatusFacts:
        return next(left)

    events = History(read)
    for _ in states:
        await events.poll_status_for_events()
    return events


@pytest.mark.parametrize(
    ("states", "kinds"),
    [
        ([state("down", "degraded")] * 2, "node_down"),
        ([state(), state("starting"), state()], ""),
        ([state(), state("down"), state("starting"), state()], "node_down node_up"),
        ([state(), state("full", "degraded"), state("failed", "degraded")], "node_full health_changed node_failed"),
        ([state(), state(up=False), state()], "node_down node_up"),
        ([steward("up"), steward("unknown"), steward("down"), steward("up")], "node_down node_up"),
        ([state(), state(error="rows differ")], "node_failed"),
        ([state(), state(term=2), state(term=1), state(term=2)], "leader_changed"),
        ([state(), repair("done", 5, 0), repair("counting", 0, 0), repair("done", 0, 0)], ""),
        ([state(), repair("restoring", 0, 5), state(), repair("moving", 4, 1)], "repair_begun"),
        ([repair("restoring", 0, 5), repair("done", 5, 0), repair("done", 5, 0)], "repair_done"),
        ([repair("done", 0, 0), repair("done", 5, 0)], "repair_begun repair_done"),
    ],
)
async def test_each_change_is_one_event(states: list[StatusFacts], kinds: str) -> None:
    assert [event.kind for event in reversed((await observed(states)).recent_events())] == kinds.split()


async def test_old_events_are_dropped_and_stay_counted() -> None:
    events = await observed([state(), state("down")] * EVENTS_MAX)
    assert len(events.recent_events()) == events.counts["node_down"] == EVENTS_MAX
    assert events.recent_events()[0].text == "chunk-1 is down"


async def test_a_stopped_daemon_is_in_the_console_and_in_the_metrics() -> None:
    async with running_cluster(members=1, chunkds=3) as cluster:
        events, browser = cluster.apps.events, Browser(cluster)
        await events.poll_status_for_events()
        await cluster.stop("chunk-2")
        await browser.sign_in()
        with trio.fail_after(60):
            while b"chunk-2 is down" not in (await browser.call("GET", "/operator/events")).body:
                await events.poll_status_for_events()
        found = await scrape(cluster)
        assert value(found, "trilith_events_total", kind="node_down", process="api-1") >= 1
        assert value(found, "trilith_events_total", kind="node_full") == 0
        refused(await browser.call("POST", "/operator/events"), 405, "MethodNotAllowed")
