"""Makes this host part of a running cluster, for `trilith join` and `trilith autojoin`.

Each of these steps can be repeated:

0. If the cluster was recovered from the one that this host belonged to, stop the old one and set its files aside.
1. Get the certificates, keys and configuration from the inviting host, and store them in `joining.json`. The later
   steps do not need the invitation.
2. Write the files of this host; cluster.toml comes last.
3. Start this host's processes and add its disks, as `trilith up` and `trilith disk add` do.
4. Take over members from a host that has too many, or from a lost host, as `trilith member replace` does. Or add a
   member, as `trilith member add` does.
5. Remove the disks of a lost host, as `trilith disk remove` does. The steward makes new replicas.

Step 0 is for a host that has disks or files of a cluster. There are two cases. The inviting cluster was made by a
recovery, and this host still has the old cluster. Or this host already belongs to the inviting cluster, has lost its
own folder, and has kept its disks.
"""

import os
import re
import shlex
import socket
import ssl
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import msgspec
import trio

from api.client.terminal import print_message, print_result
from api.host.admin.disks import NewDiskOptions, add_daemon, change_disk
from api.host.admin.replace_member import replace_member
from api.host.admin.voters import add_member
from api.host.background import start_supervisor_detached, stop_cluster
from api.host.first_start import public_endpoint
from api.host.joining.exchange import connect_to_invitation
from api.host.joining.invite import update_members_in_config
from api.host.joining.protocol import (
    BASE_PORT_COUNT,
    ROLES,
    ClusterOrigin,
    GetOrigin,
    JoinCompleted,
    JoinGrant,
    JoinRequest,
    JoinToken,
)
from api.host.recovery.quorum import find_voters
from api.host.recovery.returning import is_disk_of_old_cluster, refuse_if_newer_metadata_survives
from api.host.recovery.surviving_files import (
    SurvivingFiles,
    find_disks,
    find_sources,
    next_aside_folder,
    require_folders_unused,
    set_files_aside,
)
from api.host.session import run_with_cluster
from api.host.spec import HostSpec
from api.operator.admin.hosts.locations import MemberLocation, describe_host_fault_tolerance, read_members
from api.operator.admin.schema import DiskRemoval
from chunkd.adopt import adopt
from chunkd.store.layout import read_format, require_empty_folder
from cluster.config import (
    FILE_NAME,
    Config,
    MemberConfig,
    TcpAddress,
    change_secret_settings,
    dump_raw_config,
    parse_toml,
)
from cluster.disk import sync_directory, write_file
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError, Unavailable
from cluster.exit_codes import CommandExit
from cluster.host_files import FIRST_LAYOUT_FILE
from cluster.identity import make_key_pair, peer_role
from cluster.local.api_processes import default_api_process_count, record_automatic_api_count
from cluster.local.create import ensure_private_folder, require_utf8_path
from cluster.local.endpoints import read_endpoints
from cluster.local.hints import recover_command, status_command, trilith_executable
from cluster.local.public import PUBLIC_FILES
from cluster.local.restored import JOINING_FILE, refuse_unfinished_recovery, write_restore_record
from cluster.local.supervisor import (
    RUN_NAME,
    hold_supervisor_lock,
    load_supervisor_config,
    supervisor_pid,
    wait_until_host_files_saved,
)
from cluster.master_key import MasterKey, read_secret_file, supplied_master_key, wrap_content, wrap_value
from cluster.node_keys.peer_check import FILE_NAME as REGISTRY_FILE
from cluster.ports import free_node_ports, require_reachable_name, resolve_listen_address
from cluster.twin_files import has_format_file
from cluster.work_folder import work_folder_if_running
from metaraft.members.folders import read_folder_incarnation

RETRY_TIMEOUT_S = 600.0
"""How long a step of joining a cluster is retried. A step may have to wait, because another host may be joining at the
same time, and metadata members move to new hosts one by one."""

_FILES_WRITTEN_BY_JOIN = ("tls", "credentials.json", "cluster.key")
_RETRY_S = 2.0
_TRANSIENT_CODES = frozenset({"CostsQuorum", "ReplacementUnderWay", "AlreadyRunning"})
"""The refusal codes after which a step of a join is retried: another member is catching up, or another command has not
finished yet."""

_ERROR_LINE = re.compile(r"^trilith: (\w+): (.*)", re.MULTILINE | re.DOTALL)


