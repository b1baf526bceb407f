"""Delivers the final fence from a promoted standby to its old primary."""

import trio
from msgspec.structs import replace

from api.operator.process import ApiProcessState, PendingFence
from api.operator.standby.link import PrimaryLink
from api.operator.standby.lost import collect_lost_changes
from api.operator.standby.protocol import Fence, FenceResponse
from cluster.config import Config
from cluster.errors import Refused, TrilithError
from cluster.idle import is_avoiding_drive_access
from cluster.local.standby import StandbyRecord, read_standby_record, store_standby_record
from cluster.log import get_logger
from cluster.tasks import in_thread
from metaraft.protocol.client import MetaClient

RETRY_S = 2.0

_UNREACHABLE = "this site cannot reach it"
_REFUSALS = {
    "InvalidStandbyToken": "it refuses the fence, because it was restored or recovered, or has removed this standby",
    "StandbyPromoted": "another standby has replaced it too",
}

_log = get_logger("standby")


async def fence_old_primary(
    config: Config, meta: MetaClient, record: StandbyRecord, link: PrimaryLink, process: ApiProcessState
) -> None:
    """Call the old primary until it is fenced, it has become a standby, or an operator ends the calls."""
    cause = "" if record.may_have_fenced else _UNREACHABLE
    while record.stage == "promoted":
        process.pending_fence = PendingFence(link.token.name, link.token.origins[0], cause)
        try:
            if refusal := await _send_fence(config, meta, record, link):
                cause = refusal
                if record.may_have_fenced:  # an operator has lifted the fence of the handover
                    await in_thread(store_standby_record, config.base, record := replace(record, may_have_fenced=False))
            else:
                await in_thread(store_standby_record, config.base, replace(record, stage="done"))
                _log.info("old_primary_fenced")
                break
        except (TrilithError, OSError) as error:
            cause = cause and _describe_failure(error)
        process.pending_fence = PendingFence(link.token.name, link.token.origins[0], cause)
        await trio.sleep(RETRY_S)
        if not is_avoiding_drive_access():  # a change of the file wakes this process
            record = read_standby_record(config.base) or replace(record, stage="done")
    process.pending_fence = None


def _describe_failure(error: TrilithError | OSError) -> str:
    if isinstance(error, TrilithError) and error.code == "PrimaryUnreachable":
        return _UNREACHABLE
    return f"the last attempt has failed ({error.message if isinstance(error, TrilithError) else error})"


async def _send_fence(config: Config, meta: MetaClient, record: StandbyRecord, link: PrimaryLink) -> str:
    """Fence the old primary, and read the changes that only it has. Return the reason why it refuses, or the empty
    string. Raises the errors of `collect_lost_changes`."""
    try:
        try:  # the final fence comes last, because a load balancer then cuts the link
            await link.call(Fence(record.handover), FenceResponse)
        except Refused:
            await link.call(Fence(), int)
        await collect_lost_changes(config, meta, link)
        await link.call(Fence(), int)
    except Refused as error:
        if error.code != "NotPrimary":  # a site that has become a standby needs no fence
            return _REFUSALS.get(error.code, f"it refuses the fence ({error.message})")
    return ""
