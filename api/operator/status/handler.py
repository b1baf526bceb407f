"""`GET /status`: the state of the cluster as JSON, as this API process sees it.

All members are queried at once and each reports its own state, so this works without a quorum and is not linearizable.
"""

import contextlib
from functools import partial

import msgspec
import trio
from quart import Blueprint, ResponseReturnValue, jsonify

from api.data.coding.placement import not_carried
from api.data.layout import Layout, Site, capacity_of, name_order, usable_bytes
from api.data.nodes import Nodes, NodeState
from api.data.space import METADATA_SHARE, disks_in_use, host_of_disk, is_absent
from api.feed.watch import read_feeds
from api.host_sync.registration import read_sync_state
from api.kms.problems import KeyProblems
from api.openapi.operations import described
from api.operations.quotas import all_quotas
from api.operator.adapter import NO_STORE
from api.operator.process import Process
from api.operator.schema import ChunkdFacts, MemberFacts, RepairFacts, StatusFacts
from api.operator.status.bucket_snapshots import past_notes, read_past
from api.operator.status.classes import class_facts, class_reasons
from api.operator.status.codings import coding_facts, coding_reasons, codings
from api.operator.status.encryption import EncryptionStatus, encryption_notes, encryption_reasons
from api.operator.status.feeds import feed_facts, feed_notes
from api.operator.status.host_sync import trust_notes
from api.operator.status.hosts import host_facts, voter_notes
from api.operator.status.jobs import job_notes, read_jobs
from api.operator.status.lifecycle import lifecycle_note, read_lifecycle
from api.operator.status.notifications import notification_facts, notification_notes
from api.operator.status.protection import BucketSchemes, Cluster, listed, protection
from api.operator.status.reasons import learner_reasons, next_steps, node_reasons, replica_reasons, too_few_disks
from api.operator.status.replicas import read_replication
from api.operator.status.replication import read_link_states, replication_notes
from api.operator.status.rewrites import read_rewrites, rewrite_notes
from api.operator.status.services import services
from api.origin.facts import edge_facts, edge_notes
from api.origin.registry import read_edges
from chunkd.protocol.client import NodeStatus
from cluster.config import Address, Config, TcpAddress, address
from cluster.errors import TrilithError
from cluster.local.hints import replace_disk
from cluster.node_keys.host_keys import reloaded
from cluster.ports import host_of
from cluster.rpc.server import Channel
from cluster.text import plural
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.messages import MemberStatus
from metaraft.protocol.model import Disk, RepairProgress, SpaceInfo
from metaraft.protocol.queries.buckets import GetUsage

_SERVING = ("ok", "starting", "full", "read_only")
"""The states of a disk whose replicas count."""

NEARLY_FULL = 0.9
QUOTAS_NAMED = 5


def status_blueprint(status: "Status") -> Blueprint:
    """The route of the status."""
    blueprint = Blueprint("status", __name__)

    @blueprint.route("/status", methods=["GET", "HEAD"])
    @described(action="trilith:ReadStatus", returns=StatusFacts)
    async def get_status() -> ResponseReturnValue:
        """The state of the cluster."""
        return jsonify(await status.read()), NO_STORE

    return blueprint