class JoinState(msgspec.Struct, frozen=True):
    """The saved state of an unfinished join.

    `keys` has a private and a public key (PEM) for each role. `disks` lists the disk folders, and `disk_ids` has the
    disk id of each folder that already contains chunks of the cluster.
    """

    keys: dict[str, tuple[str, str]]
    address: str = ""
    zone: str = ""
    ports: tuple[int, ...] = ()
    grant: JoinGrant | None = None
    disks: tuple[str, ...] = ()
    disk_ids: dict[str, str] = {}

    def __repr__(self) -> str:
        return f"State({self.address!r}, [hidden])"


def fetch_and_write_host_files(
    token: JoinToken,
    folder: Path,
    listen: str | None,
    zone: str | None,
    disks: tuple[str, ...] = (),
    *,
    apis: int | None = None,
    discard_newer: bool = False,
) -> None:
    """Request this host's certificates and configuration from the inviting host, and write them to `folder`.

    The request is skipped if an interrupted join has already stored the response. `folder` must be a resolved path.
    """
    require_utf8_path(folder)
    refuse_unfinished_recovery(folder)
    state = _read_join_state(folder)
    if state is None or state.grant is None:
        state = _prepare_join(token, folder, state, disks, discard_newer=discard_newer)
        state = _request_certificates_and_config(
            token, folder, state, listen, zone, apis or default_api_process_count()
        )
    elif not {*map(os.path.realpath, disks)} <= {*map(os.path.realpath, state.disks)}:
        raise Refused("ShapeFixed", "this host began to join with other disks; leave out --disk to continue with those")
    assert state.grant is not None
    _write_config_and_key_files(folder, state, state.grant)


def start_supervisor(folder: Path) -> None:
    """Start this host in the background, and retry if the start fails for a transient reason."""
    _retry_on_transient_error(partial(_start_supervisor, folder))


def complete_join(token: JoinToken, folder: Path, apis: int | None = None) -> bool:
    """Add this host's disks and members to the cluster. Its supervisor must be running.

    Returns whether all processes of this host are running.
    """
    state = _read_join_state(folder)
    assert state is not None
    assert state.grant is not None
    _add_disks(folder, state, state.grant)
    for port, member in zip(state.ports[1:BASE_PORT_COUNT], state.grant.members, strict=False):
        print_message(f"moving the metadata member {member} to this host")
        _retry_on_transient_error(partial(_move_member, folder, member, TcpAddress(state.address, port)))
    if added := state.grant.new_member:
        print_message(f"adding the metadata member {added}")
        _retry_on_transient_error(
            lambda: add_member(load_supervisor_config(folder), added, str(TcpAddress(state.address, state.ports[1])))
        )
    for chunkd in state.grant.removed:
        _remove_lost_disk(folder, chunkd)
    config = load_supervisor_config(folder)
    members = _read_members(config)
    update_members_in_config(config, members)
    record_automatic_api_count(config, None if apis else default_api_process_count())
    _retry_on_transient_error(partial(_delete_join_state, folder))
    with suppress(TrilithError):  # the invitation may be closed, but this host has joined anyway
        trio.run(_report_host_joined, token, state.address)
    failed = _unstarted_apis_and_stewards(config)
    names = ", ".join(sorted(state.grant.certificates.keys() - failed))
    print_result(f"{state.address} is part of cluster {config.cluster_id}, and runs {names}")
    if failed:
        print_message("\n".join(failed.values()))
    elif endpoint := public_endpoint(config, state.address):
        print_message(f"clients reach this host at {endpoint}")
    print_message(
        f"{describe_host_fault_tolerance(members)}\n{status_command(str(folder))} shows when the cluster can survive "
        "the loss of any one host"
    )
    return not failed


def _unstarted_apis_and_stewards(config: Config) -> dict[str, str]:
    """Return the reason for each API process and steward of this host that has not started, by node name.

    The steps of a join already wait for all other nodes.
    """
    with suppress(Unavailable):  # the supervisor of an interrupted join may still be starting
        if (missing := read_endpoints(Path(config.base), needs_api=False).missing) is not None:
            services = {node.name for nodes in (config.api, config.steward) for node in nodes}
            return {name: why for name, why in missing.nodes.items() if name in services}
    return {}


def _read_join_state(folder: Path) -> JoinState | None:
    """Return the saved state of an interrupted join, or None. Raises Corrupt (BadState) if the file cannot be
    decoded."""
    file = folder / JOINING_FILE
    try:
        return msgspec.json.decode(read_secret_file(file), type=JoinState)
    except FileNotFoundError:
        return None
    except UNDECODABLE as error:
        raise Corrupt("BadState", f"{file} cannot be read: {error}; empty the folder, and join again") from error


