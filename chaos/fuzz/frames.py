"""Fuzzes the RPC protocol between nodes: handshakes, frames, and the calls and transfers of members and chunk daemons.

Each test case is one frame. Bodies are random values of the method's request type, so commands and queries of all kinds
reach the state machine. Some bodies, frames and handshakes are corrupted.

Members trust each other, so a well-formed Raft message with a false log or term can harm the other members. Messages
that only members and operators may send are therefore always corrupted until they cannot be decoded.
"""

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any

import msgspec
import trio

from chaos.fuzz.mutations import mutate_bytes, split_bytes_randomly
from chaos.fuzz.run import CASES_PER_CONNECTION, RESPONSE_TIMEOUT_S, BatchOutcome
from chaos.fuzz.values import RandomValueGenerator, encode
from chunkd.protocol import messages as chunk_messages
from chunkd.protocol.chunk_format import compute_id_and_hashes
from cluster.config import ChunkdConfig, Config, MemberConfig, UnixAddress, parse_address
from cluster.errors import UNDECODABLE
from cluster.feature_level import LEVEL
from cluster.identity import OPERATOR_NAME
from cluster.rpc import frames
from cluster.rpc.frames import FrameError, FrameParser, Kind
from cluster.rpc.handshake import Hello
from metaraft.protocol import messages
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.queries import QueryRequest
from metaraft.raft.membership import Change
from metaraft.raft.messages import Message

RESPONSE_BYTES_MAX = 64 << 20
"""The maximum size of a response frame."""

_REMAINING_MS = (0, 1, 10_000, 10_000, 10_000, 30_000)
_TOKENS = (
    b"\0",
    b"\xff" * 4,
    b"\x7f\xff\xff\xff",
    b"\xc0",
    b"\x90",
    b"\xdd\xff\xff\xff\xff",
    b"\xc7\0\1",
    b"\x81\xa4type",
)

_MEMBER, _CHUNKD = messages.Method, chunk_messages.Method

_METHODS: dict[str, dict[int, Any]] = {
    "metaraft": {
        _MEMBER.COMMIT: Envelope,
        _MEMBER.READ: QueryRequest,
        _MEMBER.STATUS: None,
        _MEMBER.INDEX: None,
        _MEMBER.NOTICE: int,
        _MEMBER.FIND: tuple[bytes, ...],
        _MEMBER.READ_AT: tuple[int, bytes],
        _MEMBER.MEMBERS: None,
        _MEMBER.RAFT: tuple[str, Message],
        _MEMBER.NOTE: messages.LeaderUpdate,
        _MEMBER.REPORT: messages.MemberReport,
        _MEMBER.SNAPSHOT_OFFER: messages.SnapshotRequest,
        _MEMBER.SNAPSHOT_READ: messages.SnapshotPiece,
        _MEMBER.SNAPSHOT_DONE: messages.SnapshotPiece,
        _MEMBER.CHANGE: Change,
        _MEMBER.MOVE_LEADER: messages.MoveLeader,
        _MEMBER.BACKUP: messages.BackupRequest,
    },
    "chunkd": {
        _CHUNKD.PUT: chunk_messages.PutRequest,
        _CHUNKD.GET: chunk_messages.GetRequest,
        _CHUNKD.HAVE: chunk_messages.HasChunksRequest,
        _CHUNKD.STAT: chunk_messages.ChunkRequest,
        _CHUNKD.RENEW: chunk_messages.RenewRequest,
        _CHUNKD.DELETE: chunk_messages.DeleteRequest,
        _CHUNKD.LIST: chunk_messages.ListRequest,
        _CHUNKD.COPY_FROM: chunk_messages.CopyRequest,
        _CHUNKD.COPY_MANY: chunk_messages.CopyManyRequest,
        _CHUNKD.GET_MANY: chunk_messages.GetManyRequest,
        _CHUNKD.REPORT: chunk_messages.ChunkRequest,
        _CHUNKD.STATUS: chunk_messages.StatusRequest,
        _CHUNKD.PRESENT: chunk_messages.CurrentRevisionRequest,
        _CHUNKD.FILES: chunk_messages.FilesRequest,
        _CHUNKD.SET_CAPACITY: chunk_messages.CapacityRequest,
        _CHUNKD.NOTE_SHORT: chunk_messages.ReportUnderReplicatedRequest,
        _CHUNKD.NEXT_SHORT: chunk_messages.NextUnderReplicatedRequest,
        _CHUNKD.PUT_SMALL: chunk_messages.SmallPutRequest,
        _CHUNKD.PUT_SHARED: chunk_messages.SharedPutRequest,
        _CHUNKD.GET_SMALL: chunk_messages.GetRequest,
    },
}
_TRANSFERS: dict[str, tuple[int, ...]] = {
    "metaraft": (_MEMBER.BACKUP,),
    "chunkd": (_CHUNKD.PUT, _CHUNKD.GET, _CHUNKD.GET_MANY),
}
_ONE_WAY = (_MEMBER.RAFT, _MEMBER.NOTE, _MEMBER.REPORT)
_CALLS = {
    "metaraft": (*([_MEMBER.COMMIT] * 10), *([_MEMBER.READ] * 8), *_METHODS["metaraft"].keys() - {*_ONE_WAY}),
    "chunkd": tuple(_METHODS["chunkd"].keys() - {*_TRANSFERS["chunkd"]}),
}
_TRUSTED_TYPES = (tuple[str, Message], messages.LeaderUpdate, messages.MemberReport, Change)
"""The message types whose content members accept from each other without verification."""

