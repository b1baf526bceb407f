"""Lets other hosts join the cluster for a limited time, for `trilith host add` and `trilith host replace`.

The command serves the invitation in its own process, so the port for joining hosts is open only while it runs.

`remove_moved_members` removes the files of a member from this host after the member has moved to another host.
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

from api.client.terminal import print_message
from api.core.data.nodes import Nodes
from api.host.first_start import stale_url_advice
from api.host.joining.exchange import InvitationServer, fingerprint, make_tls_context
from api.host.joining.invitation import Invitation
from api.host.joining.opening import single_machine_error
from api.host.joining.protocol import SECRET_BYTES, JoinToken, encode_token
from api.host.joining.shared_secret import derive_shared_token, read_secret
from api.host.session import run_with_cluster
from api.operator.admin.hosts.locations import (
    MemberLocation,
    describe_host_fault_tolerance,
    find_lost_host,
    hosts_of_disks,
    publish_chunk_daemon_addresses,
    read_members,
    require_unshared_member_keys,
)
from api.steward.host_sync.registration import read_registry, require_ca_key, rotation_advice
from cluster.config import Config, MemberConfig, TcpAddress, parse_address
from cluster.disk import lock_file
from cluster.errors import Refused, Unavailable
from cluster.identity import make_self_signed_certificate
from cluster.local.hints import status_command, trilith_executable
from cluster.local.hosts import LISTEN_FILE, own_host_address
from cluster.local.sections import set_member_address, write_member_sections
from cluster.local.supervisor import RUN_NAME, request_node_removal
from cluster.ports import free_node_ports
from cluster.text import human_seconds, plural
from cluster.work_folder import INNER_NAME, server_folders
from metaraft.members.folders import lock_journal, read_folder_incarnation
from metaraft.mirror import newer_state
from metaraft.protocol.addresses import config_with_membership, load_cached_membership
from metaraft.protocol.client import MetaClient
from metaraft.server import crash_marker
from metaraft.storage import stamp

_LOCK_FILE = "invite.lock"

FAULT_TOLERANT_HOSTS_MIN = 3
"""The minimum number of hosts, each with a member, with which a cluster survives the loss of one host."""


type AnnounceJoinCommand = Callable[[str], None]
"""A callback that receives the command which the new hosts must run. The command contains the secret token."""

MEMBER_EXIT_TIMEOUT_S = 30.0
"""How long the old process of a member that has moved to another host may take to exit."""

_POLL_S = 0.1


def invite_hosts(
    config: Config,
    hosts: int,
    expires: int,
    secret_file: Path | None,
    announce: AnnounceJoinCommand,
    *,
    replace: str | None = None,
    members: int = 0,
    force: bool = False,
) -> str:
    """Serve an invitation until `hosts` new hosts have joined, or until one host has replaced the host `replace`.

    The cluster grows to `members` members; 0 means three. Returns a text that says
    whether the cluster survives the loss of a host. Raises Unavailable (InvitationExpired) after `expires` seconds.
    Raises Refused (OneMachine, BadSecret, NoAuthority, InvitationOpen) if this host cannot invite others.
    """

    async def serve(meta: MetaClient, nodes: Nodes) -> str:
        invitation = await new_invitation(
            config, meta, nodes, hosts=hosts, replace=replace, wanted=members, force=force
        )
        with trio.move_on_after(expires) as waiting:
            token, context = (
                _token_from_shared_secret(secret, host)
                if secret
                else _make_token(config, host, hosts, expires, announce)
            )
            await InvitationServer(token, context, invitation.respond).listen(invitation.complete)
        member_locations = await sync_member_files(meta, config)
        if waiting.cancelled_caught:
            raise Unavailable("InvitationExpired", f"the invitation has expired; {invitation.describe()}")
        if (lost := invitation.lost) is not None:
            current = hosts_of_disks(await nodes.space.read(since=trio.current_time())).values()
            if advice := stale_url_advice(config, lost.addresses.difference(current), own_host_address(config)):
                print_message(advice)
            print_message(rotation_advice())
        return (
            f"{describe_host_fault_tolerance(member_locations)}\n{status_command(config.base)} shows when the cluster "
            "can survive the loss of any one host"
        )

    if not (host := own_host_address(config)):
        raise single_machine_error()
    secret = None if secret_file is None else read_secret(secret_file)
    require_ca_key(config)
    with invitation_lock(config):
        return run_with_cluster(config, serve)


@contextmanager
def invitation_lock(config: Config) -> Iterator[None]:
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
    config: Config, host: str, hosts: int, expires: int, announce: AnnounceJoinCommand
) -> tuple[JoinToken, ssl.SSLContext]:
    """Create a new token, and announce the `trilith join` command that contains it."""
    [port] = free_node_ports(host, 1, invites=True)
    certificate, key = make_self_signed_certificate("invitation")
    secret = secrets.token_bytes(SECRET_BYTES)
    token = JoinToken(host, port, fingerprint(certificate), secret, int(time.time()) + expires)
    each = "the new host" if hosts == 1 else f"each of the {hosts} new hosts"
    print_message(f"Run this on {each}, within {human_seconds(expires)}:")
    is_drive = len(server_folders(config.base)) > 1 or Path(config.home).name == INNER_NAME
    folder = "./data" if is_drive else config.home  # a new host should keep its metadata and keys off its data drives
    announce(f"{trilith_executable()} join {encode_token(token)} {shlex.quote(folder)}")
    return token, make_tls_context(certificate, key)


def _token_from_shared_secret(secret: bytes, host: str) -> tuple[JoinToken, ssl.SSLContext]:
    token, certificate, key = derive_shared_token(secret, host)
    print_message(f"hosts with the secret can join at {host} port {token.port}")
    return token, make_tls_context(certificate, key)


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
    members = await sync_member_files(meta, config)
    wanted = _target_member_count(wanted, len(members))
    info = await nodes.space.read(since=trio.current_time())
    await publish_chunk_daemon_addresses(meta, config, info)
    info = await nodes.space.read(since=trio.current_time())
    lost = None if replace is None else find_lost_host(replace, members, info, nodes.status())
    if lost is not None:
        require_unshared_member_keys(await read_registry(config, meta), members, lost.addresses)
    return Invitation(config, meta, nodes, hosts=hosts, lost=lost, report=print_message, members=wanted, force=force)


def update_members_in_config(config: Config, members: Collection[MemberLocation]) -> list[MemberConfig]:
    """Update cluster.toml with the members that were added, removed or moved.

    Returns the previous configuration of the members that moved. Raises Refused (BadConfig) if the file is not valid.
    """
    moved, addresses = [], {member.name: member.address for member in members}
    for known in write_member_sections(
        config.base, config_with_membership(config, load_cached_membership(config))
    ).member:
        new_address = addresses.get(known.name)
        if isinstance(new_address, TcpAddress) and new_address != parse_address(
            known.dial or known.listen, config.base
        ):
            set_member_address(config.base, known.name, new_address)
            moved.append(known)
    return moved


async def sync_member_files(meta: MetaClient, config: Config) -> list[MemberLocation]:
    """Read the current members, update this host's files to match, and return the members."""
    members = await read_members(meta, config)
    update_members_in_config(config, members)
    for name in await remove_moved_members(config, members):
        print_message(f"{name} has moved to another host; its old folder on this host was deleted")
    return members


