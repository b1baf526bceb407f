"""Loses commands of rewrites, and sends old ones again at the worst moment: between two commands on the same version,
as new commands, and past the lease. That is worse than any late message."""

from collections import defaultdict
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from chaos.sim.chunks.metadata import MetadataClient, State
from chaos.sim.chunks.world import Process, World
from cluster.errors import OutcomeUnknown, TrilithError
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.rewrites import Rewrite, StagePart


class ReplayingClient(MetadataClient):
    """The client of one process."""

    def __init__(self, world: World, process: Process, state: State) -> None:
        super().__init__(world, process, state)
        self._lost: defaultdict[int, list[StagePart | Rewrite]] = defaultdict(list)  # by the version's revision

    async def commit[R](self, command: Command[R], *, deadline: float, **more: Any) -> R:
        """Apply a command, perhaps after an old one."""
        if isinstance(command, StagePart | Rewrite):
            world, lost = self._world, self._lost[command.revision]
            if lost and world.disturbed(0.4):
                with suppress(TrilithError):
                    await super().commit(replace(world.random.choice(lost), epoch=0), deadline=deadline)
            if world.disturbed(0.15):
                lost.append(command)
                raise OutcomeUnknown("OutcomeUnknown", "the command may have been applied")
        return await super().commit(command, deadline=deadline, **more)