def _delete_join_state(folder: Path) -> None:
    """Delete the saved join state, after all other changes are stored on the drive.

    Raises Unavailable (NotStored) if the drive does not store them.
    """
    wait_until_host_files_saved(live := work_folder_if_running(folder))
    (live / JOINING_FILE).unlink(missing_ok=True)
    wait_until_host_files_saved(live)


def _prepare_join(
    token: JoinToken, folder: Path, state: JoinState | None, disks: tuple[str, ...], *, discard_newer: bool
) -> JoinState:
    """Check the folder and the disks, generate this host's keys, and save the join state.

    Raises Refused (FolderNotEmpty, DiskNotEmpty, ClusterExists) if the folder or a disk has data that does not belong
    to the inviting cluster.
    """
    disks = tuple(dict.fromkeys((*(state.disk_ids if state else ()), *disks)))
    used = [disk for disk in disks if has_format_file(disk)]
    new = [disk for disk in disks if disk not in used]
    for disk in new:
        require_empty_folder(Path(disk))
    old = check_returning_host(token, folder, used, discard_newer=discard_newer)
    if old is None and (found := [name for name in _FILES_WRITTEN_BY_JOIN if (folder / name).exists()]):
        raise Refused(
            "FolderNotEmpty",
            f"{folder} already contains {', '.join(found)} from another installation; choose another folder",
        )
    is_volume = folder.exists() and folder.stat().st_uid == 0 != os.getuid()
    if not is_volume:  # the volume of a container belongs to root, so only the files in it can be private
        ensure_private_folder(folder)
    pairs = {role: make_key_pair() for role in ROLES}
    keys = (
        state.keys
        if state
        else {role: (private.decode(), public.decode()) for role, (private, public) in pairs.items()}
    )
    disk_ids = {str(path): one.disk_id for path, one in old.disks.items()} if old else {}
    state = _save_join_state(folder, JoinState(keys, disks=(*disk_ids, *new), disk_ids=disk_ids))
    if old is not None:
        leave_old_cluster(old)
    return state


def has_stored_join_response(folder: Path) -> bool:
    """Return whether an interrupted join has stored the certificates and configuration from the inviting host, so that
    it can continue without the invitation."""
    return (state := _read_join_state(folder)) is not None and state.grant is not None


def _save_join_state(folder: Path, state: JoinState) -> JoinState:
    write_file(folder / JOINING_FILE, wrap_content(msgspec.json.encode(state), _master_key(state.grant)), 0o600)
    sync_directory(folder.parent)
    return state


def _master_key(grant: JoinGrant | None) -> MasterKey | None:
    return supplied_master_key(accepts_minio=grant is not None and grant.needs_master_key)


def _request_certificates_and_config(
    token: JoinToken, folder: Path, state: JoinState, listen: str | None, zone: str | None, apis: int
) -> JoinState:
    """Request the certificates and configuration (the grant) from the inviting host, and save them in the join state.

    Raises Unavailable if the invitation does not respond, and Refused if it rejects this host.
    """
    public = {role: key for role, (_, key) in state.keys.items()}
    disk_ids = tuple(state.disk_ids.get(disk, "") for disk in state.disks)

    has_master_key = supplied_master_key(accepts_minio=True) is not None

    async def send_request() -> JoinState:
        async with connect_to_invitation(token) as connection:
            address = listen or connection.address
            if listen is not None:
                require_reachable_name(listen)
            disks = max(1, len(state.disks))
            ports = tuple(free_node_ports(address, BASE_PORT_COUNT + disks - 1))
            with listening_on_ports(address, ports):  # the inviting host checks that it reaches these ports
                grant = await connection.request(
                    JoinRequest(address, zone or address, ports, public, disks, disk_ids, apis, has_master_key)
                )
        if not isinstance(grant, JoinGrant):
            raise Refused(
                "BadResponse",
                "the inviting host sent an unexpected response; install the same version of Trilith on both hosts",
            )
        old = filter(None, map(grant.restored.find_disk, disk_ids) if grant.restored else ())
        usual = next((disk.zone for disk in old), address)  # new disks use the same zone as the host's returning disks
        return JoinState(state.keys, address, zone or usual, ports, grant, state.disks, state.disk_ids)

    return _save_join_state(folder, trio.run(send_request))


