"""Wrong clocks under load: members' wall clocks jump by an hour or 15 minutes, back and forth, or are wrong at a start.

Only timestamps may change. So there is no election and no silence; state time never runs backwards, and never advances
by more than twice the elapsed time; and a later write never has an earlier timestamp, unless the leader's clock was far
ahead and is corrected (`metaraft.protocol.clock.Clock.date_ms`).
"""

import signal
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Unpack

import msgspec
import trio

from api.client.endpoint import Access
from chaos.faults.schedule import Extent, FaultContext, RunOptions, run_rounds
from chaos.harness.clock_offset import Offset, command
from chaos.harness.http_client import Connection
from chaos.harness.members import Members, led_by
from chaos.harness.processes import Roles
from chaos.load.run_log import Run
from cluster.local.create import Shape
from metaraft.protocol.messages import MemberStatus

TARGETS = ("one", "all", "strobe", "restart")

JUMPS_S = (3600.0, -3600.0, 900.0, -900.0)

STROBE_S = 0.1
POLL_S = 0.05  # between two checks of state time
SEEN_MS_MIN = 800_000  # a skew that only a clock that jumped explains

SLACK_MS = 1500
"""Allowed error of state time between the statuses of two leaders: the new one continues from what the old one sent
last, which is up to a second old, and responses take time."""


async def run(folder: Path, target: str, extent: Extent, *, seconds: float, **options: Unpack[RunOptions]) -> Run:
    """Set clocks of members of a new cluster in `folder` wrong, for `seconds` each.

    `one` member's clock jumps and jumps back; `all` jump together; one or all `strobe` every 100 ms; one or all
    members `restart` at once with a clock that stays wrong.
    """
    names = [f"meta-{n}" for n in range(1, Shape.members + 1)]
    offsets = {name: Offset(folder.parent / f"clock-{name}") for name in names}
    roles = Roles(folder, wrap={name: command(folder.parent / f"clock-{name}") for name in names})
    began = datetime.now(UTC)
    async with roles.running(), Members.connected(roles.config) as members, trio.open_nursery() as nursery:
        context = FaultContext(members, roles.access(), "clock", target, **options)
        nursery.start_soon(_check_state_time, context)
        found = await run_rounds(context, extent, _Clocks(context, roles, offsets, seconds).inject)
        found.violations += wrong_order(await _objects(roles.access(), context.load.bucket), began)
        nursery.cancel_scope.cancel()
    return found


type _Poll = tuple[float, float, MemberStatus]
"""A request's start, its response, and the leader's status: the two times bound the true time of the status."""


async def _check_state_time(context: FaultContext) -> None:
    """Check the leader's state time until cancelled: it never runs backwards, nor faster than twice the true time."""
    before: _Poll | None = None
    while True:
        sent = trio.current_time()
        leader = led_by(await context.members.statuses(), len(context.members.names))
        if leader is not None:
            now = (sent, trio.current_time(), leader)
            if before is not None:
                _compare_state_time(context, before, now)
            before = now
        await trio.sleep(POLL_S)


def _compare_state_time(context: FaultContext, before: _Poll, now: _Poll) -> None:
    passed_ms = (now[1] - before[0]) * 1000
    advanced_ms = now[2].state_time_ms - before[2].state_time_ms
    slack_ms = 1 if now[2].term == before[2].term else SLACK_MS
    if advanced_ms < -slack_ms:
        context.violation(f"state time ran back by {-advanced_ms} ms in {passed_ms:.0f} ms: {now[2]}")
    # after a restart of all members the first leader uses its own clock
    if advanced_ms > 2 * passed_ms + slack_ms and context.run.target != "restart":
        context.violation(f"state time jumped ahead by {advanced_ms} ms in {passed_ms:.0f} ms: {now[2]}")


@dataclass
class _Clocks:
    context: FaultContext
    roles: Roles
    offsets: dict[str, Offset]
    seconds: float

    async def inject(self, number: int) -> float | None:
        """One jump, and one back; or one restart."""
        context, target = self.context, self.context.run.target
        await trio.sleep(context.random.uniform(0.3, 1.0))
        leader = await context.members.leader()
        jump_s = JUMPS_S[number % len(JUMPS_S)]
        names = list(self.offsets)
        if target != "all" and number % 4 != 3:
            names = [names[number % len(names)]]
        began = trio.current_time()
        match target:
            case "restart":
                await self._restart(names, jump_s)
            case "strobe":
                await self._strobe(names, jump_s)
            case _:
                await self._jump(names, jump_s)
        await context.writes_resumed(began)
        await context.members.wait_up()
        ended = trio.current_time()
        if target != "restart":
            context.run.sample("terms", (await context.members.leader()).term - leader.term)
        context.run.sample("served_share", context.load.progress.served(began, ended))
        context.say(f"{number + 1}: {target}, {jump_s:+g} s on {', '.join(names)}")
        return began

    async def _jump(self, names: Sequence[str], seconds: float) -> None:
        self._set(names, seconds)
        await trio.sleep(self.seconds)
        skew_ms = (await self.context.members.leader()).skew_ms
        if len(names) < len(self.offsets) and abs(skew_ms) >= SEEN_MS_MIN:
            self.context.run.count("jumps seen by the leader")
        self._set(names, 0)
        await trio.sleep(self.seconds)

    async def _strobe(self, names: Sequence[str], seconds: float) -> None:
        for change in range(int(self.seconds / STROBE_S)):
            self._set(names, 0 if change % 2 else seconds)
            await trio.sleep(STROBE_S)
        self._set(names, 0)

    async def _restart(self, names: Sequence[str], seconds: float) -> None:
        for name in names:
            self.roles.processes[name].send_signal(signal.SIGKILL)
        for name in names:
            await trio.to_thread.run_sync(self.roles.processes[name].wait)
        self._set(names, seconds)
        for name in names:
            self.roles.start(name, wait=False)
        for name in names:
            await trio.to_thread.run_sync(self.roles.wait_ready, name)
        await trio.sleep(self.seconds)

    def _set(self, names: Sequence[str], seconds: float) -> None:
        for name in names:
            self.offsets[name].set(seconds)


class Dated(msgspec.Struct):
    """An object in a listing."""

    key: str
    created: datetime
    revision: int


class _Page(msgspec.Struct):
    objects: list[Dated]
    cursor: str | None


async def _objects(access: Access, bucket: str) -> list[Dated]:
    connection = Connection(access)
    objects: list[Dated] = []
    cursor: str | None = ""
    while cursor is not None:
        response = await connection.request(
            "GET", f"/buckets/{bucket}/objects" + (f"?cursor={cursor}" if cursor else "")
        )
        page = msgspec.json.decode(response.body, type=_Page)
        objects += page.objects
        cursor = page.cursor
    connection.close_nowait()
    return objects


def wrong_order(objects: Sequence[Dated], began: datetime) -> list[str]:
    """Describe each object that has an earlier timestamp than the object written before it.

    One kind of step back is allowed: from the date of a clock that was far ahead, to a date after the run `began`.
    """
    return [
        f"{later} is older than {earlier}"
        for earlier, later in pairwise(sorted(objects, key=lambda each: each.revision))
        if later.created < earlier.created
        and not began <= later.created <= earlier.created - timedelta(milliseconds=SEEN_MS_MIN)
    ]
