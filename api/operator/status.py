"""`GET /status`: the state of the cluster as JSON, as this API process sees it. Needs the root key.

All members are queried at once and each reports its own state, so this works without a quorum and is not linearizable.
"""

import contextlib
import os
import time
from collections.abc import Callable

import msgspec
import trio
from quart import Blueprint, ResponseReturnValue, jsonify

from api.data.nodes import Nodes, NodeState
from api.data.space import disks_in_use, is_absent
from api.operator.adapter import NO_STORE
from api.operator.schema import ApiFacts, ChunkdFacts, MemberFacts, RepairFacts, StatusFacts, UnderReplicatedFacts
from chunkd.protocol.client import NodeStatus
from cluster.config import Address, Config, TcpAddress, address
from cluster.errors import TrilithError
from cluster.local.hints import check, replace_disk
from metaraft.protocol.client import MetaClient
from metaraft.protocol.messages import MemberStatus
from metaraft.protocol.model import Disk, RepairProgress, SpaceInfo


class Process:
    """The state of this process. `in_flight` and `connections` return the current numbers."""

    def __init__(self, name: str, in_flight: Callable[[], int], connections: Callable[[], int]) -> None:
        self._name = name
        self._since = time.monotonic()
        self._in_flight = in_flight
        self._connections = connections
        self.bucket_made = trio.Event()

    def facts(self) -> ApiFacts:
        """The current state."""
        up_s = round(time.monotonic() - self._since, 1)
        return ApiFacts(self._name, os.getpid(), up_s, self._in_flight(), self._connections())


def status_blueprint(status: "Status") -> Blueprint:
    """The route of the status."""
    blueprint = Blueprint("status", __name__)

    @blueprint.route("/status", methods=["GET", "HEAD"])
    async def show() -> ResponseReturnValue:
        return jsonify(await status.read()), NO_STORE

    return blueprint


class Status:
    """Reads the state of the cluster."""

    def __init__(self, config: Config, meta: MetaClient, nodes: Nodes, process: Process) -> None:
        self._config = config
        self._meta = meta
        self._nodes = nodes
        self._process = process

    async def read(self) -> StatusFacts:
        """The state of the cluster."""
        members = await self._meta.status()
        space = None
        if any(member.role == "leader" for member in members):
            with contextlib.suppress(TrilithError):  # a leader without a majority
                space = await self._nodes.space.read(since=trio.current_time())
        return self._facts(members, space)

    def _facts(self, members: list[MemberStatus], space: SpaceInfo | None) -> StatusFacts:
        """`space` is None if the metadata is unavailable."""
        nodes = self._nodes.status()
        now_ms = max((member.state_time_ms for member in members), default=0)
        chunkds = [_chunkd(node, space, self._config, now_ms) for node in nodes]
        leaders = sorted((member for member in members if member.role == "leader"), key=lambda member: member.term)
        leader = leaders[-1] if leaders else None
        differing = {} if leader is None else leader.differing
        found = None if space is None else space.under_replicated
        blocked, degraded = self._reasons(members, leader, chunkds, space)
        return StatusFacts(
            cluster_id=self._config.cluster_id,
            state="unavailable" if blocked else "degraded" if degraded else "ok",
            ready=self._process.bucket_made.is_set() and all(node.registered or node.unused for node in nodes),
            leader=None if leader is None else leader.name,
            term=max((member.term for member in members), default=0),
            state_time_ms=now_ms,
            members=[_member(member, differing, self._meta.channel(member.slot).dial) for member in members],
            chunkds=chunkds,
            api=self._process.facts(),
            level=max((member.level for member in members), default=0),
            level_max=0 if leader is None else leader.level_max,
            under_replicated=None if found is None else UnderReplicatedFacts(found.chunks, found.lost),
            reasons=[*blocked, *degraded],
            repair=None if space is None or space.repair is None else _repair(space.repair),
        )

    def _reasons(
        self,
        members: list[MemberStatus],
        leader: MemberStatus | None,
        chunkds: list[ChunkdFacts],
        space: SpaceInfo | None,
    ) -> tuple[list[str], list[str]]:
        """Why the cluster is unavailable, and what else is not as it should be."""
        blocked, degraded = _too_few_disks(chunkds, space, self._config.copies)
        if leader is None or space is None:
            blocked.insert(0, "no leader has a majority of the members")
        for member in members:
            reason = ("" if leader is None else leader.differing.get(member.slot, "")) or member.refusal or member.error
            if member.role == "unreachable":
                degraded.append(f"{member.name} does not respond{_because(reason)}")
            elif reason:
                degraded.append(f"{member.name}: {reason}")
        for chunkd in chunkds:
            if chunkd.state != "ok":
                state = chunkd.state.replace("_", " ")
                elsewhere = "; its replicas are made on other disks" if chunkd.absent else ""
                degraded.append(f"{chunkd.name} is {state}{_because(chunkd.reason)}{elsewhere}")
        found = None if space is None else space.under_replicated
        if found is not None and found.chunks is None:
            degraded.append("disks or buckets were changed; the under-replicated chunks are being counted")
        elif found is not None and found.chunks:
            if found.chunks > found.lost:
                degraded.append(f"{found.chunks - found.lost} chunks have too few replicas")
            if found.lost:
                degraded.append(
                    f"{found.lost} chunks have no replica; {check(self._config.base)} names the affected objects"
                )
        return blocked, degraded