class Status:
    """Reads the state of the cluster."""

    def __init__(self, config: Config, meta: MetaClient, nodes: Nodes, process: Process, keys: KeyProblems) -> None:
        self._config = config
        self._meta = meta
        self._nodes = nodes
        self._process = process
        self._encryption = EncryptionStatus(meta, keys, config.path(config.identity.cluster_key))
        self._schemes = BucketSchemes(meta)
        self._drives: dict[int, str] = {}  # by slot; kept while a member is down
        self._hosts: dict[str, str] = {}  # by chunk daemon; kept while there is no leader

    async def read(self) -> StatusFacts:
        """The state of the cluster."""
        await self._nodes.polls.poll_all()
        members = await self._meta.status()
        self._drives |= {member.slot: member.drive for member in members if member.role != "unreachable"}
        space = None
        if any(member.role == "leader" for member in members):
            with contextlib.suppress(TrilithError):  # a leader without a majority
                space = await self._nodes.space.read(since=trio.current_time())
        nodes = self._node_states(space)
        members = [member for member in members if member.slot in self._slots()]
        facts = self._of_nodes(members, nodes, space)
        facts.hosts = host_facts(facts, self._config.base, partial(capacity_of, self._nodes))
        blocked, degraded = too_few_disks(_standard(facts.chunkds, space), space, self._config.copies)
        degraded += (*node_reasons(facts), *learner_reasons(members, self._joining()))
        facts.notes += (*next_steps(facts), *voter_notes(facts))
        if space is None:
            blocked.insert(0, "no leader has a majority of the members")
        else:
            if any(member.refusal and member.name == facts.leader for member in members):
                blocked.append("the leader refuses changes that need space")
            degraded += await self._add_replicas(facts, nodes, space)
            if space.clock is not None and space.clock.unconfirmed_ms:
                facts.clock_unconfirmed_s = space.clock.unconfirmed_ms // 1000
                facts.notes.append(space.clock.advice)
            facts.notes += await self._full_quotas()
            await self._add_lifecycle(facts)
            await self._add_replication(facts)
            degraded += await self._add_encryption(facts, space)
            await self._add_feeds(facts)
            await self._add_rewrites(facts)
            await self._add_past(facts)
            await self._add_trust(facts)
            await self._add_edges(facts)
        facts.state = "unavailable" if blocked else "degraded" if degraded else "ok"
        facts.reasons = [*blocked, *degraded]
        return facts

    async def _full_quotas(self) -> list[str]:
        """A note for each of the fullest quotas, from the share NEARLY_FULL on."""
        deadline = trio.current_time() + METADATA_SHARE * self._config.timings.metadata_deadline_s
        try:
            full = [
                quota for quota in await all_quotas(MetaCalls(self._meta, until=deadline)) if quota.share >= NEARLY_FULL
            ]
        except TrilithError:
            return []
        full.sort(key=lambda quota: -quota.share)
        notes = [f"the quota of {one.kind} {one.name} is {int(100 * one.share)} % full" for one in full[:QUOTAS_NAMED]]
        more = len(full) - len(notes)
        return [*notes, f"{plural(more, 'more quota is', 'more quotas are')} nearly full"] if more else notes

    def _slots(self) -> set[int]:
        """The slots at this moment. One may be removed while the status is read."""
        return {member.slot for member in self._meta.config.member}

    def _joining(self) -> set[int]:
        membership = self._meta.membership
        return membership.assignments.keys() - membership.counted

    def _node_states(self, space: SpaceInfo | None) -> list[NodeState]:
        """The daemons by name. A disk in use whose daemon this process does not know counts as down."""
        nodes = self._nodes.status()
        known = {node.name for node in nodes} | {node.disk_id for node in nodes}
        for disk in () if space is None else disks_in_use(space):
            if known.isdisjoint((disk.node, disk.disk_id)):
                nodes.append(
                    NodeState(
                        disk.node, disk.disk_id, disk.zone, connected=False, registered=True, unused=False, status=None
                    )
                )
        return sorted(nodes, key=lambda node: name_order(node.name))

    def _of_nodes(self, members: list[MemberStatus], nodes: list[NodeState], space: SpaceInfo | None) -> StatusFacts:
        """The facts of all processes, without a verdict. `space` is None if the metadata is unavailable."""
        now_ms = max((member.state_time_ms for member in members), default=0)
        chunkds = [_chunkd(node, space, self._config, now_ms) for node in nodes]
        for chunkd in chunkds:
            chunkd.host = self._hosts[chunkd.name] = chunkd.host or self._hosts.get(chunkd.name, "")
        leader = max((member for member in members if member.role == "leader"), key=lambda one: one.term, default=None)
        differing = {} if leader is None else leader.differing
        reports = [(chunkd, node.status.pollers) for chunkd, node in zip(chunkds, nodes, strict=True) if node.status]
        return StatusFacts(
            cluster_id=self._config.cluster_id,
            state="",
            ready=self._process.bucket_made.is_set() and all(node.registered or node.unused for node in nodes),
            leader=None if leader is None else leader.name,
            term=max((member.term for member in members), default=0),
            state_time_ms=now_ms,
            members=[
                _member(member, differing, self._meta.channel(member.slot), self._joining()) for member in members
            ],
            chunkds=chunkds,
            api=self._process.facts(),
            level=max((member.level for member in members), default=0),
            level_max=0 if leader is None else leader.level_max,
            repair=None if space is None or space.repair is None else _repair(space.repair),
            services=services(self._config, self._process.name, reports),
            capacity=capacity_of(self._nodes),
        )

    async def _add_encryption(self, facts: StatusFacts, space: SpaceInfo) -> list[str]:
        """Add the facts of named keys. Returns what is wrong with them."""
        deadline = trio.current_time() + METADATA_SHARE * self._config.timings.metadata_deadline_s
        drives = {*self._drives.values(), *(site.drive for site in Layout.of(space, self._nodes).sites)}
        facts.encryption = await self._encryption.read(drives, deadline)
        if facts.encryption is None:
            return []
        facts.notes += encryption_notes(facts.encryption)
        return [*encryption_reasons(facts.encryption)]

    async def _add_feeds(self, facts: StatusFacts) -> None:
        deadline = trio.current_time() + METADATA_SHARE * self._config.timings.metadata_deadline_s
        with contextlib.suppress(TrilithError):
            feeds = await read_feeds(MetaCalls(self._meta, until=deadline))
            facts.feeds = feed_facts(feeds, self._config.limits.feed_bytes_max)
            facts.notifications = notification_facts(feeds)
            facts.notes += (*notification_notes(facts.notifications), *feed_notes(facts.feeds))

    async def _add_edges(self, facts: StatusFacts) -> None:
        deadline = trio.current_time() + METADATA_SHARE * self._config.timings.metadata_deadline_s
        with contextlib.suppress(TrilithError):
            facts.edges = edge_facts(await read_edges(MetaCalls(self._meta, until=deadline)))
            facts.notes += edge_notes(facts.edges)

    async def _add_replication(self, facts: StatusFacts) -> None:
        deadline = trio.current_time() + METADATA_SHARE * self._config.timings.metadata_deadline_s
        facts.replication = await read_link_states(self._meta, deadline)
        facts.notes += replication_notes(facts.replication or [])

    async def _add_rewrites(self, facts: StatusFacts) -> None:
        deadline = trio.current_time() + METADATA_SHARE * self._config.timings.metadata_deadline_s
        facts.rewrites = await read_rewrites(self._meta, deadline)
        facts.notes += rewrite_notes(facts.rewrites or ())
        if facts.rewrites and facts.protection is not None:
            names = listed([one.bucket for one in facts.rewrites])
            facts.protection.summary.append(f"objects keep their former protection until they are rewritten: {names}")

    async def _add_past(self, facts: StatusFacts) -> None:
        deadline = trio.current_time() + METADATA_SHARE * self._config.timings.metadata_deadline_s
        facts.past = await read_past(self._meta, deadline)
        facts.notes += [] if facts.past is None else past_notes(facts.past)
        facts.jobs = await read_jobs(self._meta, deadline)
        facts.notes += job_notes(facts.jobs or ())

    async def _add_trust(self, facts: StatusFacts) -> None:
        if len({chunkd.host for chunkd in facts.chunkds if chunkd.host}) > 1:
            names = [node.name for nodes in (facts.members, facts.chunkds, facts.services) for node in nodes]
            with trio.move_on_after(METADATA_SHARE * self._config.timings.metadata_deadline_s):
                with contextlib.suppress(TrilithError):
                    facts.notes += trust_notes(await read_sync_state(reloaded(self._config), self._meta), names)

    async def _add_lifecycle(self, facts: StatusFacts) -> None:
        timings = self._config.timings
        deadline = trio.current_time() + METADATA_SHARE * timings.metadata_deadline_s
        facts.lifecycle = await read_lifecycle(self._meta, timings.lifecycle_day_s, deadline)
        if facts.lifecycle is not None and facts.lifecycle.buckets:
            facts.notes.append(lifecycle_note(facts.lifecycle, timings.lifecycle_day_s))

    async def _add_replicas(self, facts: StatusFacts, nodes: list[NodeState], space: SpaceInfo) -> list[str]:
        """Add the facts of the replicas and of the layout. Returns what is wrong with them."""
        config, layout = self._config, Layout.of(space, self._nodes)
        deadline = trio.current_time() + METADATA_SHARE * config.timings.metadata_deadline_s
        pairs = zip(facts.chunkds, nodes, strict=True)
        serving = {node.disk_id: node.status for chunkd, node in pairs if chunkd.state in _SERVING}
        found = await read_replication(
            self._meta, space, layout, serving, absent_after_s=config.timings.absent_after_s, deadline=deadline
        )
        wrong_zones = list(layout.wrong_zones(config.copies))
        members = [
            Site(one.name, b"", "", host_of(self._meta.channel(one.slot).dial), self._drives.get(one.slot, ""))
            for one in facts.members
            if not one.joining and one.slot in self._slots()
        ]
        buckets = await self._schemes.read(deadline)
        coded, single = codings(buckets), sorted(one for by, names in buckets.items() if by.disks == 1 for one in names)
        carried = {scheme: names for scheme, names in coded.items() if not_carried(scheme, space.disks) is None}
        classes = {name: one.storage_class.scheme for name, one in space.classes.items()}
        cluster = Cluster(members, layout.sites, config.copies, max(facts.level, facts.level_max), carried, classes)
        facts.protection = protection(cluster, single, is_spread=not found.crowded)
        facts.under_replicated, facts.crowded = found.under_replicated, found.crowded
        statuses = [status for status in serving.values() if status is not None]
        facts.copies = config.copies
        facts.usable_bytes = usable_bytes(space.disks, statuses, config.copies, config.limits.disk_reserve_bytes)
        facts.codings = coding_facts(coded, space.disks, statuses, config.limits.disk_reserve_bytes)
        with contextlib.suppress(TrilithError):
            total = (await self._meta.read(GetUsage(), deadline=deadline)).usage
            facts.classes = class_facts(space, total, statuses, config)
        facts.wrong_zones = [wrong.name for wrong in wrong_zones]
        return [
            *replica_reasons(found, config.base, has_codings=bool(coded)),
            *coding_reasons(coded, space),
            *class_reasons(space, statuses),
            *(wrong.describe(config.base) for wrong in wrong_zones),
        ]


