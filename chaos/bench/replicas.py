"""Benchmark helpers that store objects, count replicas and replace a disk, in a cluster where every disk stores every
chunk."""

import shutil
import subprocess
from collections.abc import Sequence
from functools import partial

import trio

from api.core.data.nodes import Nodes
from chaos.bench.throughput import TargetBucket, for_each_concurrently, send_expecting_success, unique_content
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.processes import ClusterProcesses
from cluster.config import CHUNK_DAEMON, FILE_NAME
from cluster.local.supervisor import role_command

POLL_S = 0.1


async def store_objects(target: TargetBucket, nodes: Nodes, sizes: Sequence[int]) -> list[str]:
    """Store objects of one chunk each, wait until every chunk daemon has all of them, and return their URL paths."""
    paths = {target.path(target.new_key("chunked")): size for size in sizes}
    await for_each_concurrently(
        target,
        paths,
        lambda connection, path: send_expecting_success(connection, "PUT", path, unique_content(paths[path])),
    )
    with trio.move_on_after(60):
        await wait_for_replicas(nodes, len(paths) * len(nodes.status()))
        return list(paths)
    raise RuntimeError(f"only {await count_replicas(nodes)} replicas of {len(paths)} chunks were stored within 60 s")


async def replace_disk(roles: ClusterProcesses) -> None:
    """Replace the disk of the first chunk daemon with an empty disk, as docs/run/drives.md describes."""
    node = roles.config.chunkd[0]
    directory = roles.config.path(node.directory)
    await trio.to_thread.run_sync(roles.stop, node.name)
    await trio.to_thread.run_sync(shutil.rmtree, directory)
    directory.mkdir()
    prepare = role_command(CHUNK_DAEMON, roles.folder / FILE_NAME, node.name, "--prepare")
    await trio.run_process(prepare, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    roles.start(node.name, wait=False)
    await trio.to_thread.run_sync(roles.wait_ready, node.name)
    replace = partial(LocalCluster(roles.folder).run_command, "disk", "replace", node.name, "--dir", str(roles.folder))
    await trio.to_thread.run_sync(replace)


async def count_replicas(nodes: Nodes) -> int:
    """Return the total number of replicas on all running chunk daemons."""
    return sum([(await node.status(deadline=trio.current_time() + 30)).chunks for node in nodes.up()])


async def wait_for_replicas(nodes: Nodes, count: int) -> None:
    """Wait until the chunk daemons store exactly `count` replicas in total."""
    while await count_replicas(nodes) != count:  # noqa: ASYNC110 - polls the state of other processes
        await trio.sleep(POLL_S)
