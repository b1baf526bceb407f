"""Members as real processes: killed, paused, on a failing disk, and never unpickling."""

import errno
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

from cluster.config import FILE_NAME, Config
from cluster.errors import OutcomeUnknown, Unavailable
from cluster.exit_codes import RoleExit
from metaraft.protocol.client import MetaClient
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.queries.buckets import GetBucket, ListBuckets
from metaraft.protocol.queries.objects import ListObjects
from tests.load import load_in_tasks
from tests.metaraft.cluster import (
    Processes,
    bucket_names,
    client_of,
    cluster_folder,
    equal_rows,
    led_by,
    new_bucket,
    processes_of,
    soon,
)
from tests.metaraft.metadata import put
from tests.metaraft.server.no_pickle import UNPICKLED
from tests.polling import until
from trilith import __version__

pytestmark = pytest.mark.probe

NO_PICKLE = [
    "-c",
    "import sys; sys.path.insert(0, '.'); from tests.metaraft.server.no_pickle import main; sys.exit(main())",
]
FAILING = ["-c", "import sys; sys.path.insert(0, '.'); from tests.metaraft.failing_disk import main; sys.exit(main())"]


@asynccontextmanager
async def running(program: list[str] | None = None) -> AsyncIterator[tuple[Config, Processes, MetaClient]]:
    with cluster_folder() as config, processes_of(config, program) as processes:
        processes.start(1, 2, 3)
        async with client_of(config) as client:
            yield config, processes, client


async def object_keys(client: MetaClient, bucket: str) -> list[str]:
    """All keys of a bucket, page by page."""
    keys: list[str] = []
    after: str | None = ""
    while after is not None:
        found = await client.read(ListObjects(bucket, after=after), deadline=soon())
        keys += [one.key for one in found.objects]
        after = found.next_after
    return keys


async def test_killed_leaders_lose_nothing_and_recover() -> None:
    async with running() as (_, processes, client):
        acknowledged: list[str] = []

        async def write(worker: int, number: int) -> None:
            """Create an object; a second execution of the command would be refused."""
            key = f"{worker}-{number}"
            await client.commit(put(key, condition=Condition(if_none_match=("*",))), deadline=soon())
            acknowledged.append(key)

        await client.commit(new_bucket("b"), deadline=soon())
        async with load_in_tasks(*(partial(write, worker) for worker in range(4))):
            for _ in range(3):
                leader = await led_by(client)
                await processes.kill(leader)
                assert await led_by(client) != leader
                processes.start(leader)
                await until(client.status, lambda found: all(status.role != "unreachable" for status in found))
        found = await object_keys(client, "b")
        missing = set(acknowledged) - set(found)
        assert not missing
        assert len(found) == len(acknowledged)  # each exactly once, and nothing else
        await until(client.status, equal_rows)


async def test_after_a_kill_of_all_members_no_acknowledged_write_is_missing() -> None:
    async with running() as (_, processes, client):
        for number in range(20):
            await client.commit(new_bucket(f"b-{number:02}"), deadline=soon())
        for slot in (1, 2, 3):
            processes.signal(signal.SIGKILL, slot)
        for slot in (1, 2, 3):
            await processes.wait(slot)
        processes.start(1, 2, 3)
        assert await bucket_names(client) == [f"b-{number:02}" for number in range(20)]


@pytest.mark.guarantee
async def test_a_paused_leader_returns_no_stale_state_when_it_resumes() -> None:
    async with running() as (config, processes, client):
        leader = await led_by(client)
        async with client_of(config) as stubborn:
            await stubborn.channel(leader).wait_connected()
            processes.signal(signal.SIGSTOP, leader)
            await client.commit(new_bucket("written-meanwhile"), deadline=soon())
            found: list[list[str]] = []

            async def ask() -> None:
                stubborn.record_leader(leader)  # the client still takes the paused one for the leader
                found.append(await bucket_names(stubborn))

            async with trio.open_nursery() as nursery:
                for _ in range(20):
                    nursery.start_soon(ask)
                await trio.testing.wait_all_tasks_blocked()
                processes.signal(signal.SIGCONT, leader)
            assert found == [["written-meanwhile"]] * 20


@pytest.mark.guarantee
async def test_a_lost_response_is_retried_under_its_key_and_has_one_effect() -> None:
    async with running() as (_, processes, client):
        leader = await led_by(client)
        results: list[object] = []

        async def write() -> None:
            results.append(await client.commit(new_bucket("once"), deadline=soon()))

        processes.signal(signal.SIGSTOP, leader)  # the command reaches its socket, and no response arrives
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            await trio.testing.wait_all_tasks_blocked()
            await processes.kill(leader)
        assert len(results) == 1
        assert await bucket_names(client) == ["once"]


