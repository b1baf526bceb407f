"""A member moves to another host, over TCP and under load, by the help and the printed commands."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import trio

from cluster.config import FILE_NAME, Config, load
from cluster.exit_codes import RoleExit
from cluster.local.create import ClusterOptions
from cluster.ports import free_loopback_ports
from tests.folders import short_folder
from tests.load import load_in_tasks
from tests.long_timeouts import init_cluster
from tests.metaraft.cluster import Processes, client_of, equal_rows, processes_of
from tests.metaraft.members.loaded_members import PAUSE_S, NewBuckets
from tests.polling import TIMEOUT_S, until

pytestmark = [pytest.mark.probe, pytest.mark.long]

MOVED = "meta-3"
TRILITH = [sys.executable, "-P", "-m", "api.cli.main"]
PRINTED = re.compile(r"on the new host, run: trilith (member prepare .+), then start it: python (.+)\n")


@pytest.fixture
def config() -> Iterator[Config]:
    """A cluster whose processes use TLS."""
    with short_folder() as folder:
        yield load(init_cluster(folder / "here", ClusterOptions(chunkds=1, transport="tcp")) / FILE_NAME)


def _new_host(config: Config) -> Path:
    """A folder with what the help requires: `cluster.toml`, and of the keys only the member's own."""
    here = Path(config.base)
    there = here.with_name("there")
    (there / "tls").mkdir(parents=True)
    for file in (FILE_NAME, "tls/ca.pem", f"tls/{MOVED}.pem", f"tls/{MOVED}.key"):
        shutil.copy2(here / file, there / file)
    return there


async def _trilith(folder: Path, *arguments: str) -> str:
    """The output of a command on the host with this folder."""
    environment = {**os.environ, "TRILITH_DIR": str(folder)}
    done = await trio.run_process([*TRILITH, *arguments], env=environment, cwd=folder, capture_stdout=True)
    return done.stdout.decode()


def _start(processes: Processes, there: Path, words: list[str]) -> None:
    """Start the successor in its folder, by the printed command."""
    with (there / "log").open("wb") as log:
        processes.running[3] = subprocess.Popen([sys.executable, *words], cwd=there, stderr=log)


async def _move(config: Config, processes: Processes, there: Path, address: str) -> str:
    """All steps, as the operator would type them; returns the last messages."""
    words = ["member", "replace", MOVED, "--socket", address, "--other-host", "--yes", "--dir", config.base]
    async with await trio.open_file(there / "said", "w+") as messages, trio.open_nursery() as nursery:
        nursery.start_soon(partial(trio.run_process, [*TRILITH, *words], stderr=messages.wrapped))

        async def read() -> str:
            return await trio.Path(there / "said").read_text()

        printed = PRINTED.search(await until(read, lambda text: PRINTED.search(text) is not None))
        assert printed is not None
        assert await processes.wait(3) == RoleExit.CONFIG  # its slot belongs to the successor
        await _trilith(there, *shlex.split(printed[1]))
        _start(processes, there, shlex.split(printed[2]))
    return await read()


async def test_a_member_moves_to_another_host_by_the_documented_steps_and_printed_commands(config: Config) -> None:
    here, there = Path(config.base), _new_host(config)
    [port] = free_loopback_ports(1)
    address = f"tcp:127.0.0.1:{port}"
    with processes_of(config) as processes:
        processes.start(1, 2, 3)
        async with client_of(config) as client:
            buckets = NewBuckets()
            async with load_in_tasks(partial(buckets.create, client, "load"), pause_s=PAUSE_S):
                await buckets.more(5)
                with trio.fail_after(TIMEOUT_S):
                    messages = await _move(config, processes, there, address)
                assert f"{MOVED} is replaced" in messages
                moved = json.loads(await _trilith(here, "member", "list", "--json"))[2]
                assert (moved["state"], moved["address"]) == ("voter", address)
                assert moved["incarnation"] in messages

                old = [sys.executable, "-P", "-m", "metaraft", "--config", str(here / FILE_NAME), "--node", MOVED]
                ended = await trio.run_process(old, check=False, capture_stderr=True)
                assert ended.returncode == RoleExit.CONFIG, "the old disk counts for nothing"
                assert b"`trilith member replace meta-3`" in ended.stderr

                await _trilith(there, "member", "move-leader", MOVED)
                await processes.kill(1)  # the successor leads, and counts
                await buckets.more(5)
                processes.start(1)
            await until(client.status, equal_rows)
