"""Creates and starts a Raft member that a command on another host has added to the cluster with an address of this
host.

Every steward does this for its own host, with or without the lease. The task `PrepareMember` does the work and the
checks: it creates the folder of an incarnation (one lifetime of a member, until it is replaced) only once, and not
while another command is working on that member.
"""

from pathlib import Path

import trio

from api.runtime.workers.tasks import PrepareMember, run_task_in_subprocess
from cluster.config import Config, parse_address
from cluster.errors import TrilithError
from cluster.idle import sleep_while_idle
from cluster.local.hosts import is_this_host
from cluster.local.supervisor import RUN_NAME, request_node_start
from cluster.log import get_logger
from cluster.ports import routable_host_of
from metaraft.protocol.addresses import added_member_config
from metaraft.protocol.client import MEMBERSHIP_POLL_S, MetaClient

_log = get_logger("steward")


async def start_new_members(config: Config, meta: MetaClient) -> None:
    """Watch the Raft membership until cancelled, and create and start each joining member that belongs on this host.
    Each incarnation of a member (its lifetime until it is replaced) is tried once."""
    seen: set[str] = set()
    while True:
        await sleep_while_idle(MEMBERSHIP_POLL_S)
        for slot, assignment in meta.membership.assignments.items():
            if assignment.joining and assignment.incarnation not in seen:
                seen.add(assignment.incarnation)
                name = added_member_config(slot, assignment.address).name
                if await trio.to_thread.run_sync(_is_missing_on_this_host, config, name, assignment.address):
                    await _create_member(config, name, assignment.incarnation)


def _is_missing_on_this_host(config: Config, name: str, listen: str) -> bool:
    """Return whether a member belongs on this host and has not been created yet. A file like `NAME.replacing` shows
    that a command on this host has taken care of it. Blocks; call it in a thread."""
    host = routable_host_of(parse_address(listen, config.base))
    return bool(host) and is_this_host(host) and not any(Path(config.home).glob(f"{name}.*"))


async def _create_member(config: Config, name: str, incarnation: str) -> None:
    try:
        await run_task_in_subprocess(config, PrepareMember(name, incarnation))
        request_node_start(Path(config.base, RUN_NAME), name)
    except (TrilithError, OSError) as error:
        _log.error("member_not_created", member=name, reason=str(error))
    else:
        _log.info("member_created", member=name)