def _standard(chunkds: list[ChunkdFacts], space: SpaceInfo | None) -> list[ChunkdFacts]:
    """The daemons whose disks belong to no other class."""
    others = {disk.disk_id.hex() for disk in (() if space is None else space.disks) if disk.pool}
    return [chunkd for chunkd in chunkds if chunkd.disk_id not in others]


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
        fragile=progress.fragile,
    )


def _member(status: MemberStatus, differing: dict[int, str], channel: Channel, joining: set[int]) -> MemberFacts:
    is_cut_off = status.role == "unreachable" and not channel.connected
    error = channel.failure or "not connected yet" if is_cut_off else status.error
    facts = msgspec.structs.asdict(status) | {
        "up": status.role != "unreachable",
        "bytes_free": status.free_bytes,
        "error": differing.get(status.slot, error),
        "host": _host(channel.dial),
        "joining": status.slot in joining,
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
        verifier=None if status is None else status.verifier,
        host=_chunkd_host(node.name, disk, config),
    )


def _chunkd_host(name: str, disk: Disk | None, config: Config) -> str:
    configured = next((node.dial or node.listen for node in config.chunkd if node.name == name), "")
    if disk is not None and host_of_disk(disk) and not (configured and host_of(address(configured, config.base))):
        return host_of_disk(disk)  # the cluster may have opened to other hosts since this process started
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