@pytest.mark.guarantee
async def test_with_two_members_down_all_requests_are_refused_within_the_deadline() -> None:
    async with running() as (_, processes, client):
        leader = await led_by(client)
        for slot in {1, 2, 3} - {leader}:
            await processes.kill(slot)
        with pytest.raises((Unavailable, OutcomeUnknown)):
            await client.commit(new_bucket("a"), deadline=trio.current_time() + 3.0)
        with pytest.raises(Unavailable):
            await client.read(ListBuckets(), deadline=trio.current_time() + 3.0)


async def test_members_shut_down_cleanly_and_start_again() -> None:
    async with running() as (_, processes, client):
        await client.commit(new_bucket("a"), deadline=soon())
        await until(client.status, equal_rows)  # all serve
        processes.signal(signal.SIGTERM, 1, 2, 3)
        assert [await processes.wait(slot) for slot in (1, 2, 3)] == [RoleExit.DONE] * 3
        processes.start(1, 2, 3)
        assert await bucket_names(client) == ["a"]


async def test_nothing_is_ever_unpickled() -> None:
    async with running(NO_PICKLE) as (_, processes, client):
        for number in range(10):
            await client.commit(new_bucket(f"b-{number}"), deadline=soon())
        leader = await led_by(client)
        await processes.kill(leader)
        await led_by(client)
        processes.start(leader)
        await until(client.status, equal_rows)
        processes.signal(signal.SIGTERM, 1, 2, 3)
        assert [await processes.wait(slot) for slot in (1, 2, 3)] == [RoleExit.DONE] * 3


def test_the_process_that_must_not_unpickle_detects_it() -> None:
    program = (
        "import sys; sys.path.insert(0, '.'); import tests.metaraft.server.no_pickle as n, metaraft.__main__ as m\n"
        "def member():\n"
        "    import pickle\n"
        "    pickle.loads(b'')\n"
        "m.main = member\n"
        "sys.exit(n.main())\n"
    )
    assert subprocess.run([sys.executable, "-P", "-c", program], check=False).returncode == UNPICKLED


@pytest.mark.parametrize(
    ("members", "code", "refusal"),
    [(1, errno.EIO, "DriveReadOnly"), (3, errno.EROFS, "DriveReadOnly"), (3, errno.EDQUOT, "NoSpace")],
)
async def test_members_that_cannot_write_serve_reads_and_restart_when_they_can(members, code, refusal) -> None:
    with cluster_folder(members=members) as config, processes_of(config, [*FAILING[:2], str(code)]) as processes:
        processes.start(*range(1, members + 1))
        async with client_of(config) as client:
            await client.commit(new_bucket("a"), deadline=soon())
            await (flag := trio.Path(config.base, "fail")).touch()
            with pytest.raises((Unavailable, OutcomeUnknown)):
                await client.commit(new_bucket("b"), deadline=soon())
            with pytest.raises(Unavailable, match="is not writable") as refused:
                await client.commit(new_bucket("c"), deadline=soon())
            assert refused.value.code == refusal
            await client.read(GetBucket("a"), deadline=soon())
            found = await until(client.status, lambda found: all(one.role != "unreachable" for one in found))
            waiting = [one.slot for one in found if one.refusal == refusal]
            await flag.unlink()
            assert {await processes.wait(slot) for slot in waiting} == {RoleExit.AGAIN}
            processes.start(*waiting)
            await client.commit(new_bucket("c"), deadline=soon())


async def test_a_disk_error_ends_a_member_with_peers_for_good() -> None:
    program = [FAILING[0], FAILING[1], str(errno.EIO)]
    async with running(program) as (config, processes, client):
        await client.commit(new_bucket("a"), deadline=soon())
        (Path(config.base) / "fail").touch()
        with pytest.raises((Unavailable, OutcomeUnknown)):
            await client.commit(new_bucket("b"), deadline=trio.current_time() + 2)

        async def ended() -> list[int]:
            await client.status()
            return [slot for slot, process in processes.running.items() if process.poll() is not None]

        # Without a majority the last one has nothing to write, and keeps running.
        for slot in await until(ended, lambda found: len(found) >= 2):
            assert await processes.wait(slot) == RoleExit.DISK
            assert processes.log(slot).count('"critical"') == 1


async def test_a_folder_without_a_member_and_a_wrong_name_are_configuration_errors() -> None:
    with cluster_folder(members=1) as config:
        file = str(Path(config.base) / FILE_NAME)

        def run(*arguments: str) -> int:
            command = [sys.executable, "-P", "-m", "metaraft", "--config", file, *arguments]
            return subprocess.run(command, check=False, capture_output=True).returncode

        assert run("--node", "nobody") == RoleExit.CONFIG
        assert run("--node", "meta-1", "--prepare") == RoleExit.CONFIG
        (Path(config.base) / "meta-1").rename(Path(config.base) / "gone")
        assert run("--node", "meta-1") == RoleExit.CONFIG


async def test_a_commit_through_real_processes_returns_its_result() -> None:
    async with running() as (_, _, client):
        assert isinstance(await client.commit(Touch(b"x"), deadline=soon()), Done)
        statuses = await until(client.status, equal_rows)
        assert len({status.pid for status in statuses}) == 3
        assert {status.version for status in statuses} == {__version__}
