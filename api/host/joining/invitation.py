"""Decides what each joining host gets: node names, certificates, its configuration, and the members that move to it.

Rules:
* Members move to joining hosts until no host has more than one. Additional hosts get a new member each, until the
  cluster has the requested number of members.
* A node's name is never reused. The issued certificates stay in the folder `tls`, without their keys, and mark the
  names as taken.
* A host that repeats its request with the same keys gets the same names. A request for that address with other keys is
  refused, because other users of that host may have seen the token on the command line.
"""

import re
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import count, islice
from pathlib import Path

import msgspec
import trio

from api.core.data.coding.bucket_schemes import storage_schemes_in_use
from api.core.data.nodes import Nodes
from api.core.data.space import disks_in_use, disks_missing_after_restore
from api.host.joining.protocol import (
    BASE_PORT_COUNT,
    ROLES,
    Acknowledged,
    ClusterOrigin,
    GetNewcomer,
    GetOrigin,
    JoinCompleted,
    JoinGrant,
    JoinRequest,
    Request,
    Response,
)
from api.operator.admin.hosts.locations import (
    LostHost,
    MemberLocation,
    hosts_of_disks,
    invited_members,
    member_to_move,
    read_members,
    why_new_disks_protect_less,
)
from api.steward.host_sync.items import read_shared_item
from api.steward.host_sync.registration import own_peer_check, read_sync_state, register_keys, revoke_host_keys
from api.steward.host_sync.sharing import apply_shared_items, own_decryption_key, share_items
from api.steward.host_zones import why_hosts_have_too_few_disks
from cluster.config import CHUNK_DAEMON, ApiConfig, Config, Identity, StewardConfig, dump, parse_address
from cluster.disk import write_file
from cluster.errors import Refused
from cluster.host_files import CERTIFICATE
from cluster.identity import issue_node_certificate, read_cluster_keys, read_credentials, read_public_key
from cluster.limits import HOST_APIS_MAX, HOST_DISKS_MAX
from cluster.local import public
from cluster.local.api_processes import additional_api_names
from cluster.local.first_layout import LAYOUTS, was_created_by_server_command
from cluster.local.hosts import local_nodes_only
from cluster.local.key_wrapping import master_key_id
from cluster.local.restored import find_restore_record
from cluster.master_key import MINIO_VARIABLE, VARIABLE
from cluster.node_keys.peer_check import FILE_NAME as REGISTRY_FILE
from cluster.ports import FIRST_NODE_PORT, NODE_PORT_COUNT, format_listen_address, is_loopback, parse_listen_address
from cluster.text import plural
from metaraft.members.resize import next_member_name
from metaraft.protocol.addresses import config_with_membership, load_cached_membership
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import SpaceInfo

_CONNECT_TIMEOUT_S = 10.0
"""The timeout for connecting to a joining host. It is twice the timeout of a name server."""

_CONNECTIONS_PER_API = 8
"""The number of connections that an API process typically has to one chunk daemon: one for calls, the rest for
transfers."""

_ZONE = re.compile(r"[!-~]{1,64}")


class HostAssignment(msgspec.Struct, frozen=True):
    """The node names and members that were assigned to the joining host with these public `keys`.

    `number` is the suffix of its node names. `returning` lists the previous names of the registered disks that the host
    brings back.
    """

    keys: dict[str, str]
    number: int
    chunkds: tuple[str, ...]
    further_apis: tuple[str, ...]
    returning: frozenset[str]
    members: tuple[str, ...]
    new_member: str = ""


def host_node_names(number: int) -> tuple[str, str, str]:
    """Return the names of the chunk daemon, the API process and the steward of the host with this number."""
    return f"chunk-{number}", f"api-{number}", f"steward-{number}"


