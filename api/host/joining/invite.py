"""Lets other hosts join the cluster for a limited time, for `trilith host add` and `trilith host replace`.

The command serves the invitation in its own process, so the port for joining hosts is open only while it runs.

`remove_leftovers` removes the files of a member from this host after the member has moved to another host.
"""

import os
import secrets
import shlex
import shutil
import ssl
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import trio

from api.client.terminal import say
from api.core.data.nodes import Nodes
from api.host.first_start import stale_url_advice
from api.host.joining.exchange import InvitationServer, fingerprint, make_context
from api.host.joining.invitation import Invitation
from api.host.joining.opening import one_machine
from api.host.joining.protocol import SECRET_BYTES, Token, encode_token
from api.host.joining.shared_secret import read_secret, shared_token
from api.host.session import operate
from api.operator.admin.hosts.locations import (
    MemberPlace,
    describe_survival,
    find_lost,
    hosts_of_disks,
    publish_addresses,
    read_members,
    require_own_keys,
)
from api.steward.host_sync.registration import read_registry, require_authority, rotation_advice
from cluster.config import Config, MemberConfig, TcpAddress, address
from cluster.disk import lock_file
from cluster.errors import Refused, Unavailable
from cluster.identity import self_signed
from cluster.local.hints import program, status
from cluster.local.hosts import LISTEN_FILE, own_host
from cluster.local.sections import move_member, write_members
from cluster.local.supervisor import RUN_NAME, ask_to_end
from cluster.ports import host_ports
from cluster.text import human_seconds, plural
from cluster.work_folder import INNER_NAME, server_folders
from metaraft.members.folders import incarnation_of, lock_journal
from metaraft.mirror import newer_state
from metaraft.protocol.addresses import remembered, with_members
from metaraft.protocol.client import MetaClient
from metaraft.raft.membership import RESIZE_LEVEL
from metaraft.server import crash_marker
from metaraft.storage import stamp

_LOCK_FILE = "invite.lock"

HOSTS_MIN = 3
"""The minimum number of hosts, each with a member, with which a cluster survives the loss of one host."""


type Announce = Callable[[str], None]
"""A callback that receives the command which the new hosts must run. The command contains the secret token."""

END_S = 30.0
"""How long the old process of a member that has moved to another host may take to exit."""

_POLL_S = 0.1


def invite_hosts(
    config: Config,
    hosts: int,
    expires: int,
    secret_file: Path | None,
    announce: Announce,
    *,
    replace: str | None = None,
    members: int = 0,
    force: bool = False,
) -> str:
    """Serve an invitation until `hosts` new hosts have joined, or until one host has replaced the host `replace`.

    The cluster grows to `members` members; 0 means three, if the feature level allows it. Returns a text that says
    whether the cluster survives the loss of a host. Raises Unavailable (InvitationExpired) after `expires` seconds.
    Raises Refused (OneMachine, BadSecret, NoAuthority, InvitationOpen) if this host cannot invite others.
    """

    async def serve(meta: MetaClient, nodes: Nodes) -> str:
        invitation = await new_invitation(
            config, meta, nodes, hosts=hosts, replace=replace, wanted=members, force=force
        )
        with trio.move_on_after(expires) as waiting:
            token, context = _share(secret, host) if secret else _make_token(config, host, hosts, expires, announce)
            await InvitationServer(token, context, invitation.respond).listen(invitation.complete)
        places = await follow(meta, config)
        if waiting.cancelled_caught:
            raise Unavailable("InvitationExpired", f"the invitation has expired; {invitation.describe()}")
        if (lost := invitation.lost) is not None:
            present = hosts_of_disks(await nodes.space.read(since=trio.current_time())).values()
            if advice := stale_url_advice(config, lost.addresses.difference(present), own_host(config)):
                say(advice)
            say(rotation_advice())
        return (
            f"{describe_survival(places)}\n{status(config.base)} shows when the cluster can survive the loss of any "
            "one host"
        )

    if not (host := own_host(config)):
        raise one_machine()
    secret = None if secret_file is None else read_secret(secret_file)
    require_authority(config)
    with only_invitation(config):
        return operate(config, serve)


@contextmanager
def only_invitation(config: Config) -> Iterator[None]:
    """Lock out other invitations, because two invitations could choose the same member to move."""
    (run := Path(config.base, RUN_NAME)).mkdir(mode=0o700, exist_ok=True)
    held = lock_file(
        run / _LOCK_FILE,
        busy=Refused(
            "InvitationOpen",
            "another `trilith host add` is running on this host; stop it, and use --count to invite several hosts at "
            "a time",
        ),
    )
    try:
        yield
    finally:
        (run / _LOCK_FILE).unlink()
        os.close(held)


def _make_token(
    config: Config, host: str, hosts: int, expires: int, announce: Announce
) -> tuple[Token, ssl.SSLContext]:
    """Create a new token, and announce the `trilith join` command that contains it."""
    [port] = host_ports(host, 1, invites=True)
    certificate, key = self_signed("invitation")
    secret = secrets.token_bytes(SECRET_BYTES)
    token = Token(host, port, fingerprint(certificate), secret, int(time.time()) + expires)
    each = "the new host" if hosts == 1 else f"each of the {hosts} new hosts"
    say(f"Run this on {each}, within {human_seconds(expires)}:")
    is_drive = len(server_folders(config.base)) > 1 or Path(config.home).name == INNER_NAME
    folder = "./data" if is_drive else config.home  # a new host should keep its metadata and keys off its data drives
    announce(f"{program()} join {encode_token(token)} {shlex.quote(folder)}")
    return token, make_context(certificate, key)


