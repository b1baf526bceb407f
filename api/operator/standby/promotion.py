"""The part of a promotion that the running standby does, and the fencing of the old primary afterwards."""

import signal
from contextlib import suppress
from pathlib import Path

import trio
from msgspec.structs import replace

from api.core.data.nodes import Nodes
from api.core.data.space import disks_in_use
from api.operator.process import ApiProcessState
from api.operator.schema import Promotion, StandbyFacts
from api.operator.standby.facts import describe_standby
from api.operator.standby.follower import Follower
from api.operator.standby.link import PrimaryLink
from api.operator.standby.protocol import Fence
from api.runtime.http.timestamps import iso_time_in_seconds
from cluster.config import Config
from cluster.errors import Refused, TrilithError, Unavailable, suppress_refused
from cluster.idle import TICK_S, is_avoiding_drive_access
from cluster.local.standby import StandbyRecord, StandbyStage, read_standby_record, write_standby_record
from cluster.local.supervisor import PID_FILE, RUN_NAME, wait_until_host_files_saved
from cluster.log import get_logger
from cluster.process import find_process_by_pid_file
from cluster.tasks import in_thread
from cluster.text import plural
from metaraft.protocol.client import MetaClient
from metaraft.recovery.sources import describe_changes

CATCH_UP_S_MAX = 10.0
"""A planned promotion fences the primary only after it has applied all earlier changes within this time, because no
site serves clients from the fence until the end."""

STEP_S = 5.0
"""How long one request for a promotion waits for the primary, and then for the last entries."""

FENCE_RETRY_S = 2.0
_NAMES_MAX = 10
_UPLOADS = ("PutObject", "PutPart", "CreateUpload", "CompleteUpload")

_log = get_logger("standby")


async def run_standby(config: Config, meta: MetaClient, nodes: Nodes, process: ApiProcessState) -> None:
    """Follow the primary until cancelled. On a promoted server, call the old primary until it is fenced."""
    record = read_standby_record(config.base)
    assert record is not None
    async with PrimaryLink(record.token, record.secret, config.cluster_id) as link:
        if record.stage == "following":
            follower = await in_thread(Follower, config, meta, nodes, record, link)
            process.standby = RunningStandby(config, follower)
            await follower.run()
        elif record.stage == "promoting":
            _restart_server(config)
        while record.stage == "promoted":
            process.unfenced = link.token.name, link.token.origins[0]
            with suppress(TrilithError, OSError):
                # Without the credential, the site was set up again, or its operator has chosen to let it serve.
                with suppress_refused("InvalidStandbyToken", "StandbyPromoted"):
                    await link.call(Fence(), int)
                    _log.info("old_primary_fenced")
                await in_thread(record_stage, config, record, "done")
                break
            await trio.sleep(FENCE_RETRY_S)
            # A change of the file wakes this process.
            if not is_avoiding_drive_access() and (record := read_standby_record(config.base)) is None:
                break
        process.unfenced = None


