"""Who may change members, move the leader and copy the metadata: operators only."""

from dataclasses import replace
from pathlib import Path

import msgspec
import pytest
import trio
from structlog.testing import capture_logs

from cluster.config import (
    CHUNK_DAEMON,
    Address,
    ChunkdConfig,
    Config,
    MemberConfig,
    TcpAddress,
    UnixAddress,
    parse_address,
)
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.feature_level import LEVEL
from cluster.identity import OPERATOR_NAME
from cluster.rpc.frames import Frame, Kind
from cluster.rpc.server import Channel, Peer, Request, TransferPool
from metaraft.backup.save import ProgressListener, download_snapshot
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.protocol.commands.steward import ConfirmClock, RaiseLevel, Touch
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.messages import SERVICE, Method, MoveLeader, encode
from metaraft.raft.membership import Change, PromoteLearner, ReplaceVoter
from tests.metaraft.cluster import cluster_folder, identity, members_of, soon

UNIX, TCP = UnixAddress("/s"), TcpAddress("127.0.0.1", 1)


def request(name: str, where: Address) -> Request:
    """A request from a peer with this name."""
    return Request(Frame(Kind.REQUEST, Method.CHANGE, 1, 1000, bytes(8), 0, b""), 1.0, Peer(name, where))


@pytest.mark.parametrize(
    ("name", "where", "may"),
    [
        ("meta-1", UNIX, True),
        ("meta-1", TCP, True),
        (OPERATOR_NAME, UNIX, True),
        (OPERATOR_NAME, TCP, False),  # no certificate has this name
        ("chunk-1", TCP, False),
        ("api-1", UNIX, False),
        ("meta-4", TCP, False),
    ],
)
def test_operators_are_members_and_local_peers_with_the_operator_name(name: str, where: Address, may: bool) -> None:
    member = MemberConfig(name="meta-1", slot=1, incarnation="", listen="unix:s", directory="m")
    callers = PeerAuthorizer(Config(format=1, cluster_id="", member=(member,)))
    if may:
        callers.require_operator(request(name, where))
        return
    with pytest.raises(Refused, match=f"{name} may neither .* of a member: meta-1") as refused:
        callers.require_operator(request(name, where))
    assert refused.value.code == "NotAnOperator"


@pytest.mark.parametrize(("role", "may"), [("api.steward", True), ("api", False), ("chunkd", False), ("", False)])
@pytest.mark.parametrize("where", [TCP, UNIX])  # a member that has started there since is reached by its shortcut
def test_a_host_without_a_member_operates_with_the_certificate_of_its_steward(role, may, where) -> None:
    assert PeerAuthorizer(Config(format=1, cluster_id="")).is_operator(Peer("node-4", where, role)) == may


async def refusal(config: Config, name: str, method: Method, body: bytes, role: str = "") -> str:
    """The error code of the first member's response."""
    where = parse_address(config.member[0].listen, config.base)
    channel = Channel(
        where, "meta-1", SERVICE, replace(identity(config, name), role=role), config.limits, config.timings
    )
    code = ""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(channel.run)
        await channel.wait_connected()
        try:
            await channel.call(method, body, deadline=soon())
        except TrilithError as error:
            code = error.code
        nursery.cancel_scope.cancel()
    return code


async def test_a_chunk_daemon_neither_writes_nor_reads_the_metadata() -> None:
    with cluster_folder(members=1) as config:
        daemon = ChunkdConfig(name="chunk-1", disk_id="0" * 32, listen="unix:c", directory="c")
        async with members_of(msgspec.structs.replace(config, chunkd=(daemon,))) as (_, client):
            await client.commit(Touch(), deadline=soon())
            for method in (
                Method.COMMIT,
                Method.READ,
                Method.READ_AT,
                Method.READ_AFTER,
                Method.INDEX,
                Method.NOTICE,
                Method.FIND,
            ):
                assert await refusal(config, "chunk-1", method, b"") == "NotAClient"
                assert await refusal(config, "chunk-9", method, b"", role=CHUNK_DAEMON) == "NotAClient"
                assert await refusal(config, "steward", method, b"") != "NotAClient"


async def test_only_operators_raise_the_level() -> None:
    with cluster_folder(members=1) as config:
        async with members_of(config) as (_, client):
            await client.commit(Touch(), deadline=soon())
            raising = encode(Envelope(1, 1, b"k" * 16, 1000, RaiseLevel(LEVEL + 1)))
            assert await refusal(config, "api-1", Method.COMMIT, raising) == "NotAnOperator"
            assert await refusal(config, OPERATOR_NAME, Method.COMMIT, raising) == "UnknownLevel"
            confirming = encode(Envelope(3, 1, b"k" * 16, 1000, ConfirmClock(0)))
            assert await refusal(config, "api-1", Method.COMMIT, confirming) == "NotAnOperator"


async def test_only_operators_change_members_move_the_leader_or_copy_the_database(tmp_path: Path) -> None:
    with cluster_folder(members=1) as config:
        async with members_of(config):
            change: Change = PromoteLearner(1, config.member[0].incarnation)
            for method, body in ((Method.CHANGE, encode(change)), (Method.MOVE_LEADER, encode(MoveLeader(1)))):
                assert await refusal(config, "api-1", method, body) == "NotAnOperator"
            where = parse_address(config.member[0].listen, config.base)
            pool = TransferPool(where, "meta-1", SERVICE, identity(config), config.limits, config.timings)
            with (tmp_path / "file").open("wb") as target, pytest.raises(Refused) as refused:
                await download_snapshot(pool, "meta-1", 0, target.fileno(), ProgressListener())
            assert refused.value.code == "NotAnOperator"


async def test_an_unfinished_copy_is_logged_with_its_requester(tmp_path: Path) -> None:
    with cluster_folder(members=1) as config, capture_logs() as logs:
        async with members_of(config):
            where = parse_address(config.member[0].listen, config.base)
            who = identity(config, OPERATOR_NAME)
            pool = TransferPool(where, "meta-1", SERVICE, who, config.limits, config.timings)
            with (tmp_path / "file").open("wb") as target, pytest.raises(Unavailable, match="needs entry 1000"):
                await download_snapshot(pool, "meta-1", 1000, target.fileno(), ProgressListener())
    assert [line["by"] for line in logs if line["event"] == "copy_asked"] == [OPERATOR_NAME]
    assert not [line for line in logs if line["event"] == "copy_sent"]


async def test_a_change_is_logged_with_its_requester_and_needs_a_valid_incarnation() -> None:
    with cluster_folder(members=1) as config, capture_logs() as logs:
        async with members_of(config):
            for successor in ("1" * 31, "G" * 32, "../" + "0" * 29):
                code = await refusal(config, OPERATOR_NAME, Method.CHANGE, encode(ReplaceVoter(1, successor)))
                assert code == "BadIncarnation"
            code = await refusal(config, OPERATOR_NAME, Method.CHANGE, encode(ReplaceVoter(1, "1" * 32)))
            assert code in ("LastMember", "NotLeader")
    found = [(line["by"], line["change"]) for line in logs if line["event"] == "change_asked"]
    assert found == [(OPERATOR_NAME, str(ReplaceVoter(1, "1" * 32)))]
