"""The primary's side of the calls of standbys. Each call checks its credential with a linearizable read."""

import time
from collections.abc import Sequence
from contextlib import suppress

import msgspec
import trio
from blake3 import blake3
from msgspec.structs import replace

from api.core.data.chunk_rows import find_chunks_by_id
from api.core.data.nodes import Nodes
from api.core.data.space import disks_in_use, is_disk_down_too_long
from api.operator.admin.action import Admin
from api.operator.admin.chunk_files import read_chunk_from_any_disk
from api.operator.standby.gate import call_leader
from api.operator.standby.protocol import (
    CALLER,
    CREDENTIAL,
    FETCHED_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    Call,
    CopyDatabase,
    Enroll,
    Fence,
    FetchChunks,
    FetchedChunk,
    FindReferenced,
    GiveUp,
    HandoverBegun,
    Hello,
    Poll,
    Polled,
    PrimaryIdentity,
    ReportLostChanges,
    Setup,
    other_standby_error,
    own_address_error,
)
from api.protocols.origin.link_tls import is_plain_call
from api.protocols.rest.errors import status_of
from api.runtime.http.messages import Request, Response
from api.steward.host_sync.envelope import seal_shared_files
from chunkd.protocol.client import ChunkClient
from cluster.config import Config
from cluster.errors import UNDECODABLE, Refused, TrilithError, Unavailable
from cluster.identity import read_cluster_keys
from cluster.limits import MIB
from cluster.local.key_wrapping import master_key_id
from cluster.local.lost_changes import add_lost_changes, hash_host_keys
from cluster.local.settings import SHARED_SETTINGS
from cluster.local.setup import Secrets, decode_host_config_backup, encode_host_config_backup, host_config_files_version
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.standbys import EnrollStandby, FenceCluster, LiftFence, ReportStandby
from metaraft.protocol.messages import Method, encode
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.queries.standbys import ListStandbys, StandbysFound
from metaraft.protocol.retry import is_serving_client
from metaraft.protocol.standbys import (
    HANDOVER_LEVEL,
    LogPage,
    RelayedCall,
    Standby,
    StandbyReport,
    authenticate_standby,
)

REPORT_INTERVAL_S = 10.0
"""The minimum interval between two stored reports of a standby that makes progress."""

_RENEWAL_MS = 3_600_000
"""How far the log may advance in time before an unchanged report is stored again."""

_decode_call = msgspec.msgpack.Decoder[Call](Call).decode


