"""What joining hosts get, and which are refused. No cluster runs: members and disks are given."""

import ssl
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest

from api.host.joining import invitation as module
from api.host.joining import join as joining
from api.host.joining.copies import should_raise_copies
from api.host.joining.invitation import Invitation
from api.host.joining.protocol import BASE_PORT_COUNT, ROLES, Acknowledged, JoinCompleted, JoinGrant, JoinRequest
from api.operator.admin.hosts.locations import LostHost, MemberLocation
from api.steward.host_sync.registration import own_peer_check
from cluster.config import FILE_NAME, MEMBER, Config, TcpAddress, dump, load
from cluster.errors import Refused
from cluster.host_files import APPLIED_VARIABLES_FILE
from cluster.identity import load_identity, make_ca, make_cluster_key, make_key_pair, make_root_key_file, peer_role
from cluster.limits import HOST_DISKS_MAX, Limits
from cluster.local import public
from cluster.local.create import ClusterOptions, _build_config
from cluster.local.first_layout import record_creating_command
from cluster.local.settings import change_settings
from cluster.node_keys.registry import KeyEntry, NodeKey, Registry
from cluster.ports import free_node_ports
from metaraft.protocol.model import Disk, ErasureCoded, Replicated, SpaceInfo
from tests.ports import own_address

HOST, SECOND, THIRD = map(own_address, (1, 2, 3))  # they join a cluster whose other nodes these tests do not reach


@pytest.fixture
def config(tmp_path: Path) -> Config:
    """The configuration and the keys of a cluster whose first host is 10.0.0.1."""
    folder = tmp_path / "first"
    folder.mkdir()
    planned = _build_config(folder, ClusterOptions(chunkds=1, transport="tcp", address=HOST), None)
    (folder / FILE_NAME).write_text(dump(planned).replace(f"tcp:{HOST}", "tcp:10.0.0.1"))
    make_ca(folder / "tls", planned.cluster_id)
    make_root_key_file(folder / "credentials.json")
    make_cluster_key(folder / "cluster.key")
    return load(folder / FILE_NAME)


class World:
    """An invitation with given members and disks."""

    def __init__(
        self,
        config: Config,
        monkeypatch: pytest.MonkeyPatch,
        *,
        hosts: int = 1,
        lost: LostHost | None = None,
        members: int = 0,
        force: bool = False,
    ):
        self.members = [MemberLocation(f"meta-{slot}", TcpAddress("10.0.0.1", 9009 + slot)) for slot in (1, 2, 3)]
        self.disks = [Disk(b"1" * 16, "chunk-1", "10.0.0.1", 100, address="tcp:10.0.0.1:9013")]
        self.reports: list[str] = []

        async def read_members(*_: object) -> list[MemberLocation]:
            return self.members

        async def read(**_: object) -> SpaceInfo:
            return SpaceInfo(1, 1, 0, tuple(self.disks))

        async def schemes_in_use(_):
            return self.schemes

        self.schemes = {}
        monkeypatch.setattr(module, "storage_schemes_in_use", schemes_in_use)
        monkeypatch.setattr(module, "read_members", read_members)
        nodes = SimpleNamespace(space=SimpleNamespace(read=read))
        for name, result in {"read_sync_state": None, "register_keys": b"", "revoke_host_keys": None}.items():
            monkeypatch.setattr(module, name, AsyncMock(return_value=result))
        self.invitation = Invitation(
            config, None, nodes, hosts=hosts, lost=lost, report=self.reports.append, members=members, force=force
        )

    async def refusal(self, request: JoinRequest) -> str:
        with pytest.raises(Refused) as refused:
            await self.invitation.respond(request)
        return refused.value.code