class Invitation:
    """An open invitation for `hosts` new hosts, or for one host that replaces the `lost` host.

    If the cluster has fewer than `members` members, it grows to that number. Unless `force` is set, a host must bring
    enough disks for all buckets. `report` is called with a line of text for each event. `complete` is set when
    all hosts have joined.
    """

    def __init__(
        self,
        config: Config,
        meta: MetaClient,
        nodes: Nodes,
        *,
        hosts: int,
        lost: LostHost | None,
        report: Callable[[str], object],
        members: int = 0,
        force: bool = False,
    ) -> None:
        self._config = config
        self._meta = meta
        self._nodes = nodes
        self._hosts = hosts
        self.lost = lost
        self._force = force
        self._members = members
        self._report = report
        self._assignments: dict[str, HostAssignment] = {}
        self._joined: set[str] = set()
        self._lock = trio.Lock()
        self.complete = trio.Event()

    def describe(self) -> str:
        """Return a text that says how many hosts have joined, and which hosts have started to join but not finished."""
        begun = sorted(self._assignments.keys() - self._joined)
        unfinished = (
            f"; {', '.join(begun)} can finish joining by repeating the same `trilith join` command" if begun else ""
        )
        return f"{len(self._joined)} of {plural(self._hosts, 'host has', 'hosts have')} joined{unfinished}"

    async def respond(self, request: Request) -> Response:
        """Handle one request of a joining host.

        Raises Refused if the host may not join, and Unavailable if the metadata cannot be reached.
        """
        if isinstance(request, GetNewcomer):
            return Acknowledged()
        if isinstance(request, GetOrigin):
            return ClusterOrigin(self._config.cluster_id, find_restore_record(Path(self._config.base)))
        async with self._lock:
            if isinstance(request, JoinCompleted):
                self._record_host_joined(request.address)
                return Acknowledged()
            return await self._admit_host(request)

    def _record_host_joined(self, host: str) -> None:
        if host not in self._joined:
            self._joined.add(host)
            self._report(f"{host} has joined")
        if len(self._joined) >= self._hosts:
            self.complete.set()

    async def _admit_host(self, join: JoinRequest) -> JoinGrant:
        _validate_join_request(join)
        if (is_wrapped := bool(await trio.to_thread.run_sync(master_key_id, self._config))) and not join.has_master_key:
            raise Refused(
                "NoMasterKey",
                f"a master key protects the cluster's drives, and each host stores the same keys; set {VARIABLE} or "
                f"{MINIO_VARIABLE} on this host too. It may have a key of its own",
            )
        assignment = self._assignments.get(join.address)
        if assignment is not None and (assignment.keys, len(assignment.chunkds)) != (join.keys, join.disks):
            raise Refused(
                "InvitationUsed",
                f"{join.address} has already started to join from another folder or with other disks. "
                "Repeat that command, or create a new invitation",
            )
        if assignment is None and len(self._assignments.keys() | self._joined) >= self._hosts:
            others = ", ".join(sorted(self._assignments.keys() | self._joined))
            hosts = plural(self._hosts, "host, which is", "hosts, which are")
            raise Refused(
                "InvitationUsed",
                f"the invitation was for {hosts} joining: {others}. Create a new invitation with `trilith host add`",
            )
        await require_joining_host_reachable(join)
        members = await read_members(self._meta, self._config)
        info = await self._nodes.space.read(since=trio.current_time())
        disks = hosts_of_disks(info)
        known = {*disks.values(), *(member.host for member in members)} - (self.lost.addresses if self.lost else set())
        if join.address in known:
            raise Refused(
                "HostKnown",
                f"{join.address} has nodes of this cluster already. `trilith disk add` adds a disk there; if the host "
                f"has lost its folder, `trilith host replace {join.address}` invites it again",
            )
        if assignment is None:
            returning = self._returning_disks(join, info)
            if (lost := self.lost) is not None:  # revoke the lost host first, because the new host may have its address
                await self._require_enough_disks(lost, join, info)
                await revoke_host_keys(self._config, self._meta, {*lost.addresses, *lost.members}, lost.chunkds)
            elif not self._force:
                await self._require_disks_for_growth(join, info)
            assignment = self._assign_nodes_to_host(join, members, [disk.node for disk in info.disks], returning)
            self._assignments[join.address] = assignment
            self._report(f"{join.address} is joining")
        grant = await trio.to_thread.run_sync(self._issue_certificates_and_config, join, assignment, members)
        files = await public_certificate_files(self._config, self._meta, sorted(self._assignments))
        if advice := public.name_constraint_advice(self._config.path(self._config.identity.tls), [join.address]):
            self._report(advice)
        certificates = map(str.encode, grant.certificates.values())
        files[REGISTRY_FILE] = await register_keys(self._config, self._meta, join.address, certificates)
        return msgspec.structs.replace(
            grant,
            tls_files=files,
            needs_master_key=is_wrapped,
            first_layout=LAYOUTS[was_created_by_server_command(self._config)],
        )

    async def _require_enough_disks(self, lost: LostHost, join: JoinRequest, info: SpaceInfo) -> None:
        buckets = await storage_schemes_in_use(MetaCalls(self._meta, self._config.timings))
        if reason := why_new_disks_protect_less(lost, join.zone, join.disks, info.disks, buckets):
            self._report(f"with the disks of {join.address}, {reason}")
            if not self._force:
                advice = "Join with more disks, in a zone of their own, or invite with `trilith host replace --force`"
                raise Refused("HostNeeded", f"with the disks of this host, {reason}. {advice}")

    async def _require_disks_for_growth(self, join: JoinRequest, info: SpaceInfo) -> None:
        buckets = await storage_schemes_in_use(MetaCalls(self._meta, self._config.timings))
        joining = {host: len(one.chunkds) for host, one in self._assignments.items()} | {join.address: join.disks}
        if reason := why_hosts_have_too_few_disks(buckets, disks_in_use(info), joining):
            self._report(f"with the disks of {join.address}, {reason}")
            advice = (
                "Join with more disks, convert the bucket with `trilith bucket set NAME --coded 2+1` first, or invite "
                "with `trilith host add --force`"
            )
            raise Refused("HostNeeded", f"with the disks of this host, {reason}. {advice}")

    def _returning_disks(self, join: JoinRequest, info: SpaceInfo) -> dict[int, str]:
        """Return the names of the registered disks that the joining host brings back, by their position in its request.

        Raises Refused (DiskInUse) if one of them belongs to another host.
        """
        names = {disk.disk_id.hex(): disk.node for disk in disks_in_use(info)}
        found = {position: names[one] for position, one in enumerate(join.disk_ids) if one in names}
        free = {
            *(disk.node for disk in disks_missing_after_restore(info, self._config)),
            *(self.lost.chunkds if self.lost else ()),
        }
        for name in found.values():
            if name not in free or any(name in assignment.returning for assignment in self._assignments.values()):
                advice = "if that host is lost, invite this host with `trilith host replace`"
                raise Refused(
                    "DiskInUse", f"this host's folders include the disk {name}, which belongs to another host; {advice}"
                )
        return found

    def _assign_nodes_to_host(
        self, join: JoinRequest, members: Collection[MemberLocation], chunkds: Iterable[str], returning: dict[int, str]
    ) -> HostAssignment:
        issued = self._config.path(self._config.identity.tls).glob("*.pem")
        taken = {*chunkds, *(node.name for node in self._config.nodes), *(file.stem for file in issued)}
        taken |= {entry.key.name for entry in own_peer_check(self._config).current_registry().entries}
        number = next(number for number in count(1) if taken.isdisjoint(host_node_names(number)))
        free = (name for later in count(number) if (name := host_node_names(later)[0]) not in taken)
        kept = {} if self.lost else returning  # a lost host's node names are revoked, so they cannot be reused
        names = tuple(kept.get(position) or next(free) for position in range(join.disks))
        assignment = partial(
            HostAssignment,
            join.keys,
            number,
            names,
            self._additional_api_names(join, number),
            frozenset(returning.values()),
        )
        if self.lost is not None and self.lost.members:
            return assignment(self.lost.members)
        reserved = {name: host for host, assignment in self._assignments.items() for name in assignment.members}
        earlier = invited_members(own_peer_check(self._config).current_registry(), members, join.address)
        # Choose a member to move to the joining host, preferably one that no earlier invitation has planned to move. If
        # none is left, ignore those plans, because their hosts may never finish joining.
        for moving in (earlier | reserved, reserved):
            if found := member_to_move(members, moving, f"meta-{number}"):
                return assignment((found,))
        promised = {assignment.new_member for assignment in self._assignments.values() if assignment.new_member}
        if len(promised | {member.name for member in members}) < self._members:
            return assignment(
                (), new_member=next_member_name(self._config, load_cached_membership(self._config), promised)
            )
        return assignment(())

    def _additional_api_names(self, join: JoinRequest, number: int) -> tuple[str, ...]:
        """Return the names of a joining host's API processes, apart from the first.

        Their number is limited by the connections that the chunk daemons accept.
        """
        active_apis = sum(entry.key.role == "api" for entry in own_peer_check(self._config).current_registry().active)
        apis_max = max(1, self._config.limits.rpc_connections_max // _CONNECTIONS_PER_API - active_apis)
        if apis_max < join.apis:
            remedy = "raise limits.rpc_connections_max, and start that host with `trilith up --apis`"
            self._report(f"{join.address} gets {apis_max} of {join.apis} API processes; for more, {remedy}")
        return tuple(islice(additional_api_names(host_node_names(number)[1]), min(apis_max, join.apis) - 1))

    def _issue_certificates_and_config(
        self, join: JoinRequest, assignment: HostAssignment, members: Collection[MemberLocation]
    ) -> JoinGrant:
        """Issue the certificates of a joining host, and return them with its configuration and the cluster's keys.

        Blocks; call it in a thread. Raises Refused (BadKeys, NoAuthority, NoKeys, NoClusterKey) if a key is invalid or
        missing.
        """
        config = self._config
        folder = config.path(config.identity.tls)
        names = host_node_names(assignment.number)
        roles = dict(zip(names[1:], ROLES[2:], strict=True)) | dict.fromkeys(assignment.chunkds, CHUNK_DAEMON)
        marked = [*roles]
        roles |= dict.fromkeys(assignment.further_apis, "api")
        roles |= dict.fromkeys(filter(None, (*assignment.members, assignment.new_member)), ROLES[0])
        certificates = {
            name: issue_node_certificate(folder, name, role, read_public_key(join.keys[role].encode()))
            for name, role in roles.items()
        }
        for name in marked:
            write_file(folder / f"{name}.pem", certificates[name], 0o644)
        credentials = read_credentials(config.path(config.identity.credentials))
        return JoinGrant(
            config=dump(
                config_for_joining_host(config, join.address, assignment.number, members, assignment.further_apis)
            ),
            authority=(folder / "ca.pem").read_text("ascii"),
            certificates={name: certificate.decode() for name, certificate in certificates.items()},
            credentials=msgspec.json.encode(credentials).decode(),
            cluster_key=read_cluster_keys(config.path(config.identity.cluster_key)).encode().decode(),
            chunkd=assignment.chunkds[0],
            members=assignment.members,
            removed=()
            if self.lost is None
            else tuple(one for one in self.lost.chunkds if one not in assignment.returning),
            further_chunkds=assignment.chunkds[1:],
            new_member=assignment.new_member,
            restored=find_restore_record(Path(config.base)),
        )


async def public_certificate_files(config: Config, meta: MetaClient, hosts: list[str]) -> dict[str, bytes]:
    """Return the files of the HTTPS certificate that the cluster presents to clients.

    If the cluster's own CA issues that certificate, it is first reissued to cover `hosts` too, and shared with all
    hosts. May raise TrilithError and OSError.
    """
    folder, synced = config.path(config.identity.tls), await read_sync_state(config, meta)
    shared = synced.files if synced is not None and synced.files.versions else None
    if shared is not None:  # this host may not have the latest certificate yet
        await trio.to_thread.run_sync(apply_shared_items, config, shared, own_decryption_key(config))
    if public.has_own_client_facing_ca(folder):
        public.add_certificate_names(folder, hosts)
        if shared is not None:
            changes = {CERTIFICATE: read_shared_item(config, CERTIFICATE)}
            await share_items(config, meta, own_decryption_key(config), changes, shared.versions)
    return public.read_client_facing_tls_files(folder)


def _validate_join_request(join: JoinRequest) -> None:
    """Validate a join request. Raises Refused (BadRequest, BadAddress) for a request that `trilith join` would never
    send."""
    parse_address(f"tcp:{join.address}:0")
    if not _ZONE.fullmatch(join.address) or not _ZONE.fullmatch(join.zone):
        raise Refused(
            "BadRequest",
            "the address and the name of a host must have 1 to 64 ASCII letters, digits or punctuation marks",
        )
    if not 0 < join.disks <= HOST_DISKS_MAX or len(join.disk_ids) > join.disks:
        raise Refused("BadRequest", f"a host must join with 1 to {HOST_DISKS_MAX} disks")
    if not 0 < join.apis <= HOST_APIS_MAX:
        raise Refused("BadRequest", f"a host must join with 1 to {HOST_APIS_MAX} API processes")
    if len(join.ports) != (ports := BASE_PORT_COUNT + join.disks - 1) or not all(
        0 < port <= 65535 for port in join.ports
    ):
        raise Refused("BadRequest", f"this host must offer {ports} ports, from 1 to 65535")
    if join.keys.keys() != {*ROLES}:
        raise Refused("BadRequest", f"a joining host must send a public key for each of the roles {', '.join(ROLES)}")


async def require_joining_host_reachable(join: JoinRequest) -> None:
    """Check that each port of a joining host accepts connections.

    Raises Refused (NotReachable) otherwise, because members that moved to that host would be unreachable.
    """
    for port in join.ports:
        try:
            with trio.fail_after(_CONNECT_TIMEOUT_S):
                stream = await trio.open_tcp_stream(join.address, port)
        except (OSError, trio.TooSlowError) as error:
            raise Refused(
                "NotReachable",
                f"the inviting host cannot connect to {join.address} port {port}: {str(error) or 'timeout'}. Open the "
                f"ports {FIRST_NODE_PORT} to {FIRST_NODE_PORT + NODE_PORT_COUNT - 1} between the hosts, "
                "or give another address with --address",
            ) from error
        await trio.aclose_forcefully(stream)


def config_for_joining_host(
    config: Config, host: str, number: int, members: Iterable[MemberLocation], additional_apis: Sequence[str] = ()
) -> Config:
    """Build the configuration of a joining host: its own API and steward, and all members at their current addresses.
    Chunk daemons are left out, because the metadata has their addresses."""
    here = local_nodes_only(config).api or config.api
    pattern = here[0] if here else ApiConfig(name="")

    def listen(text: str) -> str:
        where, port = parse_listen_address(text)
        # This host's TLS certificate is not valid for the joining host.
        if is_loopback(where) or not pattern.insecure_listen:
            return format_listen_address("127.0.0.1", port)
        # Give the joining host the same wildcard listen address that this host uses, if it uses one.
        return format_listen_address(where if where in ("0.0.0.0", "::") else host, port)  # noqa: S104

    _, api, steward = host_node_names(number)
    config = config_with_membership(config, load_cached_membership(config))
    addresses = {node.name: node.dial or node.listen for node in config.member}
    addresses |= {member.name: str(member.address) for member in members}
    return msgspec.structs.replace(
        config,
        member=tuple(
            msgspec.structs.replace(node, listen=addresses[node.name], dial="", directory=node.name, host="localhost")
            for node in config.member
        ),
        chunkd=(),
        api=tuple(
            ApiConfig(
                name=name,
                object_listen=listen(pattern.object_listen),
                operator_listen=listen(pattern.operator_listen),
                insecure_listen=pattern.insecure_listen,
            )
            for name in (api, *additional_apis)
        ),
        steward=(StewardConfig(name=steward),),
        run="run",
        identity=Identity(),
    )