@contextmanager
def listening_on_ports(address: str, ports: Iterable[int]) -> Iterator[None]:
    """Listen on these ports for the duration of the context, so that the inviting host can test that it reaches
    them."""
    with ExitStack() as opened:
        for port in ports:
            family, _, _, sockaddr = resolve_listen_address(address, port)
            opened.enter_context(socket.create_server(sockaddr, family=family))
        yield


async def _report_host_joined(token: JoinToken, address: str) -> None:
    async with connect_to_invitation(token) as connection:
        await connection.request(JoinCompleted(address))


def _write_config_and_key_files(folder: Path, state: JoinState, grant: JoinGrant) -> None:
    """Write this host's configuration, keys and certificates. Existing files are kept, because the operator may have
    changed them."""
    tls = folder / "tls"
    ensure_private_folder(tls)
    for name in (*PUBLIC_FILES, REGISTRY_FILE):
        if name in grant.tls_files and not (tls / name).exists():
            write_file(tls / name, grant.tls_files[name], 0o600 if name.endswith(".key") else 0o644)
    files = [(tls / "ca.pem", grant.authority, 0o644)]
    for name, certificate in grant.certificates.items():
        private, _ = state.keys[peer_role(ssl.PEM_cert_to_DER_cert(certificate))]
        files += [(tls / f"{name}.key", private, 0o600), (tls / f"{name}.pem", certificate, 0o644)]
    settings = grant.config
    if key := _master_key(grant):
        change_secret_settings(
            raw := parse_toml(settings.encode(), folder / FILE_NAME), lambda one: wrap_value(one, key)
        )
        settings = dump_raw_config(raw)
    files += [
        (folder / "credentials.json", wrap_content(grant.credentials.encode(), key).decode(), 0o600),
        (folder / "cluster.key", wrap_content(grant.cluster_key.encode(), key).decode(), 0o600),
        (folder / FILE_NAME, settings, 0o600),  # cluster.toml is private, because settings may contain secrets
    ]
    if grant.restored is not None:
        write_restore_record(folder, grant.restored)
    if grant.first_layout:
        write_file(folder / FIRST_LAYOUT_FILE, grant.first_layout.encode())
    for file, content, mode in files:
        if not file.exists():
            write_file(file, content.encode(), mode)


def _add_disks(folder: Path, state: JoinState, grant: JoinGrant) -> None:
    cluster_id = load_supervisor_config(folder).cluster_id
    names, ports = (grant.chunkd, *grant.further_chunkds), (state.ports[0], *state.ports[BASE_PORT_COUNT:])
    for name, port, disk in zip(names, ports, state.disks or [None], strict=True):
        print_message(f"adding its disk, {name}")
        if disk in state.disk_ids and read_format(Path(disk)).cluster_id != cluster_id:
            adopt(Path(disk), cluster_id)
        _add_disk(folder, NewDiskOptions(name, disk, state.zone, listen=str(TcpAddress(state.address, port))))


def _add_disk(folder: Path, new: NewDiskOptions) -> None:
    _retry_on_transient_error(lambda: add_daemon(load_supervisor_config(folder), new, is_admitted=True))


def _start_supervisor(folder: Path) -> None:
    """Start the supervisor unless it is running. If the supervisor exits, raise the error that it printed."""
    try:
        if supervisor_pid(folder) is None:
            start_supervisor_detached(HostSpec(folders=(folder,)))
    except subprocess.CalledProcessError as exited:
        found = _ERROR_LINE.search(exited.output)
        code, message = found.groups() if found else ("Failed", exited.output)
        kind = Refused if exited.returncode <= CommandExit.USAGE else Unavailable
        raise kind(code, message) from None


def _remove_lost_disk(folder: Path, chunkd: str) -> None:
    """Remove a disk of the lost host from the cluster, unless the disk has the last replica of a chunk."""
    print_message(f"removing {chunkd} of the lost host")
    try:
        _retry_on_transient_error(lambda: change_disk(load_supervisor_config(folder), chunkd, DiskRemoval()))
    except Refused as error:
        print_message(f"{chunkd} stays part of the cluster: {error.message}")


def _read_members(config: Config) -> list[MemberLocation]:
    return run_with_cluster(config, lambda meta, _nodes: read_members(meta, config))