_TRANSFER_SHARE = {"metaraft": 0.01, "chunkd": 0.5}
_PLAUSIBLE_FIELDS_SHARE = 0.8
_BODY_DAMAGE_SHARE = 0.3
_HELLO_DAMAGE_SHARE = 0.05
_SPACES = (1, 1, 1, 1, 1, 1, 0, 2, 0xFFFF_FFFF)
_CHUNK_BYTES = (1, 10, 5000, 70_000, 300_000)


@dataclass(frozen=True, slots=True)
class FrameCase:
    """One fuzz input: a frame for a node, followed by its raw data.

    `sender_name` is the node name that the fuzzer claims as the sender. `awaited_request_id` is the request id if the
    frame is a call that must get a response, and None otherwise.
    """

    node: MemberConfig | ChunkdConfig
    sender_name: str
    is_transfer: bool
    frame: bytes
    awaited_request_id: int | None


class FrameFuzzer:
    """Generates RPC frames, and sends them over Unix sockets to the members and chunk daemons of a cluster."""

    def __init__(self, config: Config, seed: int) -> None:
        self._config = config
        self._seed = seed
        others = (config.member[0].name, config.chunkd[0].name, OPERATOR_NAME, "")
        self._names = (*["api-1"] * 12, "steward-1", *others)

    async def prepare(self, number: int) -> None:
        """Do nothing, because fuzzed RPC frames need no resources to be created on the server."""

    def generate_case(self, number: int) -> FrameCase:
        """Generate the frame with this case number.

        The cases of one connection go to the same node, and are either all calls or all transfers. Frames that may
        close the connection come last.
        """
        connection, random = (
            Random(self._seed << 40 | number // CASES_PER_CONNECTION),
            Random(self._seed << 40 | 1 << 39 | number),
        )
        nodes: tuple[MemberConfig | ChunkdConfig, ...] = (*self._config.member * 3, *self._config.chunkd)
        node = connection.choice(nodes)
        name = connection.choice(self._names)
        service = "metaraft" if isinstance(node, MemberConfig) else "chunkd"
        is_transfer = connection.random() < _TRANSFER_SHARE[service]
        is_last = number % CASES_PER_CONNECTION >= CASES_PER_CONNECTION - 2
        methods = _CALLS[service] if not is_transfer else _TRANSFERS[service]
        method = random.choice(_ONE_WAY if is_last and service == "metaraft" and not is_transfer else methods)
        kind = _METHODS[service][method]
        body, data = self._generate_body(random, kind, node)
        if kind in _TRUSTED_TYPES:
            body = _mutate_body_until_undecodable(random, body, kind)
        elif random.random() < _BODY_DAMAGE_SHARE:
            body = mutate_bytes(random, body, _TOKENS)
        request_id = number % 2**32
        frame = frames.encode(
            Kind.ONE_WAY if method in _ONE_WAY and service == "metaraft" else Kind.REQUEST,
            method,
            request_id,
            body,
            remaining_ms=random.choice(_REMAINING_MS),
            space=random.choice(_SPACES),
        )
        frame += b"".join(frames.encode_header(Kind.DATA, 0, request_id, len(part)) + part for part in data)
        if is_last:
            frame = mutate_bytes(random, frame, _TOKENS)
        return FrameCase(node, name, is_transfer, frame, None if is_last or is_transfer else request_id)

    def _generate_body(self, random: Random, kind: Any, node: MemberConfig | ChunkdConfig) -> tuple[bytes, list[bytes]]:
        """Generate a random frame body of the type `kind`, and the pieces of raw data that follow the frame."""
        if kind is None:
            return b"", []
        value = RandomValueGenerator(random).generate(kind)
        if isinstance(value, Envelope) and random.random() < _PLAUSIBLE_FIELDS_SHARE:
            value = msgspec.structs.replace(
                value,
                version=LEVEL,
                space=1,
                key=random.randbytes(16),
                not_after_ms=int(time.time() * 1000) + 60_000,
                buckets=(),
                access_revision=0,
                objects=(),
            )
        if isinstance(node, ChunkdConfig) and random.random() < _PLAUSIBLE_FIELDS_SHARE:
            content = bytes([random.randrange(4)]) * random.choice(_CHUNK_BYTES)
            chunk_id, hashes = compute_id_and_hashes(content)
            known = {"chunk_id": chunk_id, "hashes": hashes, "length": len(content), "ids": (chunk_id,), "offset": 0}
            known["disk_id"] = bytes.fromhex(node.disk_id)
            # 0 or 1 TiB, because a small capacity would make the disk refuse all puts.
            known["bytes_max"] = random.choice((0, 1 << 40))
            fields = {name: known[name] for name in value.__struct_fields__ if name in known}
            value = msgspec.structs.replace(value, **fields)
            if isinstance(value, chunk_messages.PutRequest):
                return encode(value), split_bytes_randomly(random, content)
        return encode(value), []

    async def send(self, cases: Sequence[FrameCase]) -> BatchOutcome:
        """Send fuzzed RPC frames on one connection: first the calls that must get a response, then the frames that may
        close the connection."""
        sent, first = BatchOutcome(), cases[0]
        random = Random(first.frame)
        calls = {case.awaited_request_id for case in cases if case.awaited_request_id is not None}
        where = parse_address(first.node.listen, self._config.base)
        assert isinstance(where, UnixAddress)
        try:
            with trio.fail_after(RESPONSE_TIMEOUT_S):
                async with await trio.open_unix_socket(where.path) as stream:
                    await stream.send_all(self._encode_handshake(random, first))
                    async with trio.open_nursery() as nursery:
                        answered = trio.Event()
                        nursery.start_soon(_receive_responses, stream, first.is_transfer, calls, answered, sent)
                        for piece in split_bytes_randomly(
                            random, b"".join(case.frame for case in cases if case.awaited_request_id is not None)
                        ):
                            await stream.send_all(piece)
                        if calls:
                            await answered.wait()
                        for piece in split_bytes_randomly(
                            random, b"".join(case.frame for case in cases if case.awaited_request_id is None)
                        ):
                            await stream.send_all(piece)
                        await stream.send_eof()
        except* OSError, trio.BrokenResourceError:
            sent.responses["connection closed"] += 1
        except* trio.TooSlowError:
            sent.fault = f"{first.node.name} did not respond within {RESPONSE_TIMEOUT_S:g} s"
        return sent

    def _encode_handshake(self, random: Random, case: FrameCase) -> bytes:
        service = "metaraft" if isinstance(case.node, MemberConfig) else "chunkd"
        mode: Any = "transfer" if case.is_transfer else "mux"
        hello = encode(
            Hello(self._config.cluster_id, service, mode, case.sender_name, case.node.name, trace_contexts=True)
        )
        if random.random() < _HELLO_DAMAGE_SHARE:
            return mutate_bytes(random, frames.encode(Kind.HELLO, body=mutate_bytes(random, hello, _TOKENS)), _TOKENS)
        return frames.encode(Kind.HELLO, body=hello)

    def simpler_variants(self, case: FrameCase) -> Iterator[FrameCase]:
        """Yield no smaller cases, because shortening a frame would turn it into a different frame."""
        yield from ()

    def describe_case(self, case: FrameCase) -> str:
        """Describe a case by its target node, its sender and the frame in hex."""
        return f"to {case.node.name} from {case.sender_name!r}: {case.frame.hex()}"


async def _receive_responses(
    stream: trio.SocketStream, is_transfer: bool, calls: set[int], answered: trio.Event, sent: BatchOutcome
) -> None:
    """Receive and count responses until the server closes the connection."""
    parser, tail = FrameParser(RESPONSE_BYTES_MAX), b""
    try:
        async for data in stream:
            if is_transfer:  # transfers mix raw data with frames, so only search for error codes
                tail = tail[-100:] + data
                sent.fault = sent.fault or (
                    "the server responded to a transfer with InternalError" if b"InternalError" in tail else ""
                )
                continue
            for frame in parser.feed(data):
                calls.discard(frame.request_id)
                if frame.kind == Kind.ERROR:
                    error = frames.decode_error(frame.body)
                    sent.responses[error.code] += 1
                    if error.code == "InternalError":
                        sent.fault = f"request {frame.request_id}: {error.message}"
                else:
                    sent.responses[Kind(frame.kind).name] += 1
            if not calls:
                answered.set()
    except FrameError as error:
        sent.fault = f"the response is not a valid frame: {error}"
    finally:
        answered.set()


def _mutate_body_until_undecodable(random: Random, body: bytes, kind: Any) -> bytes:
    """Mutate `body` until it cannot be decoded as the type `kind`, and return the result."""
    while True:
        body = mutate_bytes(random, body, _TOKENS)
        try:
            msgspec.msgpack.decode(body, type=kind)
        except UNDECODABLE:
            return body
