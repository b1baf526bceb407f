"""Measures how long it takes to replace a member that has a large database, and the commit latency during the
replacement.

The members can run the source tree of another release, so that one run can compare two releases.
"""

import shutil
from collections.abc import Callable
from pathlib import Path

import msgspec
import trio

from chaos.bench.large_database import leader_slot, write_member_files
from chaos.harness.processes import ClusterProcesses
from cluster.exit_codes import RoleExit
from cluster.identity import OPERATOR_NAME, load_identity
from cluster.local.create import ClusterOptions
from metaraft.members.operator import connect_to_members
from metaraft.members.replace import MemberReplacement
from metaraft.members.replacement_state import create_replacement_plan
from metaraft.protocol.commands.steward import Touch

COMMIT_EVERY_S = 0.01

WARM_UP_S = 3.0
"""The time for which commits run before the replacement starts, so that the leader can measure the usual commit
latency."""


class ReplacementResult(msgspec.Struct):
    """The result of a member replacement: the time until the new member is a voter, and the commit latency during that
    time."""

    rows: int
    seconds: float
    commit_p50_ms: float
    commit_p99_ms: float


async def run(
    folder: Path, *, size: int, object_bytes: int, source: Path | None, say: Callable[[str], None]
) -> ReplacementResult:
    """Create a cluster in `folder`, replace a follower, and return the measurements. A refused commit aborts the
    benchmark."""
    roles = ClusterProcesses(folder, ClusterOptions(members=3, chunkds=1))
    config = roles.config
    _, rows, _ = await trio.to_thread.run_sync(write_member_files, config, size, 0, object_bytes)
    latencies: list[float] = []

    def start(name: str) -> None:
        roles.start(name, wait=False, wrap=["env", f"PYTHONPATH={source}"] if source else [])

    async def restart_replaced_member() -> None:
        while True:
            code = roles.processes[node.name].poll()
            if code is not None and (code == RoleExit.AGAIN or code < 0) and config.path(node.directory).exists():
                start(node.name)
            await trio.sleep(0.05)

    async def commit_continuously() -> None:
        while True:
            sent = trio.current_time()
            await operator.client.commit(Touch(bytes(400)), deadline=sent + 30)
            latencies.append(trio.current_time() - sent)
            await trio.sleep_until(sent + COMMIT_EVERY_S)

    try:
        for member in config.member:
            start(member.name)
        async with (
            connect_to_members(config, load_identity(config, OPERATOR_NAME)) as operator,
            trio.open_nursery() as nursery,
        ):
            node = config.member[await leader_slot(operator.client) % 3]
            roles.kill(node.name)
            shutil.rmtree(config.path(node.directory))
            nursery.start_soon(restart_replaced_member)
            nursery.start_soon(commit_continuously)
            await trio.sleep(WARM_UP_S)
            latencies.clear()
            began = trio.current_time()
            await MemberReplacement(
                operator, node, create_replacement_plan(config, node, address="", other_host=False), say
            ).run()
            seconds = trio.current_time() - began
            nursery.cancel_scope.cancel()
    finally:
        await trio.to_thread.run_sync(roles.stop_all)
    p50, p99 = (round(1000 * sorted(latencies)[int(share * len(latencies))], 1) for share in (0.5, 0.99))
    return ReplacementResult(rows, round(seconds, 1), p50, p99)
