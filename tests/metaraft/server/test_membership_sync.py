"""One member's view of the slot assignments: an invalid response is harmless, and a failing disk is reported as
such."""

from types import SimpleNamespace

import pytest
import trio

from cluster.config import Config, parse_address
from cluster.errors import TrilithError
from cluster.rpc.server import Channel, Request, Service, serve
from metaraft.protocol.addresses import LISTEN_FILE, listen_address, write_listen_address
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.protocol.channels import MemberChannels
from metaraft.protocol.messages import SERVICE, Method
from metaraft.server.membership_sync import MembershipSync
from metaraft.storage.database import Store
from metaraft.storage.member_folder import initial_membership, store_directory
from tests.metaraft.cluster import SMALL, cluster_folder, identity
from tests.polling import TIMEOUT_S


def store_of(config: Config) -> Store:
    """The first member's database."""
    directory = store_directory(config, config.member[0])
    return Store.open(
        directory, cluster_id=config.cluster_id, limits=SMALL, initial_membership=initial_membership(config)
    )


def seating_of(config: Config, store: Store, channels: dict[int, Channel]) -> MembershipSync:
    """Of the first member."""
    node = config.member[0]
    connections = MemberChannels(config, identity(config, node.name), lambda _slot, _up: None)
    connections.by_slot.update(channels)
    others = {"callers": PeerAuthorizer(config), "histories": SimpleNamespace(has_matching_history=lambda _slot: True)}
    return MembershipSync(config, node, node.incarnation, store, connections, **others)


async def test_a_member_with_an_undecodable_response_is_asked_again_later() -> None:
    with cluster_folder() as config:
        asked, other = trio.Event(), config.member[1]
        count = 0

        async def garbage(_request: Request) -> bytes:
            nonlocal count
            await trio.lowlevel.checkpoint()
            count += 1
            if count == 2:
                asked.set()
            return b"\x93\x01\xa1\xff\x03"

        where = parse_address(other.listen, config.base)
        service = Service(SERVICE, handlers={Method.MEMBERS: garbage})
        me = identity(config, config.member[0].name)
        channel = Channel(where, other.name, SERVICE, me, config.limits, config.timings)
        store = store_of(config)
        async with trio.open_nursery() as nursery:
            theirs = identity(config, other.name)
            await nursery.start(serve, service, where, theirs, config.limits, config.timings)
            nursery.start_soon(channel.run)
            await channel.wait_connected()
            nursery.start_soon(seating_of(config, store, {2: channel}).run)
            with trio.fail_after(TIMEOUT_S):
                await asked.wait()
            nursery.cancel_scope.cancel()
        store.close()


def test_the_listen_address_in_a_members_folder_takes_precedence() -> None:
    with cluster_folder() as config:
        node = config.member[0]
        folder = config.path(node.directory)
        assert listen_address(config, node) == parse_address(node.listen, config.base)
        write_listen_address(folder, "unix:s/moved")
        assert (folder / LISTEN_FILE).read_text() == "unix:s/moved\n"
        assert listen_address(config, node) == parse_address("unix:s/moved", config.base)
        with pytest.raises((TrilithError, OSError)):
            write_listen_address(folder / "nowhere", "unix:s/moved")
