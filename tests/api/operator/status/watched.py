"""A whole cluster in one process, watched by the real `trilith status`, on hosts and drives that a test invents."""

import shlex
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import click
import pytest
import trio

from api.cli.main import main
from api.core.data import layout
from api.operator.status import disks, members, protection
from tests.api.cli.served import as_root
from tests.api.served_cluster import served
from tests.api.whole_cluster import WholeCluster, running_cluster
from tests.polling import TIMEOUT_S, until
from tests.replicas import Replica, replicas_below
from tests.seeded import random_bytes


@dataclass(frozen=True)
class Watched:
    """The cluster, and the endpoint of its operator port."""

    cluster: WholeCluster
    endpoint: str

    async def status(self, *options: str) -> tuple[int, str]:
        """The exit code and the output of `trilith status`."""
        return await self.run("status", *options)

    async def facts(self) -> dict:
        """The response to `GET /status`."""
        return (await self.cluster.call("GET", "/status", app=self.cluster.apps.operator)).json

    async def run(self, *command: str) -> tuple[int, str]:
        """The exit code and the output of a command that uses the operator port."""
        done = await as_root("--endpoint", self.endpoint)(*command, code=None)
        return done.exit_code, done.stdout

    async def shows(self, state: str, code: int, *texts: str, in_full: bool = False) -> str:
        """Wait for a state with these texts, check the exit codes, and return the output."""
        found, output = await until(
            lambda: self.status(*["--all"] * in_full),
            lambda shown: f"  {state}  leader " in shown[1] and all(text in shown[1] for text in texts),
        )
        assert found == code, output
        assert (await self.status("--strict"))[0] == (0 if state == "ok" else 8), output
        return output

    async def fill(self, count: int) -> None:
        """Store objects of one chunk each, with three replicas."""
        for number in range(count):
            await self.cluster.put(f"/objects/k{number}", random_bytes(5000))
            await self.cluster.wait_for_copies(f"k{number}", 3)

    async def commit(self, command: object) -> None:
        await self.cluster.apps.meta.commit(command, deadline=trio.current_time() + TIMEOUT_S)

    def files(self) -> list[Replica]:
        """All replicas, sorted by chunk."""
        return sorted(replicas_below(Path(self.cluster.config.base)), key=lambda file: file.name)


def disk_id(number: int) -> bytes:
    return number.to_bytes(16)


@asynccontextmanager
async def watched(objects: int = 0, **options: object) -> AsyncIterator[Watched]:
    """A cluster with some objects, once all its daemons have reported."""
    async with running_cluster(**options) as cluster, watching(cluster) as found:
        await cluster.apps.nodes.wait_for_first_status()
        await found.fill(objects)
        yield found


@asynccontextmanager
async def watching(cluster: WholeCluster, *, operator: bool = True) -> AsyncIterator[Watched]:
    async with served(cluster, operator=operator) as access:
        yield Watched(cluster, access.endpoint)


def parse_command(line: str) -> None:
    """Raises unless the command exists, and takes these options and arguments."""
    line = line.replace("CERTIFICATE KEY", shlex.join([__file__] * 2))
    command, words = main, shlex.split(line.replace("LIMIT", "1").replace("NEW_FOLDER", "./new"))[1:]
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(command), words.pop(0))
    assert not command.hidden
    command.make_context(line, words)


def spread(monkeypatch: pytest.MonkeyPatch, moved: Mapping[int, int]) -> None:
    """Put each member and disk on the host of its number, except for the disks that are `moved` to another host."""

    def host_of(place: object) -> str:
        number = int(str(place)[-1])
        return f"10.0.0.{moved.get(number, number)}"

    for module in (layout, protection):
        monkeypatch.setattr(module, "routable_host_of", host_of)
    monkeypatch.setattr(members, "tcp_host", host_of)
    monkeypatch.setattr(disks, "_chunkd_host", lambda name, *_: host_of(name))
