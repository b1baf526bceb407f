"""A metadata client that loses rewrite commands, and replays them later at the worst moment.

A lost command is replayed between two commands on the same object version, as a new command that bypasses the check of
the steward's lease. That is worse than any delayed message.
"""

from collections import defaultdict
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from chaos.sim.chunks.metadata import MetadataClient, SimulatedMetadata
from chaos.sim.chunks.world import Process, World
from cluster.errors import OutcomeUnknown, TrilithError
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.rewrites import Rewrite, StagePart


class ReplayingClient(MetadataClient):
    """The metadata client of one process, which loses some rewrite commands and replays them later."""

    def __init__(self, world: World, process: Process, state: SimulatedMetadata) -> None:
        super().__init__(world, process, state)
        # The lost rewrite commands, keyed by the metadata revision of the object version that they change.
        self._lost: defaultdict[int, list[StagePart | Rewrite]] = defaultdict(list)

    async def commit[R](self, command: Command[R], *, deadline: float, **more: Any) -> R:
        """Commit a command. A rewrite command may be preceded by the replay of a lost command, or may be lost
        itself."""
        if isinstance(command, StagePart | Rewrite):
            world, lost = self._world, self._lost[command.revision]
            if lost and world.should_inject_fault(0.4):
                with suppress(TrilithError):
                    await super().commit(replace(world.random.choice(lost), epoch=0), deadline=deadline)
            if world.should_inject_fault(0.15):
                lost.append(command)
                raise OutcomeUnknown("OutcomeUnknown", "the command may have been applied")
        return await super().commit(command, deadline=deadline, **more)
