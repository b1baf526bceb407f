"""Lets the newcomers among the hosts of `trilith autojoin` join. Every host of the cluster does this.

Rules:
* An invitation is open only while a host of the list says that it is a newcomer, and only for that host.
* A newcomer that has nodes in the cluster has lost its folder. It takes its own place, as with `trilith host replace`.
* A host that was removed is not invited, although it still has the secret.
"""

from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

import trio

from api.admin import action
from api.admin.hosts.places import hosts_of_disks, read_members
from api.data.nodes import Nodes
from api.host.joining.invite import follow, new_invitation, only_invitation
from api.host.joining.newcomer import printing_errors, run_step
from api.host.joining.peers import RETRY_S, RETRY_S_MAX, Peers
from api.host.joining.protocol import GetNewcomer, Join, Joined, Noted, Request, Response
from api.host_sync.registration import read_registry, require_authority
from api.terminal import say
from cluster.backoff import Backoff
from cluster.config import Config
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.local.supervisor import live_config
from metaraft.protocol.client import MetaClient

_PAUSE_S_PER_HOST = 0.5
"""Keeps a host of a large cluster at two connection attempts per second (chosen)."""


async def admit_newcomers(folder: Path, peers: Peers) -> None:
    """Survey the other hosts, and invite the newcomers, until cancelled."""
    failures, has_followed = 0, False
    while True:
        failures += 1
        pause_s = Backoff(RETRY_S, RETRY_S_MAX).after(failures)
        with printing_errors():
            if newcomers := (await peers.survey()).newcomers:
                has_followed = False
                await _invite(folder, peers, newcomers)
            if not has_followed and not (has_followed := await _try_to_follow(folder)):
                await trio.sleep(pause_s)
                continue
            failures, pause_s = 0, max(RETRY_S, _PAUSE_S_PER_HOST * len(peers.names()))
        await trio.sleep(pause_s)


async def read_known_hosts(config: Config, meta: MetaClient, nodes: Nodes) -> tuple[set[str], set[str]]:
    """The hosts that have nodes, and the hosts that were removed. Raises Unavailable."""
    members = await read_members(meta, config)
    info = await nodes.space.read(since=trio.current_time())
    present = {*hosts_of_disks(info).values(), *(member.host for member in members)}
    return present, (await read_registry(config, meta)).withdrawn_hosts - present


async def _try_to_follow(folder: Path) -> bool:
    """Update this host's files to the present members, and return whether that worked. Members may have moved while
    this host was down or was inviting."""
    config = live_config(folder)
    async with action.connected(config) as (meta, _):
        with suppress(TrilithError), only_invitation(config):  # no quorum yet, or a command is inviting
            await follow(meta, config)
            return True
    return False


async def _invite(folder: Path, peers: Peers, newcomers: Collection[str]) -> None:
    """Keep an invitation open until no newcomer is left. Raises TrilithError and OSError, also in groups."""
    config, names, complete = live_config(folder), ", ".join(sorted(newcomers)), trio.Event()
    await run_step(require_authority, config)
    async with action.connected(config) as (meta, nodes):
        try:
            _, removed = await read_known_hosts(config, meta, nodes)
        except Unavailable as error:
            advice = "Start the other hosts. If most hosts have lost their folders, run `trilith recover` here"
            raise Unavailable(error.code, f"{names} cannot join while the metadata has no quorum. {advice}") from error
        if not (invited := {*newcomers} - removed):
            advice = "`trilith host add --secret-file FILE` lets a removed host return"
            raise Refused("LockedOut", f"no invitation for {names}; {advice}")

        async def respond(request: Request) -> Response:
            if isinstance(request, GetNewcomer | Joined):
                return Noted()
            latest, lost = live_config(folder), None
            if isinstance(request, Join):
                present, locked_out = await read_known_hosts(latest, meta, nodes)
                if request.address not in (await peers.survey()).newcomers.keys() - locked_out:
                    raise Refused("UnknownHost", f"{request.address} was removed, or {peers.own} does not list it")
                lost = request.address if request.address in present else None
            return await (await new_invitation(latest, meta, nodes, replace=lost)).respond(request)

        with only_invitation(config):
            say(f"inviting {', '.join(sorted(invited))}")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(peers.serve, respond, complete)
                while (await peers.survey()).newcomers.keys() - removed:  # noqa: ASYNC110 - other hosts
                    await trio.sleep(RETRY_S)
                complete.set()
