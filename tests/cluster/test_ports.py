"""Ports: reserved before anything starts, shared only if configured so, and free for nodes."""

import socket
from pathlib import Path

import pytest

from api.runtime.server.sockets import bind
from cluster.config import ApiConfig, TcpAddress, UnixAddress
from cluster.errors import Refused
from cluster.limits import HOST_DISKS_MAX
from cluster.ports import (
    FIRST_NODE_PORT,
    INVITATION_PORT,
    NODE_PORT_COUNT,
    format_listen_address,
    free_loopback_ports,
    free_node_ports,
    is_address_in_use,
    local_dial_address,
    reserved_ports,
    resolve_listen_address,
)
from tests.ports import own_address

ANY = "127.0.0.1:0"


def test_port_zero_becomes_a_free_one_that_stays_reserved() -> None:
    with reserved_ports([ApiConfig(name="a", object_listen=ANY, operator_listen=ANY)]) as ports:
        object_listen, operator_listen = ports["a"]
        assert object_listen != operator_listen
        assert not object_listen.endswith(":0")
        for _ in range(2):  # the API may restart
            with bind(object_listen, shared=True) as served, socket.create_connection(("127.0.0.1", port(served))):
                pass
        with pytest.raises(Refused), reserved_ports([ApiConfig(name="b", object_listen=object_listen)]):
            pass
    with bind(object_listen, shared=False):
        pass  # free again


def port(bound: socket.socket) -> int:
    return int(bound.getsockname()[1])


def test_processes_of_one_cluster_share_their_ports() -> None:
    apis = [ApiConfig(name=name, object_listen=ANY, operator_listen=ANY) for name in ("a", "b")]
    with reserved_ports(apis) as ports:
        assert ports["a"] == ports["b"]


def test_port_in_use_is_refused_also_where_it_could_be_shared() -> None:
    with bind(ANY, shared=True) as other:
        listen = f"127.0.0.1:{port(other)}"
        with (
            pytest.raises(Refused, match="--port") as raised,
            reserved_ports([ApiConfig(name="a", object_listen=listen, operator_listen=ANY)]),
        ):
            pass
    assert raised.value.code == "PortInUse"


def test_both_listeners_on_one_port_are_refused() -> None:
    [number] = free_loopback_ports(1)
    listen = f"127.0.0.1:{number}"
    with (
        pytest.raises(Refused) as raised,
        reserved_ports([ApiConfig(name="a", object_listen=listen, operator_listen=listen)]),
    ):
        pass
    assert raised.value.code == "PortInUse"


@pytest.mark.parametrize(
    ("listen", "code"),
    [
        ("0.0.0.0:9000", "InsecureListen"),
        (":9000", "BadAddress"),
        ("127.0.0.1", "BadAddress"),
        ("127.0.0.1:9000:9000", "InsecureListen"),
    ],
)
def test_impossible_address_is_refused_before_anything_starts(listen: str, code: str) -> None:
    with (
        pytest.raises(Refused) as raised,
        reserved_ports([ApiConfig(name="a", object_listen=listen, operator_listen=ANY)]),
    ):
        pass
    assert raised.value.code == code


def test_address_of_another_machine_cannot_be_listened_on() -> None:
    api = ApiConfig(name="a", object_listen="192.0.2.1:9000", operator_listen=ANY, insecure_listen=True)
    with pytest.raises(Refused) as raised, reserved_ports([api]):
        pass
    assert raised.value.code == "CannotListen"


def test_free_ports_are_out_of_reach_of_outgoing_connections() -> None:
    ports = free_loopback_ports(20)
    assert len(set(ports)) == 20
    lowest_outgoing = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    assert lowest_outgoing < 11_000 or max(ports) < lowest_outgoing
    for number in ports:
        with socket.create_server(("127.0.0.1", number)):
            pass


@pytest.mark.parametrize(
    ("listen", "dial"),
    [
        ("0.0.0.0:1", "127.0.0.1:1"),
        ("[::]:1", "127.0.0.1:1"),
        ("[::1]:1", "[::1]:1"),
        ("10.0.0.1:1", "10.0.0.1:1"),
        ("host:1", "host:1"),
    ],
)
def test_wildcard_is_dialled_as_loopback(listen: str, dial: str) -> None:
    assert local_dial_address(listen) == dial


def test_brackets_are_for_ipv6() -> None:
    assert (format_listen_address("::1", 9), format_listen_address("127.0.0.1", 9)) == ("[::1]:9", "127.0.0.1:9")


def test_an_address_is_taken_while_a_process_listens_there(tmp_path: Path) -> None:
    with socket.socket() as tcp, socket.socket(socket.AF_UNIX) as unix:
        tcp.bind(("127.0.0.1", 0))
        unix.bind(str(tmp_path / "s"))
        places = (TcpAddress("127.0.0.1", tcp.getsockname()[1]), UnixAddress(str(tmp_path / "s")))
        tcp.listen()
        unix.listen()
        assert [is_address_in_use(place) for place in places] == [True, True]
    assert [is_address_in_use(place) for place in places] == [False, False]
    assert not is_address_in_use(TcpAddress("192.0.2.7", 7001))


def test_localhost_is_an_ipv4_address_if_there_is_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """In whatever order the hosts file has them."""
    six = (socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("::1", 9000, 0, 0))
    four = (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 9000))
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_args, **_kwargs: [six, four])
    assert resolve_listen_address("localhost", 9000)[3] == ("127.0.0.1", 9000)
    assert resolve_listen_address("node-1", 9000)[3] == ("::1", 9000, 0, 0)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_args, **_kwargs: [six])
    assert resolve_listen_address("localhost", 9000)[3] == ("::1", 9000, 0, 0)


def test_nodes_of_a_host_get_free_ports_in_a_known_range() -> None:
    own = own_address(7)
    first, second = free_node_ports(own, 2)
    assert FIRST_NODE_PORT <= first < second < FIRST_NODE_PORT + NODE_PORT_COUNT
    with socket.create_server((own, first)):
        assert first not in free_node_ports(own, 2)
    for host, count, code in (("192.0.2.7", 1, "BadAddress"), (own, NODE_PORT_COUNT + 1, "NoFreePorts")):
        with pytest.raises(Refused) as refused:
            free_node_ports(host, count)
        assert refused.value.code == code


def test_the_nodes_of_the_largest_host_leave_the_port_of_invitations_free() -> None:
    taken = free_node_ports(own_address(7), HOST_DISKS_MAX + 2)
    assert free_node_ports(own_address(7), 1, taken, invites=True) == [INVITATION_PORT]
