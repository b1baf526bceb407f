"""Injects wrong clocks under load. Members' wall clocks jump by an hour or by 15 minutes, jump back and forth, or are
wrong when a member starts.

A wrong clock may affect only timestamps. The run checks the following:
* There is no election, and writes do not stop.
* State time (the metadata's clock) never runs backwards, and never advances by more than twice the elapsed time.
* A later write never has an earlier timestamp, unless the leader's clock was far ahead and has been corrected
  (`metaraft.protocol.clock.Clock.write_timestamp_ms`).
"""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import pairwise
from operator import attrgetter
from pathlib import Path
from typing import Unpack

import trio

from chaos.faults.harness import (
    CLOCK_JUMPS_S,
    Harness,
    RunLength,
    RunOptions,
    adjustable_clock_wrappers,
    run_fault_rounds,
    running_harness,
)
from chaos.harness.members import find_majority_leader
from chaos.harness.processes import ClusterProcesses
from chaos.load.reading import list_objects
from chaos.load.run_log import RunResult
from metaraft.protocol.messages import MemberStatus
from trilith._protocol.schema import ObjectEntry

TARGETS = ("one", "all", "strobe", "restart")

STROBE_S = 0.1
POLL_S = 0.05  # interval between two checks of the metadata's clock (state time) on the leader
JUMP_SKEW_MS_MIN = 800_000  # a clock skew this large can only come from an injected jump

SLACK_MS = 1500
"""The allowed error of state time (the metadata's clock) across a leader change.

The new leader continues from the last time that the old leader sent, which is up to a second old, and status responses
take time too.
"""


async def run(
    folder: Path, target: str, extent: RunLength, *, seconds: float, **options: Unpack[RunOptions]
) -> RunResult:
    """Shift the wall clocks of members in a new cluster in `folder`, for `seconds` per fault.

    The targets are:
    * `one`: one member's clock jumps, and jumps back.
    * `all`: all clocks jump together.
    * `strobe`: the clock of one member or of all members jumps every 100 ms.
    * `restart`: one member or all members restart with a clock that stays wrong.
    """
    roles, began = ClusterProcesses(folder, wrap=adjustable_clock_wrappers(folder)), datetime.now(UTC)
    async with running_harness(roles, "clock", target, **options) as harness, trio.open_nursery() as nursery:
        nursery.start_soon(_monitor_state_time, harness)
        found = await run_fault_rounds(harness, extent, partial(_inject_clock_fault, harness, seconds))
        objects = await list_objects(roles.access(), harness.load.bucket)
        found.violations += (
            ["the bucket's objects could not be listed after the clock faults"]
            if objects is None
            else find_timestamp_order_violations(objects, began)
        )
        nursery.cancel_scope.cancel()
    return found


async def _inject_clock_fault(harness: Harness[ClusterProcesses], seconds: float, number: int) -> float:
    """Inject one clock fault, wait for recovery, and return the time at which the fault began.

    The fault is a jump and a jump back, a series of such jumps, or a restart with a wrong clock.
    """
    leader, target = await harness.sleep_and_get_leader(0.3, 1.0), harness.run.target
    jump_s, everyone = CLOCK_JUMPS_S[number % len(CLOCK_JUMPS_S)], list(harness.members.names.values())
    names = everyone if target == "all" or number % 4 == 3 else [everyone[number % len(everyone)]]
    began = trio.current_time()
    match target:
        case "restart":
            async with harness.killing_processes(names):
                harness.set_clocks(names, jump_s)
            await trio.sleep(seconds)
        case "strobe":
            for change in range(int(seconds / STROBE_S)):
                harness.set_clocks(names, 0 if change % 2 else jump_s)
                await trio.sleep(STROBE_S)
            harness.set_clocks(names, 0)
        case _:
            harness.set_clocks(names, jump_s)
            await trio.sleep(seconds)
            if names != everyone and abs((await harness.members.wait_for_leader()).skew_ms) >= JUMP_SKEW_MS_MIN:
                harness.run.increment_count("jumps seen by the leader")
            harness.set_clocks(names, 0)
            await trio.sleep(seconds)
    await harness.wait_for_writes_to_resume(began)
    await harness.wait_for_cluster_recovery()
    ended = trio.current_time()
    if target != "restart":
        harness.run.add_sample("terms", await harness.count_new_raft_terms(leader))
    harness.run.add_sample("served_share", harness.load.progress.share_of_time_with_writes(began, ended))
    harness.say(f"{number + 1}: clock fault `{target}`, shifted by {jump_s:+g} s on {', '.join(names)}")
    return began


type _LeaderPoll = tuple[float, float, MemberStatus]
"""One poll of the leader: the time of the request, the time of the response, and the leader's status. The status was
taken between those two times."""


async def _monitor_state_time(harness: Harness[ClusterProcesses]) -> None:
    """Check until cancelled that the leader's state time (the metadata's clock) never runs backwards, and never runs
    faster than twice the real time."""
    before: _LeaderPoll | None = None
    while True:
        sent = trio.current_time()
        leader = find_majority_leader(await harness.members.statuses(), len(harness.members.names))
        if leader is not None:
            now = (sent, trio.current_time(), leader)
            if before is not None:
                _check_state_time_step(harness, before, now)
            before = now
        await trio.sleep(POLL_S)


def _check_state_time_step(harness: Harness[ClusterProcesses], before: _LeaderPoll, now: _LeaderPoll) -> None:
    passed_ms = (now[1] - before[0]) * 1000
    advanced_ms = now[2].state_time_ms - before[2].state_time_ms
    slack_ms = 1 if now[2].term == before[2].term else SLACK_MS
    if advanced_ms < -slack_ms:
        harness.record_violation(
            f"the metadata's clock (state time) ran backwards by {-advanced_ms} ms within {passed_ms:.0f} ms: {now[2]}"
        )
    # The metadata's clock may jump ahead after a restart of all members, because the first leader then sets that clock
    # from its own wall clock.
    if advanced_ms > 2 * passed_ms + slack_ms and harness.run.target != "restart":
        harness.record_violation(
            f"the metadata's clock (state time) jumped ahead by {advanced_ms} ms within {passed_ms:.0f} ms: {now[2]}"
        )


def find_timestamp_order_violations(objects: Sequence[ObjectEntry], began: datetime) -> list[str]:
    """Return a violation message for each object that has an earlier timestamp than the object written before it.

    One kind of backward step is allowed: from the timestamp of a clock that was far ahead to a timestamp after `began`,
    the start of the run.
    """
    ordered = sorted(objects, key=attrgetter("revision"))
    dated = [(datetime.fromisoformat(each.created), each) for each in ordered]
    return [
        f"{later} has an earlier timestamp than {earlier}, although it was written later"
        for (before, earlier), (after, later) in pairwise(dated)
        if after < before and not began <= after <= before - timedelta(milliseconds=JUMP_SKEW_MS_MIN)
    ]
