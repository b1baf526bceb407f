"""Clients that connect and do nothing cost a server nothing that it does not get back (S26)."""

import os
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
import trio
import trio.testing

from api.runtime.server.connection_limits import HEAD_TIMEOUT_S, LINGER_S
from cluster.limits import Limits
from cluster.process import raise_open_files_limit
from tests.api.lone_process import configuration, running, status
from tests.api.runtime.server.local_server import GET, Edge, edge, read_answer
from tests.descriptors import watch_descriptors
from tests.polling import until
from tests.steady import SteadyClock

BEGUN = (
    b"",
    b"GET /minio/he",
    b"GET /minio/health/live HTTP/1.1\r\nHost: x\r\n\r\n",
    b"PUT /anns/k HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhel",
    b"PUT /anns/k HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhel",
)
"""What a client sends before it does nothing more."""


def descriptors(process: int) -> int:
    """The number of open descriptors of a process."""
    return len(os.listdir(f"/proc/{process}/fd"))


def threads(process: int) -> int:
    """The number of threads of a process."""
    return len(os.listdir(f"/proc/{process}/task"))


@pytest.mark.slow
async def test_s26_idle_sockets_leave_no_task_and_no_descriptor(clock: SteadyClock) -> None:
    """The server ends all of them, and serves others meanwhile."""
    limits = Limits()
    async with edge() as server:
        await serves(server)
        await until(lambda: not server.connections.open)
        tasks, opened = await living_tasks(), watch_descriptors()
        sockets = [await server.connect() for _ in range(500)]
        for number, stream in enumerate(sockets):
            await stream.send_all(BEGUN[number % len(BEGUN)])
        await until(lambda: len(server.connections.open) >= len(sockets))
        await serves(server)
        for step_s in (HEAD_TIMEOUT_S, limits.body_idle_s, limits.keep_alive_s, LINGER_S, LINGER_S):
            await trio.testing.wait_all_tasks_blocked(0.01)
            clock.jump(step_s)
        await until(lambda: not server.connections.open, timeout_s=20)
        await serves(server)
        for stream in sockets:
            await stream.aclose()
        await until(lambda: not server.connections.open)
        assert await living_tasks() == tasks
        assert opened() == []


async def living_tasks() -> int:
    """The number of tasks, after those that are ending have ended."""
    await trio.testing.wait_all_tasks_blocked(0.05)
    return trio.lowlevel.current_statistics().tasks_living


async def serves(server: Edge) -> None:
    """Check that a request is answered."""
    async with await server.connect() as stream:
        await stream.send_all(GET + b"\r\n")
        assert (await read_answer(stream))[0] == 200


SOCKETS = 5000
WEIGHTS = (9, 1, 9, 1, 1)
"""How many clients begin with each of BEGUN: the server ends most of them within seconds, but the first and the third
only after `keep_alive_s`."""

_WITHOUT_IDLE_THREADS = "from trio._core import _thread_cache\n_thread_cache.IDLE_TIMEOUT = 0.05\n"
"""Trio keeps an idle thread for 10 s, and two periodic jobs of an API coincide every 10 s. With that timeout, an API
without any client has one or two idle threads by chance."""


@pytest.mark.probe
@pytest.mark.parametrize("seconds", [15, pytest.param(600, marks=pytest.mark.soak)])
async def test_s26_5000_idle_sockets_leave_no_descriptor_and_no_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seconds: int
) -> None:
    """In an API process. Clients come again when it ends their connection; there are more of them than it accepts."""
    raise_open_files_limit()
    (tmp_path / "sitecustomize.py").write_text(_WITHOUT_IDLE_THREADS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with running(configuration(tmp_path)) as (process, ready, _):
        port, url = int(ready["object"].rpartition(":")[2]), ready["object"] + "/minio/health/live"
        assert await trio.to_thread.run_sync(status, url) == 200
        await trio.sleep(2)
        await until(lambda: threads(process.pid) == 1)
        files, most = descriptors(process.pid), 0

        async def be_idle(number: int) -> None:
            [begun] = Random(number).choices(BEGUN, WEIGHTS)
            while True:
                with suppress(OSError, trio.BrokenResourceError):  # refused, ended or not accepted in time
                    async with trio.SocketStream(trio.socket.socket()) as stream:
                        await stream.socket.bind((f"127.0.0.{1 + number % 5}", 0))
                        await stream.socket.connect(("127.0.0.1", port))
                        await stream.send_all(begun)
                        while await stream.receive_some(1000):
                            pass
                await trio.sleep(1)

        with trio.move_on_after(600) as idling:
            async with trio.open_nursery() as nursery:
                for number in range(SOCKETS):
                    nursery.start_soon(be_idle, number)
                while True:
                    await trio.sleep(1)
                    assert process.poll() is None
                    most = max(most, descriptors(process.pid))
                    if most > 4000:  # the seconds count from here, however busy the machine is
                        idling.deadline = min(idling.deadline, trio.current_time() + seconds)
        assert most > 4000, "they were connected"
        await until(
            lambda: (descriptors(process.pid) - files, threads(process.pid) - 1),
            lambda more: max(more) <= 0,
            timeout_s=30,
        )
        assert await trio.to_thread.run_sync(status, url) == 200
