"""The pipe between two tasks: pieces in order, one at a time, and no clean end unless there was one."""

import pytest
import trio
import trio.testing

from api.core.data.pipe import Pipe, pipe_from_bytes
from cluster.errors import Corrupt


async def test_pieces_come_in_order_and_then_the_end(nursery: trio.Nursery) -> None:
    pipe = Pipe()

    async def send() -> None:
        for number in range(5):
            await pipe.send(memoryview(bytes([number])))
        pipe.close()

    nursery.start_soon(send)
    await pipe.wait_for_first_piece()
    assert [bytes(piece) async for piece in pipe] == [b"\0", b"\1", b"\2", b"\3", b"\4"]


async def test_the_writer_sees_when_the_next_piece_is_requested(nursery: trio.Nursery) -> None:
    pipe = Pipe()
    events: list[str] = []

    async def send() -> None:
        await pipe.send(memoryview(b"a"))
        events.append("sent")
        await pipe.wait_until_piece_requested()
        events.append("next requested")
        pipe.close()

    nursery.start_soon(send)
    assert bytes(await anext(pipe)) == b"a"
    await trio.testing.wait_all_tasks_blocked()
    assert events == ["sent"]
    assert [piece async for piece in pipe] == []
    assert events == ["sent", "next requested"]


async def test_a_cancelled_send_passes_nothing_on(autojump_clock: trio.abc.Clock) -> None:
    pipe = Pipe()
    with trio.move_on_after(1):
        await pipe.send(memoryview(b"lost"))
    pipe.close()
    assert [piece async for piece in pipe] == []


async def test_an_error_follows_the_pieces_before_it(nursery: trio.Nursery) -> None:
    pipe = Pipe()

    async def send() -> None:
        await pipe.send(memoryview(b"a"))
        pipe.close(Corrupt("NoGoodCopy", "none"))

    nursery.start_soon(send)
    await pipe.wait_for_first_piece()
    assert bytes(await anext(pipe)) == b"a"
    for _ in range(2):
        with pytest.raises(Corrupt):
            await anext(pipe)


async def test_an_error_before_the_first_piece_is_raised_there() -> None:
    pipe = Pipe()
    pipe.close(Corrupt("NoGoodCopy", "none"))
    with pytest.raises(Corrupt):
        await pipe.wait_for_first_piece()


@pytest.mark.parametrize(("data", "pieces"), [(b"", []), (b"abc", [b"abc"])])
async def test_a_filled_pipe_has_all_bytes_in_one_piece(data: bytes, pieces: list[bytes]) -> None:
    assert [bytes(piece) async for piece in pipe_from_bytes(data)] == pieces
