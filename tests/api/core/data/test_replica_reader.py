"""The choice between replicas, on nodes that follow a script, in virtual time."""

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from math import inf
from pathlib import Path

import trio
from trio.testing import MockClock

from api.core.data.nodes import Nodes
from api.core.data.replica_reader import ReadContext, ReplicaReader
from api.core.data.segments import Segment
from cluster.identity import NodeIdentity
from metaraft.protocol.model import Replicated
from tests.chunkd.daemon import make_config

DATA = bytes(range(200))


class ScriptedNode:
    """A chunk daemon that sends DATA up to a byte, and then nothing."""

    cached_files = None
    on_this_host = False
    connected = True

    def __init__(self, number: int, silent_from: int) -> None:
        self.name = f"n{number}"
        self.disk_id = bytes([number]) * 16
        self._silent_from = silent_from

    @asynccontextmanager
    async def get(self, _chunk_id: bytes, offset: int, length: int, **_: object) -> AsyncIterator[AsyncIterator]:
        async with aclosing(self._pieces(offset, offset + length)) as pieces:
            yield pieces

    async def _pieces(self, start: int, stop: int) -> AsyncIterator[memoryview]:
        for at in range(start, stop, 10):
            if at >= self._silent_from:
                await trio.sleep_forever()
            yield memoryview(DATA[at : at + 10])


class ListSink:
    """Takes everything at once."""

    def __init__(self) -> None:
        self.pieces: list[bytes] = []

    async def ready(self, _linger_s: float = inf) -> bool:
        return True

    async def take(self, piece: memoryview, _linger_s: float = inf) -> bool:
        self.pieces.append(bytes(piece))
        return True


async def test_a_silent_replica_is_skipped_and_the_next_one_continues(autojump_clock: MockClock) -> None:
    config = make_config(Path("/nowhere"))
    silent, interrupted, good = ScriptedNode(1, 0), ScriptedNode(2, 100), ScriptedNode(3, 1000)
    nodes = Nodes([silent, interrupted, good], None, config, NodeIdentity("", ""))
    nodes.back_off_from_daemon(good)  # so the others are tried first
    faults = []
    reader = ReplicaReader(
        Segment(b"chunk", 0, len(DATA), Replicated(3), len(DATA)),
        (silent.disk_id, interrupted.disk_id, good.disk_id),
        memoryview(b""),
        ReadContext(nodes, config.timings, 1, "", lambda _id, node, fault, _reason: faults.append((node.name, fault))),
    )
    sink = ListSink()
    with trio.fail_after(60):
        await reader.read(sink)
    assert b"".join(sink.pieces) == DATA
    assert sorted(faults) == [("n1", "slow"), ("n2", "slow")]
    assert trio.current_time() == 2 * config.timings.slow_replica_s
