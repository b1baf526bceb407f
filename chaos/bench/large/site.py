"""The running cluster of `trilith chaos measure large`, and the clients that write to it and check it."""

import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Self

import trio

from chaos.bench.bulk_load import OBJECT_BYTES
from chaos.bench.large.build import has_old_timestamp, object_content, object_key
from chaos.bench.servers import ServerProcesses
from chaos.bench.throughput import TargetBucket
from chaos.harness.http_client import Connection, ConnectionFailed
from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV, NO_USER_STATE_ENV
from chaos.harness.memory_groups import evict_file_from_page_cache, memory_limited_cgroup
from chaos.harness.processes import ClusterProcesses
from cluster.config import Config
from cluster.exit_codes import RoleExit
from cluster.identity import OPERATOR_NAME, load_identity
from cluster.local.create import STEWARD_NAME
from metaraft.members.operator import MembershipClient, connect_to_members
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.messages import MemberStatus
from metaraft.protocol.model import DEFAULT_BUCKET
from metaraft.protocol.queries.buckets import GetUsage
from metaraft.rows.lmdb import DATA_FILE
from metaraft.storage.member_folder import store_directory

PUTS_PER_S = 5
_WRITERS = 2
_SAMPLES = 200
_POLL_S = 1.0
_RESPONSE_TIMEOUT_S = 60.0
_START_TIMEOUT_S = 1800.0
_COMMANDS = "commands"


@dataclass
class WriteCounts:
    """The numbers of PUTs that succeeded and that failed."""

    stored: int = 0
    failed: int = 0


def database_files(config: Config) -> list[Path]:
    return [store_directory(config, member) / DATA_FILE for member in config.member]


def _has_cluster_started(status: dict[str, Any]) -> bool:
    are_up = all(node["up"] and not node.get("loading") for node in (*status["members"], *status["chunkds"]))
    return are_up and status["leader"] is not None


