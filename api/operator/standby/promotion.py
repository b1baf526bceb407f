"""The part of a promotion that the running standby does.

* The standby stores the number of a **handover**, fences the primary with it, and applies the last changes. It then
  stores the stage `promoting`, which decides the promotion.
* A handover continues without the command that began it. It is given up after a failure or a restart, unless that stage
  was stored. Only then does the standby lift the fence. So the two sites never both serve, and one of them does as soon
  as they have contact.

A planned promotion has four steps:

1. The standby applies the changes that were made before the command, and commits `FenceCluster` at the primary. From
   that entry on, the state machine refuses the commands of clients, and `api.operator.standby.gate` their reads.
2. The standby applies the log up to the fence, stores the stage `promoting`, and restarts the server. If it gives up,
   it commits `LiftFence` instead. The handover's number makes late messages harmless.
3. The start writes the primary's keys and settings, and moves the replica into the member's place
   (`metaraft.backup.promotion`). A start after a crash repeats this step.
4. The new primary makes the fence final. Only then does the old one fail `/minio/health/cluster/read`, because a load
   balancer would otherwise cut the standby's link. Below level 8, the first fence is already final.

No step visits objects or chunks. Reads find the files on disks that the rows do not list, and the next replica scan
corrects the rows. The new cluster has the standby's cluster id. It records the old one's id and last applied entry,
from which the old primary lists its unreplicated changes.
"""

import math
import signal
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import trio
from msgspec.structs import replace

from api.core.data.nodes import Nodes
from api.core.data.space import disks_in_use
from api.operator.process import ApiProcessState
from api.operator.schema import Promotion, StandbyFacts
from api.operator.standby.facts import describe_standby
from api.operator.standby.fencing import RETRY_S, fence_old_primary
from api.operator.standby.follower import Follower
from api.operator.standby.lag import monotonic_s
from api.operator.standby.link import PrimaryLink
from api.operator.standby.protocol import Fence, FenceResponse, GiveUp, HandoverBegun
from api.runtime.http.timestamps import iso_time_in_seconds
from cluster.config import Config
from cluster.errors import Refused, TrilithError, Unavailable, suppress_refused
from cluster.idle import TICK_S
from cluster.local.standby import RESTARTING_PID_FILE, read_standby_record, store_standby_record
from cluster.local.supervisor import PID_FILE, RUN_NAME
from cluster.log import get_logger
from cluster.process import find_process_by_pid_file, read_pid, write_pid
from cluster.tasks import in_thread
from cluster.text import plural
from metaraft.protocol.client import MetaClient
from metaraft.protocol.command_and_query import Done
from metaraft.recovery.changes import ChangeLister

CATCH_UP_S_MAX = 10.0
"""A planned promotion fences the primary only after it has applied all earlier changes within this time, because no
site serves clients from the fence until the end."""

STEP_S = 5.0
"""How long a request waits for a handover, a handover for a problem to pass, and a forced one for each of its steps."""

_FINAL_REFUSALS = ("InvalidStandbyToken", "StandbyPromoted", "NoSuchStandby", "LevelTooLow", "InvalidArgument")
"""The primary's responses after which it has no fence that this standby can lift."""


_log = get_logger("standby")


async def run_standby(config: Config, meta: MetaClient, nodes: Nodes, process: ApiProcessState) -> None:
    """Follow the primary until cancelled. On a promoted server, call the old primary until it is fenced."""
    record = read_standby_record(config.base)
    assert record is not None
    async with PrimaryLink(record.token, record.secret, config.cluster_id) as link:
        if record.stage == "following":
            follower = await in_thread(Follower, config, meta, nodes, record, link)
            process.standby = standby = RunningStandby(config, follower)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(follower.run)
                await standby.run()
        elif record.stage == "promoting":
            await in_thread(_restart_server, config)
        else:
            await fence_old_primary(config, meta, record, link, process)


