"""What all actions share: the connections to the cluster, and the risks of a plan.

`plan_...` reads the cluster and changes nothing. `apply_...` carries out a plan, and refuses its risk unless the caller
accepts it. A plan describes one moment, so plan again after a wait. Every function that takes an `Admin` also raises
the errors of the metadata client.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import trio

from api.client.progress import Meter
from api.core.data.nodes import Nodes
from chunkd.protocol.hash_lists import HashLists
from cluster.config import Config
from cluster.errors import Refused
from cluster.identity import operator_identity
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient, Metadata
from metaraft.protocol.model import SpaceInfo


@asynccontextmanager
async def connected(config: Config) -> AsyncIterator[tuple[MetaClient, Nodes]]:
    """Connect, and wait until every chunk daemon has responded or timed out. Raises Refused (BadKeys)."""
    me = operator_identity(config)
    meta = MetaClient(config, me)
    nodes = Nodes.of(config, me, meta, HashLists(0))  # a command reads each chunk once, so a cache would not help
    async with trio.open_nursery() as nursery:
        await nursery.start(meta.run)
        await nursery.start(nodes.run)
        with trio.move_on_after(config.timings.connect_s + config.timings.reconnect_s):
            await nodes.wait_answered()
        yield meta, nodes
        nursery.cancel_scope.cancel()


class Admin:
    """Open connections to the metadata and the chunk daemons. Scans report to `progress`."""

    def __init__(self, config: Config, meta: Metadata, nodes: Nodes, progress: Meter | None = None) -> None:
        self.config = config
        self.meta = MetaCalls(meta, config.timings)
        self.nodes = nodes
        self.progress = progress or Meter(None)

    async def space(self) -> SpaceInfo:
        """The current revision and disks."""
        return await self.nodes.space.read(since=trio.current_time())


class Risk(msgspec.Struct, frozen=True):
    """Why an action is refused, with the code of the refusal and what to do instead."""

    refusal_code: str
    reason: str
    advice: str


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The base of plans. `warnings` name losses of protection that do not stop the action."""

    risk: Risk | None = None
    warnings: tuple[str, ...] = ()

    def refuse_risk(self, *, accepted: bool = False) -> None:
        """Raises Refused if there is a risk that is not accepted."""
        if self.risk is not None and not accepted:
            raise Refused(self.risk.refusal_code, f"{self.risk.reason}. {self.risk.advice}")


class Observer:
    """Learns what an action does while the action runs. This base class ignores everything, and confirms everything."""

    def line(self, text: str) -> None:
        """A line of the result."""

    def note(self, text: str) -> None:
        """A message about the progress, or advice."""

    def warn(self, plan: Plan) -> None:
        """A plan with its warnings and its risk, before it is applied."""

    def confirm(self) -> None:
        """The action has described a change that cannot be undone. Raise Refused to prevent that change."""


UNOBSERVED = Observer()