class LargeCluster:
    """The running cluster of `trilith chaos measure large`.

    Each member has its own cgroup, and the `trilith` commands share another. The steward is started only when a step
    needs it, because it begins with a replica scan whose cost would be attributed to the other steps.
    """

    operator: MembershipClient

    def __init__(self, roles: ClusterProcesses, objects: int, say: Callable[[str], None]) -> None:
        self.roles = roles
        self.objects = objects
        self.say = say
        self.member_being_replaced = ""
        """The name of the member that was killed in order to be replaced. It is empty once the replacement has
        started."""
        self._cgroup_wrappers: dict[str, list[str]] = {}

    @classmethod
    @asynccontextmanager
    async def running(
        cls, folder: Path, objects: int, memory_bytes: int, say: Callable[[str], None]
    ) -> AsyncIterator[Self]:
        """Start the cluster with its databases evicted from the page cache, and stop it when the context exits.

        Raises Refused (NoCgroups) if memory limits cannot be set, and RuntimeError if a process exits unexpectedly.
        """
        site = cls(roles := ClusterProcesses(folder), objects, say)
        config = roles.config
        for file in database_files(config):
            await trio.to_thread.run_sync(evict_file_from_page_cache, file)
        with ExitStack() as stack:
            for name in (_COMMANDS, *(member.name for member in config.member)):
                site._cgroup_wrappers[name] = stack.enter_context(memory_limited_cgroup(name, memory_bytes))
            stack.callback(roles.stop_all)
            for node in config.nodes:
                if node.name != STEWARD_NAME:
                    site.start(node.name)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(site._supervise_processes)
                wait = partial(roles.wait_for_status, _has_cluster_started, timeout_s=_START_TIMEOUT_S)
                await trio.to_thread.run_sync(wait, abandon_on_cancel=True)
                async with connect_to_members(config, load_identity(config, OPERATOR_NAME)) as site.operator:
                    yield site
                nursery.cancel_scope.cancel()

    def start(self, name: str) -> None:
        """Start the named process unless it is already running."""
        if name not in self.roles.processes or self.roles.processes[name].poll() is not None:
            self.roles.start(name, wait=False, wrap=self._cgroup_wrappers.get(name, ()))

    async def _supervise_processes(self) -> None:
        """Restart a member that exits to request a restart, and start a replaced member once its new folder exists.

        Raises RuntimeError if a process exits for any other reason.
        """
        folders = {member.name: self.roles.config.path(member.directory) for member in self.roles.config.member}
        while True:
            for name, process in self.roles.processes.copy().items():
                code = process.poll()
                if code is None or (name == self.member_being_replaced and not folders[name].exists()):
                    continue
                if code != RoleExit.AGAIN and name != self.member_being_replaced:
                    raise RuntimeError(f"{name} exited with code {code}; see {self.roles.log_file(name)}")
                self.member_being_replaced = "" if name == self.member_being_replaced else self.member_being_replaced
                self.start(name)
            await trio.sleep(0.1)

    async def wait_until(self, condition: Callable[[], Awaitable[bool]]) -> None:
        while not await condition():  # noqa: ASYNC110 - polls the state of other processes
            await trio.sleep(_POLL_S)

    async def run_command(self, *arguments: str | Path) -> None:
        """Run a `trilith` command on this cluster. Raises RuntimeError if the command fails."""
        line = [*self._cgroup_wrappers[_COMMANDS], sys.executable, "-P", "-m", "api.cli.main", *map(str, arguments)]
        variables = os.environ | NO_USER_STATE_ENV | {"TRILITH_DIR": str(self.roles.folder)} | BACKUP_PASSWORD_ENV
        if "--endpoint" in arguments:
            access = self.roles.access()
            variables |= {"AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key}
        done = await trio.run_process(line, capture_stdout=True, capture_stderr=True, check=False, env=variables)
        if done.returncode:
            output = (done.stdout + done.stderr)[-3000:].decode(errors="replace")
            raise RuntimeError(f"`trilith {arguments[0]}` exited with code {done.returncode}: {output}")

    def cpu_s(self) -> float:
        """Return the total CPU time of all processes so far, including processes that have exited."""
        running = tuple(one.pid for one in self.roles.processes.values() if one.poll() is None)
        times = os.times()
        return ServerProcesses(running).cpu_s() + times.children_user + times.children_system

    def written_bytes(self) -> dict[int, int]:
        """Return the bytes that each member's process has written to the drive so far, by pid."""
        pids = [self.roles.processes[member.name].pid for member in self.roles.config.member]
        counters = {pid: Path(f"/proc/{pid}/io").read_text().split() for pid in pids}
        return {pid: int(words[words.index("write_bytes:") + 1]) for pid, words in counters.items()}

    async def member_statuses(self) -> list[MemberStatus]:
        return await self.operator.client.status()

    async def read[T](self, query: Query[T]) -> T:
        return await self.operator.client.read(query, deadline=trio.current_time() + _RESPONSE_TIMEOUT_S)

    async def count_prebuilt_objects(self) -> int:
        """Return how many of the prebuilt objects still exist.

        The number follows from the bucket's usage, because each object that `write_continuously` stores is one byte
        larger than a prebuilt object.
        """
        usage = (await self.read(GetUsage(DEFAULT_BUCKET))).usage
        return usage.objects - (usage.bytes - OBJECT_BYTES * usage.objects)

    async def write_continuously(self, writes: WriteCounts, clients: int = _WRITERS, per_s: float = PUTS_PER_S) -> None:
        """PUT new objects with random keys among the prebuilt keys, until cancelled."""

        async def put_repeatedly(connection: Connection) -> None:
            while True:
                due = trio.current_time() + clients / per_s
                path, status = target.path(os.urandom(31).hex()), 0
                with suppress(ConnectionFailed):
                    status = (await connection.request("PUT", path, body=os.urandom(OBJECT_BYTES + 1))).status
                writes.stored += status == 200
                writes.failed += status != 200
                await trio.sleep_until(due)

        with closing(TargetBucket(self.roles.access(), s3=True)) as target:
            async with trio.open_nursery() as nursery:
                for _ in range(clients):
                    nursery.start_soon(put_repeatedly, target.new_connection())

    async def verify(self) -> None:
        """Check the content of a sample of the objects, and check that all members have the same rows.

        Raises RuntimeError on a difference, and trio.TooSlowError if the members do not reach the same log index in
        time.
        """
        left = await self.count_prebuilt_objects()
        with closing(TargetBucket(self.roles.access(), s3=True)) as target:
            connection = target.new_connection()
            for number in Random().choices(range(1, self.objects), k=_SAMPLES):
                response = await connection.request("GET", target.path(object_key(number)))
                may_be_gone = has_old_timestamp(number) and left < self.objects
                must_be_gone = has_old_timestamp(number) and left <= self.objects - self.objects // 10
                is_right = may_be_gone if response.status == 404 else response.body == object_content(number)
                if not is_right or (must_be_gone and response.status != 404):
                    raise RuntimeError(f"GET {object_key(number)} returned {response.status}: {response.body[:500]!r}")

        async def members_agree() -> bool:
            found = {(one.applied, one.set_hash) for one in await self.member_statuses()}
            if len(found) > len(dict(found)):
                raise RuntimeError(
                    f"the members have different metadata at the same log index (index, set hash): {found}"
                )
            return len(found) == 1

        with trio.fail_after(_START_TIMEOUT_S):
            await self.wait_until(members_agree)