@dataclass
class _Handover:
    """An attempt at a promotion. `index` covers the primary's fence, once the primary has confirmed it."""

    is_forced: bool = False
    index: int | None = None
    is_fence_final: bool = False
    is_drained: bool = False
    error: TrilithError | None = None
    draining: trio.CancelScope = field(default_factory=trio.CancelScope)
    ended: trio.Event = field(default_factory=trio.Event)


class RunningStandby:
    """The standby as the operator API sees it."""

    def __init__(self, config: Config, follower: Follower) -> None:
        self._config = config
        self._follower = follower
        self._record = follower.record
        self._handover: _Handover | None = None
        self._idle = trio.CancelScope()

    async def run(self) -> None:
        """Run the handovers that `promote` begins, until one of them restarts the server."""
        while True:
            with self._idle:
                await self._lift_fence()
                await trio.sleep_forever()
            handover = self._handover
            assert handover is not None
            try:
                await self._fence_and_drain(handover)
            except (TrilithError, OSError) as error:
                handover.error = _given_up_error(error, handover)
                _log.warning("promotion_given_up", reason=str(error))
                self._handover, self._idle = None, trio.CancelScope()
                handover.ended.set()
            else:
                await self._finish(handover)
                return

    def facts(self) -> StandbyFacts:
        follower, link = self._follower, self._follower.link
        silent_s = None if follower.polled_at is None else trio.current_time() - follower.polled_at
        facts = describe_standby(link.token.name, follower.report(), silent_s, follower.lag.read(), link.bytes_per_s)
        return replace(facts, primary=link.token.origins[0], received_bytes=link.received_bytes, is_plain=link.is_plain)

    async def promote(self, *, force: bool, plan: bool) -> Promotion:
        """Begin a promotion, or wait a little for it. At its end the server restarts, and becomes the primary.

        Raises Refused (StandbyIncomplete) if data would be missing, and Unavailable (StandbyBehind, PromotionFailed).
        """
        if self._handover is None or plan:
            await self._require_promotable(force=force)
        if plan:
            return self._describe(is_done=False)
        if self._handover is None and not force and not await self._catch_up():
            if problem := self._follower.problem():
                raise Unavailable("StandbyBehind", f"the standby cannot catch up: {problem}")
            return self._describe(is_done=False)
        handover = self._handover = self._handover or _Handover()
        self._idle.cancel()
        if force and not handover.is_forced:
            handover.is_forced, handover.draining.deadline = True, trio.current_time() + 2 * STEP_S
        with trio.move_on_after(math.inf if force else STEP_S):
            await handover.ended.wait()
        if handover.error is not None:
            raise handover.error
        return replace(self._describe(is_done=handover.ended.is_set()), is_lossless=handover.is_drained)

    async def _require_promotable(self, *, force: bool) -> None:
        follower = self._follower
        if not follower.complete_ms:
            raise Refused("StandbyIncomplete", "the standby has not finished its first copy; see `trilith status`")
        if await in_thread(follower.files.has_running_drill):
            raise Refused("DrillUnderWay", "a drill is running; wait for it, or stop it")
        await in_thread(follower.files.open_setups, follower.progress.setups)
        if not force and (damage := self._describe_damage()):
            raise Refused("StandbyIncomplete", f"the standby is incomplete: {damage}; see `trilith status`")

    def _describe_damage(self) -> str:
        missing = len(self._follower.progress.missing)
        return self._follower.damage() or f"it lacks {plural(missing, 'chunk')}" * bool(missing)

    async def _catch_up(self) -> bool:
        """Return whether the standby applies all changes up to this moment within `CATCH_UP_S_MAX`."""
        follower, began_s = self._follower, monotonic_s()
        follower.poll_soon()
        with trio.move_on_after(CATCH_UP_S_MAX):
            while follower.is_copying or not follower.lag.has_changes_before(began_s):  # noqa: ASYNC110
                await trio.sleep(0.05)
            return True
        return False

    async def _fence_and_drain(self, handover: _Handover) -> None:
        """Fence the primary, and apply all its writes. A forced handover continues without them."""
        follower = self._follower
        self._record = replace(self._record, handover=self._record.handover + 1, may_have_fenced=True)
        await in_thread(store_standby_record, self._config.base, self._record)
        try:
            with handover.draining:
                with trio.move_on_after(STEP_S if handover.is_forced else math.inf):
                    await self._fence(handover)
                if handover.index is not None:
                    await self._drain(handover, handover.index)
        except TrilithError:
            if not handover.is_forced:
                raise
        await self._require_promotable(force=handover.is_forced)
        follower.progress.disks = tuple(disks_in_use(await follower.admin.read_space()))
        await follower.save_progress()

    async def _fence(self, handover: _Handover) -> None:
        response: HandoverBegun | int = await self._follower.link.call(Fence(self._record.handover), FenceResponse)
        handover.is_fence_final = isinstance(response, int)
        handover.index = response if isinstance(response, int) else response.index

    async def _drain(self, handover: _Handover, index: int) -> None:
        follower = self._follower
        follower.poll_soon()
        if handover.is_fence_final:  # the API processes of version 0.5.0 learn of a fence only from their next poll
            await trio.sleep(TICK_S + 1)
        while not follower.has_changes_up_to(index):
            with trio.move_on_after(STEP_S) as waiting:
                while not follower.has_changes_up_to(index):  # noqa: ASYNC110
                    await trio.sleep(0.02)
            if waiting.cancelled_caught and (problem := follower.problem()):
                raise Unavailable("StandbyBehind", f"the standby cannot apply the last changes: {problem}")
        handover.is_drained = True

    async def _finish(self, handover: _Handover) -> None:
        """Store the stage `promoting`, and restart the server.

        After an error, the drives may or may not have that stage. So only the next start can finish or give up.
        """
        with trio.CancelScope(shield=True):
            await self._follower.stop()
            record = replace(self._record, stage="promoting", may_have_fenced=handover.index is not None)
            try:
                await in_thread(store_standby_record, self._config.base, record)
            except (TrilithError, OSError) as error:
                handover.error = Unavailable("NotStored", f"the promotion cannot be stored: {error}")
            handover.ended.set()
            await in_thread(_restart_server, self._config)

    async def _lift_fence(self) -> None:
        """Call the primary until it knows that the last handover was given up."""
        while self._record.may_have_fenced:
            try:
                with suppress_refused(*_FINAL_REFUSALS):
                    await self._follower.link.call(GiveUp(self._record.handover), Done)
            except TrilithError:
                await trio.sleep(RETRY_S)
            else:
                self._record = replace(self._record, may_have_fenced=False)
                with suppress(TrilithError, OSError):  # the next start then repeats the call
                    await in_thread(store_standby_record, self._config.base, self._record)

    def _describe(self, *, is_done: bool) -> Promotion:
        follower, report = self._follower, self._follower.report()
        others = (one for one in ChangeLister().list(follower.backlog.entries) if not one.affects_access)
        changes = [one.text for one in follower.progress.unapplied] + [one.text for one in others]
        return Promotion(
            is_done=is_done,
            complete_until=iso_time_in_seconds(report.complete_ms),
            behind_bytes=report.behind_bytes,
            unapplied=len(changes),
            unapplied_names=changes,
            damage=self._describe_damage(),
            problem=follower.problem(),
            has_fenced=self._handover is not None and self._handover.index is not None,
        )


def _given_up_error(cause: TrilithError | OSError, handover: _Handover) -> Unavailable:
    outcome = "The promotion was given up, and the primary serves as soon as this standby reaches it"
    if handover.is_fence_final:
        outcome = "The primary stays fenced until the promotion is repeated"
    return Unavailable("PromotionFailed", f"{cause.message if isinstance(cause, TrilithError) else cause}. {outcome}")


def _restart_server(config: Config) -> None:
    """Make the supervisor execute its command line again. Blocks."""
    pid_file = Path(config.base, RUN_NAME, PID_FILE)
    if (pid := read_pid(pid_file)) and (supervisor := find_process_by_pid_file(pid_file)):
        with suppress(OSError):
            write_pid(Path(config.home, RESTARTING_PID_FILE), pid)
        supervisor.send_signal(signal.SIGUSR2)
