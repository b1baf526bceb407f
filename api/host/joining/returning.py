"""The first step of `trilith join` on a host that has disks or files of a cluster.

There are two cases. The inviting cluster was made by a recovery, and this host still has the old cluster. Or this host
already belongs to the inviting cluster, has lost its own folder, and has kept its disks.
"""

import shlex
from pathlib import Path

import trio

from api.host.background import stop_cluster
from api.host.joining.exchange import connected
from api.host.joining.protocol import ClusterOrigin, GetOrigin, Token
from api.recovery.quorum import find_voters
from api.recovery.remains import Remains, find_disks, find_sources, free_aside, require_unused, set_files_aside
from api.recovery.returning import is_old_disk, refuse_newer
from api.terminal import say
from chunkd.store.layout import require_empty
from cluster.config import FILE_NAME
from cluster.errors import Refused, TrilithError
from cluster.local.hints import program, recover
from cluster.local.supervisor import RUN_NAME, locked, supervisor_pid


def check_returning(token: Token, folder: Path, disks: list[str], *, discard_newer: bool) -> Remains | None:
    """The old files and disks that this host brings back, if any. Changes nothing.

    Raises Refused if they belong to another cluster (ClusterExists, DiskNotEmpty), if their cluster still works
    (HasQuorum), or if they have changes that the recovery lacks (NewerState). Raises Unavailable if the invitation does
    not respond.
    """
    has_cluster, found = (folder / FILE_NAME).exists(), find_disks(folder, map(Path, disks))
    if not has_cluster and not found.disks:
        return None
    exists = f"{folder} has a cluster already; `trilith up {folder}` starts its processes"
    try:
        origin = trio.run(_ask, token)
    except TrilithError as error:
        if has_cluster:
            raise Refused(
                "ClusterExists", f"{exists}. It can join only a recovery of it, and {error.message}"
            ) from error
        raise
    restored, own = origin.restored, found.config.cluster_id if found.config else ""
    old = [path for path, disk in found.disks.items() if is_old_disk(disk, restored)]
    related = {found.disks[path].cluster_id for path in old} | ({restored.snapshot.cluster_id} if restored else set())
    if has_cluster and (own == origin.cluster_id or own not in related):
        raise Refused("ClusterExists", exists)
    for path, disk in found.disks.items():
        if disk.cluster_id not in (origin.cluster_id, *related):
            require_empty(path)
    if found.config and _runs(folder) and len((voters := find_voters(found, found.config)).running) >= voters.needed:
        advice = f"Run `{program()} down {shlex.quote(str(folder))}`, and then this again"
        raise Refused("HasQuorum", f"this host is part of the working cluster {own}, which may take writes. {advice}")
    found.sources = find_sources(found)
    if restored is not None and not discard_newer:
        key = () if (folder / "cluster.key").exists() else ("--cluster-key-file", "FILE")
        advice = (
            "To drop those changes, add --discard-newer. To keep them, and drop all writes since the recovery: run "
            f"`trilith down` on the recovered hosts, and {recover(str(folder), disks, options=key)} here"
        )
        refuse_newer(found, origin.cluster_id, restored.snapshot, advice)
    return found


def leave_old_cluster(found: Remains) -> None:
    """Stop this host's old processes, and set their files aside. Can be repeated."""
    for reason in found.unreadable:
        say(f"left out: {reason}")
    if _runs(found.folder):
        say(stop_cluster(found.folder))
    with locked(found.folder / RUN_NAME):
        require_unused(found.members, found.disks)
        set_files_aside(found.folder, aside := free_aside(found.folder), found.members)
    if aside.exists():
        say(f"the old configuration and keys are in {aside}")


def _runs(folder: Path) -> bool:
    return supervisor_pid(folder) is not None


async def _ask(token: Token) -> ClusterOrigin:
    async with connected(token) as connection:
        origin = await connection.request(GetOrigin())
    if not isinstance(origin, ClusterOrigin):
        raise Refused("BadResponse", "the inviting host sent something else; install the same version on both")
    return origin
