"""The lock-out, with real TLS between nodes that each have a `tls` folder of their own."""

import shutil
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace

from cluster.config import TcpAddress
from cluster.errors import Refused, TrilithError
from cluster.identity import load_tls_identity, make_ca, make_node_certificate
from cluster.limits import Limits, Timings
from cluster.node_keys import peer_check
from cluster.node_keys.peer_check import FILE_NAME, PeerCheck, peer_check_for_node, read_node_key
from cluster.node_keys.registry import (
    RECIPIENT,
    NodeKey,
    Registry,
    RegistrySigner,
    registry_with_hosts_revoked,
    registry_with_keys_added,
)
from cluster.rpc import catch_up, client
from cluster.rpc.handshake import connect
from cluster.rpc.server import Channel, serve
from tests.cluster.rpc.service import ECHO, RecordingService
from tests.polling import TIMEOUT_S, until

CLUSTER = "cluster-1"


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch):
    monkeypatch.setattr(peer_check, "CHECK_S", 0.01)
    monkeypatch.setattr(client, "CHECK_S", 0.01)


class Node:
    """A node on a host of its own, which has the CA's key."""

    def __init__(self, root, host, name, role="api"):
        make_ca(root / "ca", CLUSTER)
        self.folder, self.host, self.name = shutil.copytree(root / "ca", root / host), host, name
        make_node_certificate(self.folder, name, role)
        self.me = load_tls_identity(self.folder, CLUSTER, name)
        self.key = read_node_key(self.folder, name)
        self.sponsor = RegistrySigner((self.folder / f"{name}.key").read_bytes())
        self.check = peer_check_for_node(self.me)

    @asynccontextmanager
    async def serving(self):
        self.service = RecordingService()
        async with trio.open_nursery() as self.nursery:
            listen = TcpAddress("127.0.0.1", 0)
            self.address = await self.nursery.start(
                partial(serve, self.service.service, listen, self.me, Limits(), Timings())
            )
            yield
            self.nursery.cancel_scope.cancel()

    async def calls(self, server):
        """The error code of a call on a new connection; empty if it is served."""
        try:
            (await connect(server.address, "test", "mux", server.name, self.me, TIMEOUT_S)).close()
        except TrilithError as error:
            return error.code
        before = len(server.service.peers)
        channel = Channel(server.address, server.name, "test", self.me, Limits(), Timings())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(channel.run)
            await until(lambda: channel.failure or (channel.connected and len(server.service.peers) > before))
            nursery.cancel_scope.cancel()
        return "NotConnected" if channel.failure else ""

    async def channel_to(self, server):
        channel = Channel(server.address, server.name, "test", self.me, Limits(), Timings())
        server.nursery.start_soon(channel.run)
        await channel.wait_connected()
        assert await channel.call(ECHO, b"hello", deadline=trio.current_time() + TIMEOUT_S) == b"hello"
        return channel


def added(registry, sponsor, *nodes):
    for node in nodes:
        registry = registry_with_keys_added(registry, node.host, [node.key], sponsor.sponsor)
    return sponsor.sponsor.sign_next_revision(registry)


def removed(registry, sponsor, node):
    return sponsor.sponsor.sign_next_revision(registry_with_hosts_revoked(registry, [node.host], []))


async def three_hosts(root):
    """An API process, a chunk daemon and a member, which all have an enforced registry."""
    nodes = Node(root, "a", "api-1"), Node(root, "b", "chunk-2", "chunkd"), Node(root, "c", "meta-3", "metaraft")
    registry = added(Registry(CLUSTER, enforced=True), nodes[0], *nodes)
    for node in nodes:
        await node.check.adopt_registry(registry)
    return registry, *nodes


@pytest.mark.parametrize("name", ["api-1", "meta-3", "api-9"])
async def test_s31_a_certificate_of_the_ca_does_not_count_without_a_registered_key(tmp_path, name):
    _, api, daemon, _ = await three_hosts(tmp_path)
    minted = Node(tmp_path, "other", name)
    async with daemon.serving(), minted.serving():
        assert await api.calls(daemon) == ""
        assert await minted.calls(daemon) == "LockedOut"
        assert await api.calls(minted) == "LockedOut"
        assert minted.check.current_registry().revision == 0


