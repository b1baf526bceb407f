"""The cluster whose buckets are replicated."""

from dataclasses import dataclass

import trio

from api.access.call import Call
from api.access.principal import Principal
from api.operations.object_reads import Reads
from cluster.limits import Timings
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Command, Query

_STEWARD = Principal("", "root", "steward")


@dataclass(frozen=True, slots=True)
class Cluster:
    """This cluster, as the steward of one epoch sees it."""

    cluster_id: str
    meta: Metadata
    reads: Reads
    timings: Timings
    epoch: int

    def deadline(self) -> float:
        return trio.current_time() + self.timings.metadata_deadline_s

    def new_call(self) -> Call:
        return Call(_STEWARD, self.deadline(), "")

    async def read[A](self, query: Query[A]) -> A:
        return await self.meta.read(query, deadline=self.deadline())

    async def commit(self, command: Command[object]) -> None:
        await self.meta.commit(command, deadline=self.deadline())