def _too_few_disks(chunkds: list[ChunkdFacts], space: SpaceInfo | None, copies: int) -> tuple[list[str], list[str]]:
    """Why writes fail for lack of disks, and why they get too few replicas."""
    up, needed = sum(chunkd.up for chunkd in chunkds), copies // 2 + 1
    if up < needed:
        return [f"{up} chunk daemons are up; a write needs {needed}"], []
    working = [chunkd for chunkd in chunkds if chunkd.up and chunkd.state not in ("failed", "new_disk")]
    if len(working) < needed:
        return [f"{len(working)} chunk daemons have a working disk; a write needs {needed}"], []
    disks = () if space is None else disks_in_use(space)
    closed = {disk.disk_id.hex() for disk in disks if disk.state == "draining" or not disk.weight}
    taking = sum(chunkd.disk_id not in closed for chunkd in working)
    text = f"{taking} disks take new chunks, and {len(closed)} are draining or have weight 0"
    if taking < needed:
        return [f"{text}; a write needs {needed}"], []
    return [], [f"{text}; chunks need {copies} replicas"] if closed and taking < copies else []


def _because(reason: str) -> str:
    return f": {reason}" if reason else ""


def _repair(progress: RepairProgress) -> RepairFacts:
    seconds = (progress.changed_ms - progress.started_ms) / 1000
    rate = progress.made_bytes / seconds if seconds > 0 else 0.0
    return RepairFacts(
        step=progress.step,
        chunks=progress.chunks,
        checked=progress.checked,
        made=progress.made,
        made_bytes=progress.made_bytes,
        left=progress.left,
        left_bytes=progress.left_bytes,
        bytes_per_s=int(rate),
        seconds_left=0 if not progress.left else int(progress.left_bytes / rate) if rate else None,
        garbage_bytes=progress.garbage_bytes,
    )


def _member(status: MemberStatus, differing: dict[int, str], place: Address) -> MemberFacts:
    facts = msgspec.structs.asdict(status) | {
        "up": status.role != "unreachable",
        "bytes_free": status.free_bytes,
        "error": differing.get(status.slot, status.error),
        "host": _host(place),
    }
    return msgspec.convert(facts, MemberFacts)


def _chunkd(node: NodeState, space: SpaceInfo | None, config: Config, now_ms: int) -> ChunkdFacts:
    up = node.connected and not node.silent  # a stopped (SIGSTOP) process keeps its connection
    status = node.status if up else None
    state, reason = _state(node, status, config.base, up=up)
    disk = None if space is None else next((disk for disk in space.disks if disk.disk_id == node.disk_id), None)
    repair = None if space is None else space.repair
    return ChunkdFacts(
        name=node.name,
        up=up,
        disk_id=node.disk_id.hex(),
        zone=node.zone,
        registered=node.registered,
        state=state,
        reason=reason,
        chunks=0 if status is None else status.chunks,
        bytes_total=0 if status is None else status.bytes_total,
        bytes_free=0 if status is None else status.bytes_free,
        bad=0 if status is None else status.bad_count,
        weight=0 if disk is None else disk.weight,
        down_since_ms=None if disk is None else disk.down_since_ms,
        absent=disk is not None and is_absent(disk, now_ms, config.timings.absent_after_s),
        is_draining=disk is not None and disk.state == "draining",
        draining=None if repair is None else repair.draining.get(node.disk_id),
        latency_ms=round(1000 * node.latency_s, 2),
        scrubbed_ms=0 if status is None else status.scrubbed_ms,
        scrub_percent=0.0 if status is None else round(100 * status.scrub_share, 1),
        scrub_seconds_left=int((1 - status.scrub_share) * config.timings.chunk_scrub_s)
        if status and status.chunks
        else 0,
        bad_bytes=0 if status is None else status.bad_bytes,
        errors=0 if status is None else status.errors,
        host=_chunkd_host(node.name, disk, config),
    )


def _chunkd_host(name: str, disk: Disk | None, config: Config) -> str:
    configured = next((node.dial or node.listen for node in config.chunkd if node.name == name), "")
    place = configured or ("" if disk is None else disk.address)
    return _host(address(place)) if place.startswith("tcp:") else ""


def _host(place: Address) -> str:
    return place.host if isinstance(place, TcpAddress) else ""


def _state(node: NodeState, status: NodeStatus | None, folder: str, *, up: bool) -> tuple[str, str]:
    """The state of a daemon, and the reason."""
    if status is None:
        return ("starting" if up else "down"), ""
    if not node.unused:
        if status.disk_id != node.disk_id:  # the daemon has another disk, not yet looked up in the metadata
            return "starting", ""
        return status.state, status.reason
    command = replace_disk(node.name, folder)
    return "new_disk", f"it has the new disk {status.disk_id.hex()}; {command} replaces the old one by it"
