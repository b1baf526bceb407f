"""Listening sockets and connections: private folders, stale files, addresses in use."""

import errno
import os
import socket
import stat

import pytest
import trio

from cluster.config import Address, TcpAddress, UnixAddress
from cluster.errors import Refused, Unavailable
from cluster.identity import (
    NodeIdentity,
)
from cluster.limits import Limits, Timings
from cluster.rpc.server import Channel
from cluster.rpc.sockets import dial, open_listener, unix_socket_for_tcp_address
from tests.cluster.rpc.connection_pair import CLUSTER, identity, short_folder
from tests.polling import until


async def listens(address: Address) -> None:
    async with open_listener(address, NodeIdentity(CLUSTER, "server")):
        await trio.lowlevel.checkpoint()


async def test_a_socket_needs_a_folder_that_only_this_user_can_enter() -> None:
    with short_folder() as folder:
        address = UnixAddress(str(folder / "s"))
        for mode in (0o755, 0o770, 0o701):
            folder.chmod(mode)
            with pytest.raises(Refused) as caught:
                await listens(address)
            assert caught.value.code == "UnsafeFolder"
        folder.chmod(0o700)
        await listens(address)
        await listens(UnixAddress(str(folder / "made" / "s")))
        assert stat.S_IMODE((folder / "made").stat().st_mode) == 0o700


async def test_a_socket_file_is_removed_at_the_end_and_that_of_a_dead_process_is_replaced() -> None:
    with short_folder() as folder:
        path = folder / "s"
        with socket.socket(socket.AF_UNIX) as dead:
            dead.bind(str(path))
        assert path.is_socket()
        await listens(UnixAddress(str(path)))
        assert os.listdir(folder) == []


async def test_the_socket_of_a_live_process_is_not_replaced() -> None:
    with short_folder() as folder:
        address = UnixAddress(str(folder / "s"))
        me = NodeIdentity(CLUSTER, "server")
        async with open_listener(address, me):
            with pytest.raises(Refused) as caught:
                await listens(address)
            assert caught.value.code == "AddressInUse"
            assert (folder / "s").is_socket()
            connection = await dial(address, "server", me)
            connection.close()


async def test_a_file_that_is_not_a_socket_is_never_removed() -> None:
    with short_folder() as folder:
        path = folder / "precious"
        path.write_text("data")
        with pytest.raises(Refused):
            await listens(UnixAddress(str(path)))
        assert path.read_text() == "data"
        assert os.listdir(folder) == ["precious"]


async def test_a_tcp_port_in_use_is_refused() -> None:
    me = identity("server", "tls")
    async with open_listener(TcpAddress("127.0.0.1", 0), me) as listener:
        assert isinstance(listener.address, TcpAddress)
        assert listener.address.port > 0
        with pytest.raises(Refused) as caught:
            await open_listener(listener.address, me).__aenter__()
        assert caught.value.code == "AddressInUse"


async def test_an_address_that_this_host_does_not_have_yet_is_unavailable(monkeypatch: pytest.MonkeyPatch) -> None:
    def bind(_socket: socket.socket, _address: object) -> None:
        raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")

    monkeypatch.setattr(socket.socket, "bind", bind)
    with pytest.raises(Unavailable, match="not an address of this host") as caught:
        await open_listener(TcpAddress("127.0.0.1", 0), identity("server", "tls")).__aenter__()
    assert caught.value.code == "NoAddress"


async def test_dialling_an_address_without_a_listener_is_unavailable() -> None:
    with short_folder() as folder:
        with pytest.raises(Unavailable):
            await dial(UnixAddress(str(folder / "none")), "server", NodeIdentity(CLUSTER, "client"))
        with pytest.raises(Unavailable):
            await dial(TcpAddress("127.0.0.1", 1), "server", identity("client", "tls"))
        channel = Channel(
            UnixAddress(str(folder / "none")), "server", "test", identity("client", "unix"), Limits(), Timings()
        )
        async with trio.open_nursery() as nursery:
            await nursery.start(channel.run)
            await until(lambda: channel.failure is not None)
            nursery.cancel_scope.cancel()


async def test_a_node_of_this_host_is_dialled_at_its_shortcut_unless_its_address_is_loopback():
    with short_folder() as folder:
        me, address = NodeIdentity(CLUSTER, "client", run=folder), TcpAddress("192.0.2.1", 9010)
        assert unix_socket_for_tcp_address(TcpAddress("127.0.0.1", 9010), me) is None
        assert unix_socket_for_tcp_address(TcpAddress("h" * 100, 9010), me) is None
        async with open_listener(unix_socket_for_tcp_address(address, me), me):
            connection = await dial(address, "server", me)
            assert connection.passes_files
            connection.close()
            with pytest.raises(Refused, match="without TLS"):
                await dial(TcpAddress("192.0.2.2", 9010), "server", me)
        with pytest.raises(Refused, match="without TLS"):
            await dial(address, "server", me)