def _share(secret: bytes, host: str) -> tuple[Token, ssl.SSLContext]:
    token, certificate, key = shared_token(secret, host)
    say(f"hosts with the secret can join at {host} port {token.port}")
    return token, make_context(certificate, key)


async def new_invitation(
    config: Config,
    meta: MetaClient,
    nodes: Nodes,
    *,
    replace: str | None,
    hosts: int = 1,
    wanted: int = 0,
    force: bool = False,
) -> Invitation:
    """Return an invitation that is based on the cluster's current members and disks.

    Raises Refused if the request cannot be met, and Unavailable if the metadata cannot be reached.
    """
    members = await follow(meta, config)
    wanted = await _wanted_members(meta, wanted, len(members))
    info = await nodes.space.read(since=trio.current_time())
    await publish_addresses(meta, config, info)
    info = await nodes.space.read(since=trio.current_time())
    lost = None if replace is None else find_lost(replace, members, info, nodes.status())
    if lost is not None:
        require_own_keys(await read_registry(config, meta), members, lost.addresses)
    return Invitation(config, meta, nodes, hosts=hosts, lost=lost, report=say, members=wanted, force=force)


def follow_members(config: Config, members: Collection[MemberPlace]) -> list[MemberConfig]:
    """Update cluster.toml with the members that were added, removed or moved.

    Returns the previous configuration of the members that moved. Raises Refused (BadConfig) if the file is not valid.
    """
    moved, places = [], {member.name: member.address for member in members}
    for known in write_members(config.base, with_members(config, remembered(config))).member:
        place = places.get(known.name)
        if isinstance(place, TcpAddress) and place != address(known.dial or known.listen, config.base):
            move_member(config.base, known.name, place)
            moved.append(known)
    return moved


async def follow(meta: MetaClient, config: Config) -> list[MemberPlace]:
    """Read the current members, update this host's files to match, and return the members."""
    members = await read_members(meta, config)
    follow_members(config, members)
    for name in await remove_leftovers(config, members):
        say(f"{name} has moved to another host; its old folder on this host was deleted")
    return members


async def _wanted_members(meta: MetaClient, asked: int, present: int) -> int:
    """Return the number of members to which the cluster should grow. `asked` is the requested number, or 0 for the
    default.

    Raises Refused (ShapeFixed, LevelTooLow) if the requested number is not possible, and Unavailable without a leader.
    """
    if 0 < asked < present:
        raise Refused(
            "ShapeFixed",
            f"the cluster has {plural(present, 'member')}, which is more than requested; "
            "use `trilith member remove` to remove one",
        )
    # Round up to an odd number: an even count means that an earlier invitation added only one of two new members.
    wanted = asked or max(HOSTS_MIN, present | 1)
    if wanted > present:
        try:
            await meta.require_level(RESIZE_LEVEL, "Adding a member")
        except Refused:
            if asked:
                raise
            return present
    return wanted


async def remove_leftovers(config: Config, members: Iterable[MemberPlace]) -> list[str]:
    """Stop the local processes of members that have moved to another host, and delete their folders and keys.

    Returns the names of these members.
    """
    removed = []
    for name, folder in _moved_away(config, members):
        ask_to_end(Path(config.base, RUN_NAME), name)
        with trio.move_on_after(END_S):  # on a timeout, the next invitation tries again
            while (lock := lock_journal(folder)) is None:  # noqa: ASYNC110 - another process has the lock
                await trio.sleep(_POLL_S)
            with lock:
                _delete(config, name, folder)
            removed.append(name)
    return removed


def _moved_away(config: Config, members: Iterable[MemberPlace]) -> Iterator[tuple[str, Path]]:
    """Yield the name and folder of each local member that is retired, and whose successor votes on another host."""
    here, folders = own_host(config), {node.name: config.path(node.directory) for node in config.member}
    for member in members:
        folder = folders.get(member.name)
        if folder and member.host != here and member.votes and incarnation_of(folder) in member.retired:
            yield member.name, folder


def _delete(config: Config, name: str, folder: Path) -> None:
    """Delete the key and files of a member that has moved away.

    Only the member's own files are deleted, because the operator may have put other things into the folder, even a
    disk.
    """
    (config.path(config.identity.tls) / f"{name}.key").unlink(missing_ok=True)
    for file in (LISTEN_FILE, crash_marker.FILE, crash_marker.BEFORE, stamp.FILE, newer_state.FILE):
        (folder / file).unlink(missing_ok=True)
    for part in ("store", "journal"):  # the journal goes last, because a retry reads the incarnation id from it
        shutil.rmtree(folder / part, ignore_errors=True)
    with suppress(OSError):  # keep the folder if it is not empty, or is a mount point
        folder.rmdir()
