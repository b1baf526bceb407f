"""A supervisor whose children are small programs."""

from pathlib import Path

import msgspec
import trio

from cluster.config import ApiConfig, ChunkdConfig, Config, MemberConfig, StewardConfig
from cluster.limits import Timings
from cluster.local.supervisor import SupervisedNode, Supervisor

PORTS = {"api-1": ("127.0.0.1:9000", "0.0.0.0:9001")}
TIMINGS = Timings(restart_backoff_min_s=0.01, restart_backoff_max_s=0.02, shutdown_s=30.0)
SLEEP = ["sleep", "600"]


def config(folder: Path, timings: Timings = TIMINGS, **api: str | bool) -> Config:
    return Config(
        format=1,
        cluster_id="c",
        member=(MemberConfig(name="meta-1", slot=1, incarnation="00" * 16, listen="unix:run/m", directory="meta-1"),),
        chunkd=(ChunkdConfig(name="chunk-1", disk_id="ab" * 16, listen="unix:run/c", directory="chunk-1"),),
        api=(ApiConfig(name="api-1", **api),),  # type: ignore[arg-type]
        steward=(StewardConfig(name="steward-1"),),
        timings=timings,
        base=str(folder),
    )


class Messages:
    """The supervisor's messages to the operator."""

    def __init__(self) -> None:
        self._send, self._receive = trio.open_memory_channel[str](1000)

    def __call__(self, text: str) -> None:
        self._send.send_nowait(text)

    async def next(self) -> str:
        """The next message."""
        return await self._receive.receive()

    def rest(self) -> list[str]:
        """All messages not received yet."""
        texts = []
        while self._receive.statistics().current_buffer_used:
            texts.append(self._receive.receive_nowait())
        return texts


def supervisor(folder: Path, messages: Messages, run: str = "run", /, **commands: list[str]) -> Supervisor:
    """A supervisor whose children run the given programs, by default `sleep`."""
    made = Supervisor(msgspec.structs.replace(config(folder), run=run), say=messages, ports=PORTS)
    for child in made.children:
        child.command = commands.get(role(child), SLEEP)
    return made


def role(child: SupervisedNode) -> str:
    return child.name.partition("-")[0]


def shell(script: str) -> list[str]:
    return ["sh", "-c", script]