def _move_member(folder: Path, name: str, new_address: TcpAddress) -> None:
    """Move a member to this host, unless the member has moved to another host meanwhile."""
    config = load_supervisor_config(folder)
    node = config.node_named(name)
    assert isinstance(node, MemberConfig)
    if not config.path(f"{node.directory}.replacing").exists():
        member = next(member for member in _read_members(config) if member.name == name)
        # A host that has lost its cluster folder rejoins at the address that its metadata member had before.
        if member.address == new_address and read_folder_incarnation(config.path(node.directory)):
            return
        if str(member.address) != node.listen:
            print_message(f"{name} has moved to {member.address} meanwhile, and stays there")
            return
    replace_member(load_supervisor_config(folder), name, str(new_address))


def _retry_on_transient_error(step: Callable[[], object]) -> None:
    """Retry a step while it fails with a transient error, for at most `RETRY_TIMEOUT_S`. Raises the step's last
    error."""
    deadline, reported = time.monotonic() + RETRY_TIMEOUT_S, ""
    while True:
        try:
            step()
            return
        except TrilithError as error:
            if time.monotonic() > deadline or (isinstance(error, Refused) and error.code not in _TRANSIENT_CODES):
                raise
            if error.message != reported:
                reported = error.message
                print_message(f"{error.message}; trying again")
        time.sleep(_RETRY_S)


def check_returning_host(
    token: JoinToken, folder: Path, disks: list[str], *, discard_newer: bool
) -> SurvivingFiles | None:
    """Return the files and disks of an earlier cluster that this host brings with it, or None. Changes nothing.

    Raises Refused if they belong to another cluster (ClusterExists, DiskNotEmpty), if their cluster still works
    (HasQuorum), or if they have changes that the recovery lacks (NewerState). Raises Unavailable if the invitation does
    not respond.
    """
    has_cluster, found = (folder / FILE_NAME).exists(), find_disks(folder, map(Path, disks))
    if not has_cluster and not found.disks:
        return None
    exists = f"{folder} has a cluster already; `trilith up {folder}` starts its processes"
    try:
        origin = trio.run(_request_cluster_origin, token)
    except TrilithError as error:
        if has_cluster:
            raise Refused(
                "ClusterExists",
                f"{exists}. This host can only join a cluster that was recovered from that one, "
                f"which could not be checked: {error.message}",
            ) from error
        raise
    restored, own = origin.restored, found.config.cluster_id if found.config else ""
    old = [path for path, disk in found.disks.items() if is_disk_of_old_cluster(disk, restored)]
    related = {found.disks[path].cluster_id for path in old} | ({restored.snapshot.cluster_id} if restored else set())
    if has_cluster and (own == origin.cluster_id or own not in related):
        raise Refused("ClusterExists", exists)
    for path, disk in found.disks.items():
        if disk.cluster_id not in (origin.cluster_id, *related):
            require_empty_folder(path)
    if (
        found.config
        and _is_running(folder)
        and len((voters := find_voters(found, found.config)).running) >= voters.needed
    ):
        advice = f"Run `{trilith_executable()} down {shlex.quote(str(folder))}`, and then run this command again"
        raise Refused(
            "HasQuorum", f"this host is part of the working cluster {own}, which may still accept writes. {advice}"
        )
    found.sources = find_sources(found)
    if restored is not None and not discard_newer:
        key = () if (folder / "cluster.key").exists() else ("--cluster-key-file", "FILE")
        advice = (
            "To discard those changes, add --discard-newer. To keep them, and discard all writes since the recovery "
            "instead, run `trilith down` on the recovered hosts, and "
            f"{recover_command(str(folder), disks, options=key)} here"
        )
        refuse_if_newer_metadata_survives(found, origin.cluster_id, restored.snapshot, advice)
    return found


def leave_old_cluster(found: SurvivingFiles) -> None:
    """Stop this host's old processes, and move their files aside. Safe to repeat."""
    for reason in found.unreadable:
        print_message(f"left out: {reason}")
    if _is_running(found.folder):
        print_message(stop_cluster(found.folder))
    with hold_supervisor_lock(found.folder / RUN_NAME):
        require_folders_unused(found.members, found.disks)
        set_files_aside(found.folder, aside := next_aside_folder(found.folder), found.members)
    if aside.exists():
        print_message(f"the old configuration and keys are in {aside}")


def _is_running(folder: Path) -> bool:
    return supervisor_pid(folder) is not None


async def _request_cluster_origin(token: JoinToken) -> ClusterOrigin:
    async with connect_to_invitation(token) as connection:
        origin = await connection.request(GetOrigin())
    if not isinstance(origin, ClusterOrigin):
        raise Refused(
            "BadResponse",
            "the inviting host sent an unexpected response; install the same version of Trilith on both hosts",
        )
    return origin