class RunningStandby:
    """The standby as the operator API sees it."""

    def __init__(self, config: Config, follower: Follower) -> None:
        self._config = config
        self._follower = follower
        self._finishing = trio.Lock()  # the request of a killed command may still be running
        self._fence: tuple[int, float] | None = None  # an index that covers the fence, and the time of the fence

    def facts(self) -> StandbyFacts:
        follower, link = self._follower, self._follower.link
        silent_s = None if follower.polled_at is None else trio.current_time() - follower.polled_at
        facts = describe_standby(link.token.name, follower.report(), silent_s, follower.now_ms, link.bytes_per_s)
        return replace(facts, primary=link.token.origins[0], received_bytes=link.received_bytes, is_plain=link.is_plain)

    async def promote(self, *, force: bool, plan: bool) -> Promotion:
        """Do the next step of a promotion. The last step restarts the server, which then becomes the primary.

        Raises Refused (StandbyIncomplete) if data would be missing, and without `force` the errors of the link.
        """
        follower = self._follower
        await self._require_promotable(force=force)
        if plan:
            return self._describe(is_done=False)
        is_drained = False
        if force:
            with suppress(TrilithError), trio.move_on_after(2 * STEP_S):
                is_drained = await self._fence_and_drain(timeout_s=STEP_S)
        elif self._fence is None and not await self._catch_up():
            if problem := follower.problem():
                raise Unavailable("StandbyBehind", f"the standby cannot catch up: {problem}")
            return self._describe(is_done=False)
        elif not (is_drained := await self._fence_and_drain()):
            return self._describe(is_done=False)
        await self._require_promotable(force=force)
        follower.progress.disks = tuple(disks_in_use(await follower.admin.read_space()))
        await follower.save_progress()
        with trio.CancelScope(shield=True):
            await follower.stop()
            try:
                async with self._finishing:
                    await in_thread(record_stage, self._config, follower.record, "promoting")
            finally:  # after an error, the restart continues following
                _restart_server(self._config)
        return replace(self._describe(is_done=True), is_lossless=is_drained)

    async def _require_promotable(self, *, force: bool) -> None:
        follower = self._follower
        if not follower.complete_ms:
            raise Refused("StandbyIncomplete", "the standby has not finished its first copy; see `trilith status`")
        if await in_thread(follower.files.has_running_drill):
            raise Refused("DrillUnderWay", "a drill is running; wait for it, or stop it")
        await in_thread(follower.files.open_setups, follower.progress.setups)
        if not force and (damage := self._describe_damage()):
            raise Refused("StandbyIncomplete", f"the standby is incomplete: {damage}. --force promotes it anyway")

    def _describe_damage(self) -> str:
        missing = len(self._follower.progress.missing)
        return self._follower.damage() or f"it lacks {plural(missing, 'chunk')}" * bool(missing)

    async def _catch_up(self) -> bool:
        """Return whether the standby applies all changes up to this moment within `CATCH_UP_S_MAX`."""
        follower, began_ms = self._follower, self._follower.now_ms
        follower.poll_soon()
        with trio.move_on_after(CATCH_UP_S_MAX):
            while follower.is_copying or follower.complete_ms < began_ms:  # noqa: ASYNC110
                await trio.sleep(0.05)
            return True
        return False

    async def _fence_and_drain(self, timeout_s: float = 6 * STEP_S) -> bool:
        """Fence the primary, and return whether the standby has applied all its writes within `STEP_S`."""
        follower = self._follower
        with trio.move_on_after(timeout_s) as waiting:  # each step fences, which notices a primary that has gone
            index = await follower.link.call(Fence(), int)
        if waiting.cancelled_caught:
            raise Unavailable("PrimaryUnreachable", "the primary does not respond")
        self._fence = index, fenced_at = self._fence or (index, trio.current_time())
        follower.poll_soon()
        with trio.move_on_after(STEP_S):
            await trio.sleep_until(fenced_at + TICK_S + 1)  # idle API processes of the primary see the fence by then
            while not follower.has_changes_up_to(index):  # noqa: ASYNC110
                await trio.sleep(0.05)
            return True
        return False

    def _describe(self, *, is_done: bool) -> Promotion:
        follower, report = self._follower, self._follower.report()
        changes = sorted(describe_changes(follower.backlog.entries), key=lambda one: one.startswith(_UPLOADS))
        return Promotion(
            is_done=is_done,
            complete_until=iso_time_in_seconds(report.complete_ms),
            behind_bytes=report.behind_bytes,
            unapplied=len(changes),
            unapplied_names=changes[:_NAMES_MAX],
            damage=self._describe_damage(),
            problem=follower.problem(),
            has_fenced=self._fence is not None,
        )


def record_stage(config: Config, record: StandbyRecord, stage: StandbyStage) -> None:
    """Store the stage on the drives of the running server. Blocks."""
    write_standby_record(config.base, replace(record, stage=stage))
    wait_until_host_files_saved(Path(config.base))


def _restart_server(config: Config) -> None:
    if supervisor := find_process_by_pid_file(Path(config.base, RUN_NAME, PID_FILE)):
        supervisor.send_signal(signal.SIGUSR2)
