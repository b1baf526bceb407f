"""Hosts of `trilith autojoin` that have no cluster: who creates one, who joins when, and what clients get meanwhile."""

import http.client
from contextlib import closing
from itertools import permutations, product
from types import SimpleNamespace

import pytest
import trio

from api.host.joining import autojoin, newcomer
from api.host.joining.autojoin import JoinWaitReporter
from api.host.joining.newcomer import JoiningHost, has_no_cluster_data
from api.host.joining.peers import Peers, reason_to_delay_cluster_creation
from api.host.joining.protocol import Acknowledged, Newcomer
from api.host.spec import HostSpec
from cluster.local.create import DRAFT_NAME
from cluster.node_keys.registry import KeyEntry, NodeKey, Registry
from cluster.ports import free_loopback_ports
from metaraft.protocol.model import Disk, SpaceInfo
from tests.chunkd.daemon import make_config
from tests.polling import until
from tests.ports import own_address


def founders(*hosts):
    return [
        own.name
        for own in hosts
        if not reason_to_delay_cluster_creation(own, {one.name: one for one in hosts if one.name in own.hosts}, {})
    ]


def empty(name, hosts="abc"):
    return Newcomer(name, tuple(hosts), is_empty=True, is_joining=False)


def test_lists_in_any_order_have_one_founder():
    for lists in product(permutations("abc"), repeat=3):
        assert len(founders(*map(empty, "abc", lists, strict=False))) == 1
    assert founders(*(empty(name, "cab") for name in "abc")) == ["c"]


@pytest.mark.parametrize("third", [[], [empty("c", "abcd")], [Newcomer("c", tuple("abc"), False, False)]])
def test_a_host_that_is_silent_has_another_list_or_has_data_prevents_a_new_cluster(third):
    assert founders(empty("a"), empty("b"), *third) == []


def test_data_counts_unless_an_interrupted_creation_has_left_it(tmp_path):
    assert has_no_cluster_data(tmp_path, ())
    (tmp_path / "meta-1/journal").mkdir(parents=True)
    assert not has_no_cluster_data(tmp_path, ())
    (tmp_path / DRAFT_NAME).touch()
    assert has_no_cluster_data(tmp_path, ())


@pytest.fixture
def peers(tmp_path, monkeypatch):
    monkeypatch.setattr(newcomer, "RETRY_S", 0.02)
    (tmp_path / "secret").write_text("0123456789abcdef" * 2)
    names = [own_address(number) for number in (7, 8, 9)]
    return [Peers(",".join(names), name, tmp_path / "secret") for name in names]


def arrive(nursery, peers, said):
    spec = HostSpec(folders=(peers.secret_file.with_name(peers.own),))
    arrival, joined = JoiningHost(spec, peers, said.append), trio.Event()
    nursery.start_soon(arrival.answer_polls_from_peers, joined)
    nursery.start_soon(arrival.create_or_join_cluster)
    return joined


async def test_the_cluster_is_created_when_the_last_host_has_said_that_it_is_empty(peers, monkeypatch, capsys):
    created, said = [], []
    monkeypatch.setattr(
        newcomer, "create_cluster", lambda spec: created.append(spec.folder.name) or make_config(spec.folder)
    )
    async with trio.open_nursery() as nursery:
        arrive(nursery, peers[0], said)
        arrive(nursery, peers[1], [])
        await until(lambda: any(line.startswith(f"waiting for {peers[2].own} ") for line in said))
        assert not created
        arrive(nursery, peers[2], [])
        assert await until(lambda: created) == [peers[0].own]
        await until(lambda: "made cluster" in capsys.readouterr().out)
        nursery.cancel_scope.cancel()


async def test_newcomers_join_one_at_a_time_at_any_host(peers, monkeypatch):
    async def invite(_request):
        return Acknowledged()

    joins, said = [], []
    monkeypatch.setattr(
        newcomer, "fetch_and_write_host_files", lambda token, folder, *_: joins.append((folder.name, token.host))
    )
    async with trio.open_nursery() as nursery:
        joined = {one.own: arrive(nursery, one, said) for one in peers[:2]}
        await until(peers[2].poll_hosts, lambda answers: len(answers.newcomers) == 2)
        nursery.start_soon(peers[2].serve, invite, trio.Event())
        await until(lambda: joins and f"waiting until {joins[0][0]} has joined" in said)
        [(first, _)] = joins
        joined[first].set()
        await until(lambda: len(joins) == 2)
        nursery.cancel_scope.cancel()
    assert sorted(joins) == [(one.own, peers[2].own) for one in peers[:2]]


async def test_a_host_counts_as_removed_if_it_has_neither_keys_nor_nodes(monkeypatch):
    def returns(value):
        async def call(*_, **__):
            return value

        return call

    revoked = {"removed": True, "half-replaced": True, "joining": False}
    entries = [KeyEntry(NodeKey("api", "api", one.encode()), one, 1, b"", b"", revoked[one]) for one in revoked]
    space = SpaceInfo(1, 1, 0, (Disk(b"1" * 16, "chunk-1", "zone", 100, address="tcp:half-replaced:9010"),))
    nodes = SimpleNamespace(space=SimpleNamespace(read=returns(space)))
    monkeypatch.setattr(autojoin, "read_members", returns([]))
    monkeypatch.setattr(autojoin, "read_registry", returns(Registry(entries=tuple(entries))))
    assert await autojoin.read_known_hosts(None, None, nodes) == ({"half-replaced"}, {"removed"})


async def test_a_waiting_host_is_live_and_refuses_all_else_with_its_reason():
    port, [number] = JoinWaitReporter(), free_loopback_ports(1)

    def request(method, path, body=None):
        with closing(http.client.HTTPConnection("127.0.0.1", number)) as connection:
            connection.request(method, path, body)
            with connection.getresponse() as response:
                return response.status, response.getheader("x-unhealthy")

    port.report_wait_reason("waiting for b")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(port.run, f"127.0.0.1:{number}")
        await trio.testing.wait_all_tasks_blocked()
        assert await trio.to_thread.run_sync(request, "GET", "/minio/health/live") == (200, None)
        for words in (("GET", "/minio/health/cluster/read"), ("HEAD", "/b/k"), ("PUT", "/b/k", bytes(4_000_000))):
            assert await trio.to_thread.run_sync(request, *words) == (503, "waiting for b")
        nursery.cancel_scope.cancel()
