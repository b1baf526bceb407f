"""The parts that all administrative actions share: the connections to the cluster, and plans with their risks.

A `plan_...` function reads the cluster and changes nothing. An `apply_...` function carries out a plan, and fails if
the plan has a risk that the caller has not accepted. A plan describes one moment, so plan again after a wait. Every
function with an `Admin` parameter also raises the errors of the metadata client.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import trio

from api.client.progress import ProgressMeter
from api.core.data.nodes import Nodes
from chunkd.protocol.hash_lists import HashListCache
from cluster.config import Config
from cluster.errors import Refused
from cluster.identity import operator_identity
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient, Metadata
from metaraft.protocol.model import SpaceInfo


@asynccontextmanager
async def connect_to_cluster(config: Config, *, for_backup: bool = False) -> AsyncIterator[tuple[MetaClient, Nodes]]:
    """Connect to the members and the chunk daemons, and wait until every daemon has responded or timed out.

    `for_backup` is as for `MetaClient`. Raises Refused (BadKeys) if the host's keys cannot be loaded.
    """
    me = operator_identity(config)
    meta = MetaClient(config, me, for_backup=for_backup)
    # The cache of chunk hash lists has size 0, because an administrative command reads each chunk only once.
    nodes = Nodes.from_config(config, me, meta, HashListCache(0))
    async with trio.open_nursery() as nursery:
        await nursery.start(meta.run)
        await nursery.start(nodes.run)
        with trio.move_on_after(config.timings.connect_s + config.timings.reconnect_s):
            await nodes.wait_for_first_status()
        yield meta, nodes
        nursery.cancel_scope.cancel()


class Admin:
    """The open connections to the metadata and the chunk daemons. Scans report their progress to `progress`."""

    def __init__(self, config: Config, meta: Metadata, nodes: Nodes, progress: ProgressMeter | None = None) -> None:
        self.config = config
        self.meta = MetaCalls(meta, config.timings)
        self.nodes = nodes
        self.progress = progress or ProgressMeter(None)

    async def read_space(self) -> SpaceInfo:
        """Read the current metadata revision and the registered disks."""
        return await self.nodes.space.read(since=trio.current_time())


class Risk(msgspec.Struct, frozen=True):
    """The reason why an administrative action is unsafe, with the error code for refusing the action and advice on what
    to do instead."""

    refusal_code: str
    reason: str
    advice: str


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The base class of plans. `warnings` describe losses of redundancy that do not prevent the action."""

    risk: Risk | None = None
    warnings: tuple[str, ...] = ()

    def raise_if_risky(self, *, accepted: bool = False) -> None:
        """Fail if the plan has a risk that is not `accepted`, by raising Refused with the risk's code."""
        if self.risk is not None and not accepted:
            raise Refused(self.risk.refusal_code, f"{self.risk.reason}. {self.risk.advice}")


class ActionObserver:
    """Receives the output of an action while it runs. This base class discards the output and confirms every change."""

    def result_line(self, text: str) -> None:
        """Receive one line of the action's result."""

    def notice(self, text: str) -> None:
        """Receive a progress message or a piece of advice."""

    def warn_about_plan(self, plan: Plan) -> None:
        """Receive a plan, with its warnings and its risk, before the plan is applied."""

    def confirm(self) -> None:
        """Confirm an irreversible change that the action has just described. Raise Refused to prevent the change."""


class LineCollector(ActionObserver):
    """Keeps the lines of an action's result, for a response of the operator API."""

    def __init__(self) -> None:
        self.lines: tuple[str, ...] = ()

    def result_line(self, text: str) -> None:
        self.lines += (text,)


SILENT_OBSERVER = ActionObserver()
