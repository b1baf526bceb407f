"""The choice between replicas, on nodes that follow a script, in virtual time."""

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from math import inf
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock

from api.core.data.nodes import Nodes
from api.core.data.replica_reader import ReadContext, ReplicaReader
from api.core.data.segments import Segment
from api.core.data.stripe_sources import DecodingWindow, StripeFragmentReader
from cluster.identity import NodeIdentity
from cluster.limits import BLOCK_BYTES, MIB
from metaraft.protocol.model import ErasureCoded, Replicated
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


class SlowNode(ScriptedNode):
    """A chunk daemon that waits before each response, and then sends zeros."""

    def __init__(self, number: int, wait_s: float) -> None:
        super().__init__(number, len(DATA))
        self._wait_s = wait_s

    async def _pieces(self, start: int, stop: int) -> AsyncIterator[memoryview]:
        await trio.sleep(self._wait_s)
        yield memoryview(bytes(stop - start))


@pytest.mark.parametrize("hanging", range(3))
@pytest.mark.parametrize("is_stripe", [False, True], ids=["replicas", "fragments"])
async def test_a_read_does_not_wait_for_a_hanging_disk_when_the_healthy_ones_are_always_slow(
    autojump_clock: MockClock, hanging: int, is_stripe: bool
) -> None:
    config = make_config(Path("/nowhere"))
    slow_s = 1.5 * config.timings.slow_replica_s
    daemons = [SlowNode(number, inf if number == hanging else slow_s) for number in range(3)]
    holders = tuple(one.disk_id for one in daemons)
    context = ReadContext(Nodes(daemons, None, config, NodeIdentity("", "")), config.timings, 1, "", lambda *_: None)
    with trio.fail_after(60):  # a scripted disk hangs forever
        if is_stripe:
            fragments = [SimpleNamespace(fragment_id=b"", holders=(one,)) for one in holders]
            stripe = SimpleNamespace(
                scheme=ErasureCoded(2, 1), size=MIB, fragments=fragments, holders=[one.holders for one in fragments]
            )
            window = DecodingWindow(SimpleNamespace(view=memoryview(bytearray(MIB))), 0, BLOCK_BYTES)
            await StripeFragmentReader(stripe, context, AsyncMock(return_value=stripe)).fill_decoding_window(window)
            assert window.sources.keys() == {0, 1, 2} - {hanging}
        else:
            segment, sink = Segment(b"chunk", 0, 100, Replicated(3), 100), ListSink()
            await ReplicaReader(segment, holders, memoryview(b""), context).read(sink)
            assert sink.pieces == [bytes(100)]
    assert trio.current_time() <= 3 * config.timings.slow_replica_s + 2 * slow_s