async def test_s31_a_revoked_key_loses_its_open_connections_in_both_directions(tmp_path):
    registry, api, daemon, member = await three_hosts(tmp_path)
    async with daemon.serving(), member.serving():
        kept = await api.channel_to(daemon)
        inward, outward = await member.channel_to(daemon), await api.channel_to(member)
        await api.check.adopt_registry(removed(registry, api, member))  # the daemon gets it from the API process
        await until(lambda: not inward.connected and not outward.connected)
        assert await member.calls(daemon) == await api.calls(member) == "LockedOut"
        assert kept.connected
        assert kept.failure is None


async def test_a_process_knows_the_registry_from_its_start_and_follows_other_processes(tmp_path):
    registry, api, _, member = await three_hosts(tmp_path)
    restarted = PeerCheck(api.folder, CLUSTER)
    assert restarted.current_registry() == registry
    await api.check.adopt_registry(removed(registry, api, member))
    assert not restarted.current_registry().trusts_key(member.key)
    await PeerCheck(api.folder, CLUSTER).adopt_registry(registry)
    assert PeerCheck(api.folder, CLUSTER).current_registry().revision == registry.revision + 1


@pytest.mark.parametrize("returning_dials", [True, False])
async def test_a_host_that_was_down_catches_up_from_a_host_that_it_never_knew(tmp_path, returning_dials):
    registry, api, _, member = await three_hosts(tmp_path)
    fourth, fifth = Node(tmp_path, "d", "api-4"), Node(tmp_path, "e", "api-5")
    registry = removed(removed(added(added(registry, api, fourth), fourth, fifth), fifth, api), fifth, fourth)
    await fifth.check.adopt_registry(registry)
    async with member.serving(), fifth.serving():
        assert await (member.calls(fifth) if returning_dials else fifth.calls(member)) == ""
        assert member.check.current_registry() == registry
        assert await api.calls(member) == "LockedOut"


@pytest.mark.exhaustive
async def test_s31_a_revoked_host_cannot_sponsor_keys_or_offer_a_registry(tmp_path):
    registry, api, daemon, member = await three_hosts(tmp_path)
    present = removed(registry, api, member)
    await daemon.check.adopt_registry(present)
    minted = Node(tmp_path, "other", "api-9")
    own = added(replace(registry, revision=100), member, minted)
    claimed = replace(own.entries[-1], sponsor=api.key.public)
    async with daemon.serving():
        for offered in (
            own,
            minted.sponsor.sign_next_revision(own),
            minted.sponsor.sign_next_revision(replace(own, revision=200, entries=(*own.entries[:-1], claimed))),
            replace(own, revision=300, sponsor=api.key.public),
        ):
            for node in (member, minted):
                await node.check.adopt_registry(offered)
                assert await node.calls(daemon) != ""
    assert daemon.check.current_registry() == present
    assert daemon.service.peers == []


async def test_s31_a_host_that_missed_a_revocation_does_not_pass_the_revoked_hosts_register_on(tmp_path):
    registry, api, daemon, member = await three_hosts(tmp_path)
    present = removed(registry, api, member)
    await daemon.check.adopt_registry(present)
    forged = added(replace(registry, revision=100), member, Node(tmp_path, "other", "api-9"))
    await member.check.adopt_registry(forged)
    async with api.serving(), daemon.serving():
        assert await member.calls(api) == await api.calls(daemon) == ""
        assert (api.check.current_registry(), daemon.check.current_registry()) == (forged, present)
        sibling = PeerCheck(api.folder, CLUSTER)
        # A thread stores it, while additional connections are served.
        await until(lambda: sibling.current_registry() == forged)
        await api.check.adopt_registry(present, forged=forged)
        assert sibling.current_registry() == present


async def test_a_forged_registry_is_replaced_also_if_its_file_was_read_while_it_was_stored(tmp_path, monkeypatch):
    registry, api, _, member = await three_hosts(tmp_path)
    forged, present = added(replace(registry, revision=100), member), removed(registry, api, member)
    store = api.check._write_file

    def store_and_read(*registers):
        store(*registers)
        trio.from_thread.run_sync(api.check.current_registry)  # as a new connection does

    monkeypatch.setattr(api.check, "_write_file", store_and_read)
    await api.check.adopt_registry(forged)
    await PeerCheck(api.folder, CLUSTER).adopt_registry(present, forged=forged)
    assert api.check.current_registry() == present