class StandbyCalls:
    """Handles the requests for the path of standbys."""

    def __init__(self, config: Config, meta: MetaClient, nodes: Nodes) -> None:
        self._config = config
        self._meta = MetaCalls(meta, config.timings)
        self._admin = Admin(config, meta, nodes)
        self._setup: tuple[object, bytes, dict[str, bytes]] = None, b"", {}
        self._keys_hash = b""

    async def handle(self, request: Request) -> Response:
        request.notes.operation = "StandbyCall"
        try:
            with is_serving_client.set(False):  # a proxy may have sent a client's request on the same connection
                return Response(200, body=encode(await self._dispatch(request)))
        except TrilithError as error:
            return Response(status_of(error), body=encode(error.to_wire()), error_code=error.code)

    async def _dispatch(self, request: Request) -> object:
        if request.headers.get(CALLER) == self._config.cluster_id:  # the primary's name has moved to its standby
            raise own_address_error()
        if self._admin.nodes.space.is_standby:
            raise other_standby_error()
        credential, found = request.headers.get(CREDENTIAL, ""), await self._meta.read(ListStandbys())
        is_token = any(one.name == credential.partition(":")[0] and not one.recipient for one in found.standbys)
        standby = authenticate_standby(found.standbys, credential, is_token=is_token)
        request.notes.user, call = f"standby {standby.name}", await _read_call(request)
        authenticate_standby(found.standbys, credential, is_token=isinstance(call, Hello | Enroll | ReportLostChanges))
        match call:
            case Hello():
                key_id = await trio.to_thread.run_sync(master_key_id, self._config)
                return PrimaryIdentity(self._config.cluster_id, found.predecessor, has_master_key=bool(key_id))
            case Enroll(digest, recipient):
                request.notes.operation = "EnrollStandby"
                return await self._meta.commit(EnrollStandby(standby.name, standby.digest, digest, recipient))
            case Poll():
                log = replace(call.log, is_plain=is_plain_call(request))
                return await self._poll(credential, standby, found, replace(call, log=log))
            case CopyDatabase(method, body):
                return await self._relay(credential, method, body)
            case FetchChunks(chunks):
                return await self._fetch_chunks(chunks)
            case FindReferenced(ids):
                listed = await find_chunks_by_id(self._meta, ids)
                referenced = {one.chunk_id for chunk in listed for one in (chunk, *chunk.files)}
                return [one in referenced for one in ids]
            case ReportLostChanges(changes, keys_hash):
                request.notes.operation = "ReportLostChanges"
                try:
                    await trio.to_thread.run_sync(add_lost_changes, self._config.base, changes, keys_hash)
                except OSError as error:
                    raise Unavailable("NotStored", f"the primary cannot store the lost changes: {error}") from error
                return None
            case Fence(handover):
                request.notes.operation = "FenceCluster"
                return await self._fence(standby, handover)
            case GiveUp(handover):
                request.notes.operation = "LiftFence"
                return await self._meta.commit(LiftFence(standby.name, handover))

    async def _fence(self, standby: Standby, handover: int) -> HandoverBegun | int:
        if (await self._admin.read_space()).level < HANDOVER_LEVEL:
            handover = 0
        await self._meta.commit(FenceCluster(standby.name, handover))
        index = await self._meta.client.read_index(deadline=self._meta.deadline())
        return HandoverBegun(index) if (await self._admin.read_space()).is_handing_over else index

    async def _relay(self, credential: str, method: Method, body: bytes) -> bytes:
        return await call_leader(self._meta, Method.STANDBY, encode(RelayedCall(credential, method, body)))

    async def _poll(self, credential: str, standby: Standby, found: StandbysFound, call: Poll) -> Polled:
        if self._is_report_due(standby, call.log.report, found.state_time_ms):
            with suppress(TrilithError):  # a primary that cannot write must still send its log
                await self._meta.commit(ReportStandby(standby.name, replace(call.log.report, problem="")))
        now_ms, head = int(1000 * time.time()), await self._meta.client.read_index(deadline=self._meta.deadline())
        page = msgspec.msgpack.decode(await self._relay(credential, Method.STANDBY, encode(call.log)), type=LogPage)
        # The keys are read after the entries, so that they include each key that those entries need.
        version, items = await trio.to_thread.run_sync(self._read_setup)
        setup = None if version == call.setup else Setup(version, seal_shared_files(items, 0, {}, [standby.recipient]))
        bytes_per_s = 0 if standby.is_handing_over else standby.bytes_per_s  # the clients wait for the standby
        return Polled(page, now_ms, head, found.revision, bytes_per_s, setup, self._keys_hash)

    def _is_report_due(self, standby: Standby, report: StandbyReport, last_entry_ms: int) -> bool:
        if (old := standby.report) is None or (old.level, old.is_copying) != (report.level, report.is_copying):
            return True
        if standby.can_be_promoted != (report.complete_ms > 0):  # decides whether a start waits for the standby
            return True
        if old.revision == report.revision:
            return last_entry_ms >= standby.reported_ms + _RENEWAL_MS
        return self._meta.client.state_time_ms >= standby.reported_ms + 1000 * REPORT_INTERVAL_S

    def _read_setup(self) -> tuple[bytes, dict[str, bytes]]:
        """Return the keys and settings, with a version that leaves out this host's nodes. Blocks."""
        config = self._config
        if (files_version := host_config_files_version(config)) != self._setup[0]:
            key_file, host = config.path(config.identity.cluster_key), encode_host_config_backup(config)
            keys, decoded = read_cluster_keys(key_file).encode(), decode_host_config_backup(host)
            if decoded is None:
                raise Unavailable("BadConfig", "the primary's settings cannot be read")
            shared = [decoded.values.get(name) for name in SHARED_SETTINGS]
            version = blake3(encode([keys, shared, decoded.decrypt_secrets(key_file) or Secrets()])).digest(16)
            self._keys_hash = hash_host_keys(config)
            self._setup = files_version, version, {"keys": keys, "host": host}
        return self._setup[1:]

    async def _fetch_chunks(self, chunks: Sequence[ListedChunk]) -> list[FetchedChunk]:
        size = sum(abs(one.size) for one in chunks)
        if size > (FETCHED_BYTES_MAX if len(chunks) > 1 else MESSAGE_BYTES_MAX):
            raise Refused("InvalidArgument", f"{size} bytes are too many for one call")
        found = await self._read_in_batches(chunks) if len(chunks) > 1 else {}
        return [found.get(one.chunk_id) or await self._read_chunk(one) for one in chunks]

    async def _read_in_batches(self, chunks: Sequence[ListedChunk]) -> dict[bytes, FetchedChunk]:
        """Read replicas with one transfer for each disk. Chunks that fail are left out."""
        wanted: dict[ChunkClient, list[bytes]] = {}
        for chunk in (one for one in chunks if not one.fragments):
            for node in self._admin.nodes.candidate_daemons_for_read(chunk.holders)[:1]:
                wanted.setdefault(node, []).append(chunk.chunk_id)
        found: dict[bytes, FetchedChunk] = {}

        async def read(node: ChunkClient, ids: list[bytes]) -> None:
            with suppress(TrilithError):
                batch = await node.fetch_chunk_batch(ids, deadline=self._meta.deadline())
                for chunk_id, one in zip(ids, batch, strict=True):
                    if not isinstance(one, TrilithError):
                        found[chunk_id] = FetchedChunk(bytes(one[0]))

        async with trio.open_nursery() as nursery:
            for node, ids in wanted.items():
                nursery.start_soon(read, node, ids)
        return found

    async def _read_chunk(self, chunk: ListedChunk) -> FetchedChunk:
        """Read a chunk from any disk. Raises Unavailable (NoCopyReached) if it may be on a disk that has just
        failed."""
        admin = self._admin
        if data := await read_chunk_from_any_disk(admin, [chunk]):
            return FetchedChunk(bytes(data))
        current = [
            one for one in await find_chunks_by_id(admin.meta, [chunk.chunk_id]) if one.chunk_id == chunk.chunk_id
        ]
        if data := await read_chunk_from_any_disk(admin, current):
            return FetchedChunk(bytes(data))
        responding, now_ms = {one.disk_id for one in admin.nodes.responding_daemons()}, self._meta.client.state_time_ms
        for disk in disks_in_use(await admin.read_space()):
            if disk.disk_id not in responding and not is_disk_down_too_long(
                disk, now_ms, self._config.timings.absent_after_s
            ):
                raise Unavailable("NoCopyReached", f"the primary cannot read a chunk while {disk.node} is down")
        return FetchedChunk(fault="lost" if current else "deleted")


async def _read_call(request: Request) -> Call:
    if request.length is None or request.length > MIB:
        raise Refused("InvalidArgument", f"a standby's call must have a Content-Length of at most {MIB} bytes")
    try:
        return _decode_call(b"".join([piece async for piece in request.body]))
    except UNDECODABLE as error:
        raise Refused("InvalidArgument", f"the standby's call is not valid: {error}") from error