@asynccontextmanager
async def host(address: str = HOST) -> AsyncGenerator[tuple[joining.JoinState, JoinRequest]]:
    """A host that listens on its ports: what it knows, and its request."""
    keys = {role: tuple(key.decode() for key in make_key_pair()) for role in ROLES}
    ports = tuple(free_node_ports(address, BASE_PORT_COUNT))
    with joining.listening_on_ports(address, ports):
        public_keys = {role: key[1] for role, key in keys.items()}
        yield (
            msgspec.convert({"keys": keys, "address": address, "ports": ports}, joining.JoinState),
            JoinRequest(address, "west", ports, public_keys),
        )


async def test_a_host_gets_files_with_which_its_nodes_can_run(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(config, monkeypatch)
    async with host() as (state, request):
        grant = await world.invitation.respond(request)
        assert isinstance(grant, JoinGrant)
        assert (grant.chunkd, grant.members, grant.removed) == ("chunk-2", ("meta-2",), ())
        again = await world.invitation.respond(request)
        assert isinstance(again, JoinGrant)
        assert again.certificates.keys() == grant.certificates.keys()
    folder = tmp_path / "second"
    folder.mkdir()
    for _ in range(2):
        joining._write_config_and_key_files(folder, state, grant)
    made = load(folder / FILE_NAME)
    assert [node.name for node in made.nodes] == ["meta-1", "meta-2", "meta-3", "api-2", "steward-2"]
    assert [node.incarnation for node in made.member] == [node.incarnation for node in config.member]
    assert (made.copies, made.cluster_id) == (3, config.cluster_id)
    for name, role in {"meta-2": "metaraft", "chunk-2": "chunkd", "api-2": "api", "steward-2": "api.steward"}.items():
        assert load_identity(made, name).server_context is not None
        assert peer_role(ssl.PEM_cert_to_DER_cert(grant.certificates[name])) == role
    for secret in ("credentials.json", "cluster.key", "tls/api-2.key"):
        assert (folder / secret).stat().st_mode & 0o777 == 0o600
    issued = config.path("tls")
    assert {file.name for file in issued.iterdir()} == {"ca.key", "ca.pem", "api-2.pem", "chunk-2.pem", "steward-2.pem"}


@pytest.mark.parametrize("is_server", [False, True])
async def test_a_host_that_joins_a_server_also_raises_the_copies(config, tmp_path, monkeypatch, is_server):
    record_creating_command(config)
    if is_server:
        config.host_file(APPLIED_VARIABLES_FILE).touch()
    config = change_settings(config, {"copies": 1, "s3.like_minio": not is_server}, write=True)
    async with host() as (state, request):
        grant = await World(config, monkeypatch).invitation.respond(request)
    (folder := tmp_path / "second").mkdir()
    joining._write_config_and_key_files(folder, state, grant)
    assert should_raise_copies(load(folder / FILE_NAME)) == is_server


async def test_an_invitation_is_for_so_many_hosts(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(config, monkeypatch, hosts=2)
    async with host() as (_, first), host(SECOND) as (_, second), host(THIRD) as (_, third):
        one, two = await world.invitation.respond(first), await world.invitation.respond(second)
        assert isinstance(one, JoinGrant)
        assert isinstance(two, JoinGrant)
        assert (one.members, two.members) == (("meta-2",), ("meta-3",))
        assert (one.chunkd, two.chunkd) == ("chunk-2", "chunk-3")
        assert await world.refusal(third) == "InvitationUsed"
        assert await world.refusal(msgspec.structs.replace(first, keys=third.keys)) == "InvitationUsed"
        assert world.invitation.describe().startswith(f"0 of 2 hosts have joined; {HOST}, {SECOND} can finish joining")
        for request in (first, first, second):
            assert not world.invitation.complete.is_set()
            assert await world.invitation.respond(JoinCompleted(request.address)) == Acknowledged()
    assert world.invitation.complete.is_set()
    assert world.reports[-1] == f"{SECOND} has joined"


@pytest.mark.parametrize(
    ("promised", "given"),
    [({"meta-2": SECOND}, "meta-3"), ({"meta-2": HOST}, "meta-2"), ({"meta-2": SECOND, "meta-3": THIRD}, "meta-2")],
)
async def test_a_member_that_another_invitation_has_promised_is_given_last(config, monkeypatch, promised, given):
    entries = tuple(KeyEntry(NodeKey(name, MEMBER, b""), to, 1, b"", b"") for name, to in promised.items())
    await own_peer_check(config).adopt_registry(Registry(config.cluster_id, 1, entries=entries))
    async with host() as (_, request):
        assert (await World(config, monkeypatch).invitation.respond(request)).members == (given,)


async def test_a_host_with_nodes_of_the_cluster_only_returns_in_place_of_itself(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(config, monkeypatch)
    world.disks.append(Disk(b"2" * 16, "chunk-2", HOST, 100, address=f"tcp:{HOST}:9010"))
    async with host() as (_, request):
        assert await world.refusal(request) == "HostKnown"
        lost = LostHost(frozenset({HOST}), ("meta-3",), ("chunk-2",))
        returned = World(config, monkeypatch, lost=lost)
        returned.disks = world.disks
        grant = await returned.invitation.respond(request)
    assert isinstance(grant, JoinGrant)
    assert (grant.chunkd, grant.members, grant.removed) == ("chunk-3", ("meta-3",), ("chunk-2",))


async def test_requests_that_cannot_work_are_refused(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(config, monkeypatch)
    async with host() as (_, request):
        for change, code in (
            ({"address": "a b"}, "BadRequest"),
            ({"address": ""}, "BadAddress"),
            ({"zone": "x" * 65}, "BadRequest"),
            ({"ports": (1,)}, "BadRequest"),
            ({"ports": (0, 1, 2)}, "BadRequest"),
            ({"keys": {}}, "BadRequest"),
            ({"keys": dict.fromkeys(ROLES, "no key")}, "BadKeys"),
        ):
            assert await World(config, monkeypatch).refusal(msgspec.structs.replace(request, **change)) == code
    assert await world.refusal(request) == "NotReachable"  # it no longer listens


async def test_a_host_gets_a_name_and_a_certificate_for_each_disk(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(config, monkeypatch, hosts=2)
    async with host() as (_, first), host(SECOND) as (_, second):
        assert await world.refusal(msgspec.structs.replace(first, disks=3)) == "BadRequest"
        one = await world.invitation.respond(
            msgspec.structs.replace(first, disks=3, ports=first.ports + first.ports[:2])
        )
        two = await world.invitation.respond(second)
    assert (one.chunkd, *one.further_chunkds, two.chunkd) == ("chunk-2", "chunk-3", "chunk-4", "chunk-5")
    assert peer_role(ssl.PEM_cert_to_DER_cert(one.certificates["chunk-4"])) == "chunkd"


async def test_a_host_joins_with_as_many_disks_as_a_host_can_have(config, monkeypatch):
    async with host() as (_, request):
        ports = (request.ports * HOST_DISKS_MAX)[: HOST_DISKS_MAX + 2]
        large = msgspec.structs.replace(request, disks=HOST_DISKS_MAX, ports=ports)
        grant = await World(config, monkeypatch).invitation.respond(large)
    assert len({grant.chunkd, *grant.further_chunkds} & grant.certificates.keys()) == HOST_DISKS_MAX


@pytest.mark.parametrize(("connections", "apis"), [(1024, ["api-2", "api-2-2", "api-2-3"]), (16, ["api-2", "api-2-2"])])
async def test_a_host_gets_its_api_processes_as_far_as_the_daemons_have_connections(
    config, tmp_path, monkeypatch, connections, apis
):
    world = World(msgspec.structs.replace(config, limits=Limits(rpc_connections_max=connections)), monkeypatch)
    async with host() as (state, request):
        grant = await world.invitation.respond(msgspec.structs.replace(request, apis=3))
    joining._write_config_and_key_files(tmp_path / "second", state, grant)
    made = load(tmp_path / "second" / FILE_NAME)
    assert [api.name for api in made.api] == apis
    assert load_identity(made, apis[-1]).server_context is not None
    assert any("rpc_connections_max" in line for line in world.reports) == (len(apis) < 3)


async def test_hosts_get_new_members_until_there_are_enough(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(config, monkeypatch, hosts=3, members=5)
    world.members = [MemberLocation(f"meta-{slot}", TcpAddress(f"10.0.0.{slot}", 9010)) for slot in (1, 2, 3)]
    async with host() as (_, first), host(SECOND) as (_, second), host(THIRD) as (_, third):
        grants = [await world.invitation.respond(request) for request in (first, second, first, third)]
    assert [grant.new_member for grant in grants] == ["meta-4", "meta-5", "meta-4", ""]
    assert not any(grant.members for grant in grants)
    assert peer_role(ssl.PEM_cert_to_DER_cert(grants[1].certificates["meta-5"])) == "metaraft"


async def test_a_host_gets_the_certificate_for_clients_with_its_address(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    public.add_certificate_names(config.path("tls"), ["s3.example.com"])
    async with host() as (state, request):
        grant = await World(config, monkeypatch).invitation.respond(request)
    joining._write_config_and_key_files(
        tmp_path, state, msgspec.json.decode(msgspec.json.encode(grant), type=JoinGrant)
    )
    assert public.certificate_names(tmp_path / "tls") == ["s3.example.com", HOST]
    assert public.key_pin(tmp_path / "tls") == public.key_pin(config.path("tls"))
    assert (tmp_path / "tls" / public.CA_KEY).stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("scheme", "force", "is_refused"),
    [
        (ErasureCoded(4, 2), False, True),
        (Replicated(6), False, True),
        (ErasureCoded(4, 2), True, False),
        (ErasureCoded(3, 2), False, False),
    ],
)
async def test_a_replacement_needs_the_disks_that_all_buckets_need(scheme, force, is_refused, config, monkeypatch):
    world = World(config, monkeypatch, lost=LostHost(frozenset({"10.0.0.3"}), (), ("chunk-3", "chunk-6")), force=force)
    world.disks = [Disk(bytes([number]) * 16, f"chunk-{number}", f"z{number % 3}", 100) for number in range(1, 7)]
    world.schemes = {Replicated(3): ["default"], Replicated(7): ["short-before"], scheme: ["wide"]}
    async with host() as (_, request):
        if is_refused:
            assert await world.refusal(request) == "HostNeeded"
        else:
            assert isinstance(await world.invitation.respond(request), JoinGrant)
    assert ("the bucket wide would lose protection" in world.reports[0]) == (is_refused or force)


@pytest.mark.parametrize(
    ("scheme", "force", "refused"),
    [
        (ErasureCoded(4, 2), False, [True, True]),
        (ErasureCoded(4, 2), True, [False, False]),
        (ErasureCoded(3, 2), False, [False, True]),
        (ErasureCoded(2, 2), False, [False, False]),
    ],
)
async def test_a_machine_grows_only_by_hosts_with_which_its_buckets_survive_it(
    scheme, force, refused, config, monkeypatch
):
    world = World(config, monkeypatch, hosts=2, force=force)
    world.disks = [
        Disk(bytes([n]) * 16, f"chunk-{n}", f"zone-{n}", 100, address=f"tcp:10.0.0.1:{9012 + n}") for n in range(1, 7)
    ]
    world.schemes = {Replicated(3): ["default"], scheme: ["wide"]}
    async with host() as (_, first), host(SECOND) as (_, second):  # each has one disk
        for request, is_refused in zip((first, second), refused, strict=True):
            if is_refused:
                assert await world.refusal(request) == "HostNeeded"
                assert "the bucket wide would not survive the loss of a host" in world.reports[-1]
            else:
                assert isinstance(await world.invitation.respond(request), JoinGrant)