async def test_nobody_takes_a_registry_that_a_chunk_daemon_has_signed(tmp_path):
    registry, api, daemon, member = await three_hosts(tmp_path)
    await daemon.check.adopt_registry(removed(registry, daemon, member))
    async with daemon.serving():
        assert await api.calls(daemon) == ""
    assert api.check.current_registry() == registry


async def test_a_registry_that_is_not_enforced_refuses_only_revoked_keys(tmp_path):
    api, gone, unknown = (Node(tmp_path, host, f"api-{host}") for host in "abc")
    await api.check.adopt_registry(removed(added(Registry(CLUSTER), api, api, gone), api, gone))
    async with api.serving():
        assert (await unknown.calls(api), await gone.calls(api)) == ("", "LockedOut")


async def test_processes_of_one_folder_accept_each_other_before_their_keys_are_registered(tmp_path):
    _, api, _, _ = await three_hosts(tmp_path)
    make_node_certificate(api.folder, "chunk-7", "chunkd")
    async with api.serving():
        me = load_tls_identity(api.folder, CLUSTER, "chunk-7")
        (await connect(api.address, "test", "mux", api.name, me, TIMEOUT_S)).close()
        (api.folder / "chunk-7.key").rename(tmp_path / "moved.key")
        with pytest.raises(Refused, match="chunk-7 is not registered"):
            await connect(api.address, "test", "mux", api.name, me, TIMEOUT_S)


async def test_a_corrupt_file_admits_nobody_and_that_of_another_cluster_is_ignored(tmp_path):
    registry, api, daemon, _ = await three_hosts(tmp_path)
    assert PeerCheck(api.folder, "restored").current_registry() == Registry("restored")
    (api.folder / FILE_NAME).write_bytes(b"\xc1")
    restarted = PeerCheck(api.folder, CLUSTER)
    assert not restarted.current_registry().trusts_key(daemon.key)
    await restarted.adopt_registry(registry)
    assert PeerCheck(api.folder, CLUSTER).current_registry() == registry


async def four_hosts(root):
    """Three members and a chunk daemon. Each host has an API process too."""
    nodes = [Node(root, host, f"meta-{host}", "metaraft") for host in "abc"] + [Node(root, "d", "chunk-d", "chunkd")]
    registry = Registry(CLUSTER, enforced=True)
    for node in nodes:
        recipient = NodeKey(f"api-{node.host}", RECIPIENT, node.host.encode())
        registry = registry_with_keys_added(registry, node.host, [recipient], nodes[0].sponsor)
    registry = added(registry, nodes[0], *nodes)
    for node in nodes:
        await node.check.adopt_registry(registry)
    return registry, *nodes


async def test_a_starting_process_learns_of_a_removal_before_it_serves(tmp_path, monkeypatch):
    monkeypatch.setattr(catch_up, "MEMBER", "test")
    monkeypatch.setattr(catch_up, "CATCH_UP_S", TIMEOUT_S)
    registry, staying, gone, returning, _ = await four_hosts(tmp_path)
    await staying.check.adopt_registry(removed(registry, staying, gone))
    async with staying.serving(), gone.serving():
        members = [SimpleNamespace(name=one.name, dial=str(one.address)) for one in (gone, staying)]
        await catch_up.catch_up_key_registry(SimpleNamespace(member=members, base=""), returning.me)
    async with returning.serving():
        assert await gone.calls(returning) == "LockedOut"
        assert await staying.calls(returning) == ""


@pytest.mark.parametrize(("was_removed", "code"), [(True, "LockedOut"), (False, "")])
async def test_a_host_that_reaches_no_member_waits_for_a_third_host(tmp_path, was_removed, code):
    registry, third, doubted, member, daemon = await four_hosts(tmp_path)
    if was_removed:
        await third.check.adopt_registry(removed(registry, third, doubted))
    assert all(one.check.mark_registry_possibly_stale(3) for one in (member, daemon))
    async with daemon.serving(), member.serving():
        assert await doubted.calls(daemon) == "NotConnected"
        assert await third.calls(member) == ""  # two members are a quorum
        assert await third.calls(daemon) == ""
        assert await doubted.calls(daemon) == code