def _target_member_count(asked: int, current: int) -> int:
    """Return the number of members to which the cluster should grow. `asked` is the requested number, or 0 for the
    default.

    Raises Refused (ShapeFixed) if the cluster has more members.
    """
    if 0 < asked < current:
        raise Refused(
            "ShapeFixed",
            f"the cluster has {plural(current, 'member')}, which is more than requested; "
            "use `trilith member remove` to remove one",
        )
    # Round the number of metadata members up to an odd number: an even count means that an earlier invitation added
    # only one of two new members.
    return asked or max(FAULT_TOLERANT_HOSTS_MIN, current | 1)


async def remove_moved_members(config: Config, members: Iterable[MemberLocation]) -> list[str]:
    """Stop the local processes of members that have moved to another host, and delete their folders and keys.

    Returns the names of these members.
    """
    removed = []
    for name, folder in _find_moved_members(config, members):
        request_node_removal(Path(config.base, RUN_NAME), name)
        # If removing the member times out, the next invitation tries again.
        with trio.move_on_after(MEMBER_EXIT_TIMEOUT_S):
            while (lock := lock_journal(folder)) is None:  # noqa: ASYNC110 - another process has the lock
                await trio.sleep(_POLL_S)
            with lock:
                _delete_member_files(config, name, folder)
            removed.append(name)
    return removed


def _find_moved_members(config: Config, members: Iterable[MemberLocation]) -> Iterator[tuple[str, Path]]:
    """Yield the name and folder of each local member that is retired, and whose successor votes on another host."""
    here, folders = own_host_address(config), {node.name: config.path(node.directory) for node in config.member}
    for member in members:
        folder = folders.get(member.name)
        if folder and member.host != here and member.votes and read_folder_incarnation(folder) in member.retired:
            yield member.name, folder


def _delete_member_files(config: Config, name: str, folder: Path) -> None:
    """Delete the key and files of a member that has moved away.

    Only the member's own files are deleted, because the operator may have put other things into the folder, even a
    disk.
    """
    (config.path(config.identity.tls) / f"{name}.key").unlink(missing_ok=True)
    for file in (
        LISTEN_FILE,
        crash_marker.MARKER_FILE,
        crash_marker.PREVIOUS_MARKER_FILE,
        stamp.FILE,
        newer_state.FILE,
    ):
        (folder / file).unlink(missing_ok=True)
    # Delete the journal last, because a retry reads from it the id of this member instance (incarnation).
    for part in ("store", "journal"):
        shutil.rmtree(folder / part, ignore_errors=True)
    with suppress(OSError):  # keep the folder if it is not empty, or is a mount point
        folder.rmdir()
