"""The sentences that say why the state of the cluster is not `ok`. Pure."""

from collections.abc import Container, Iterable, Iterator

from api.data.space import disks_in_use
from api.operator.schema import ChunkdFacts, StatusFacts
from api.operator.status.hosts import host_reasons, nodes_of_down_hosts
from api.operator.status.replicas import Replication
from cluster.local.hints import check
from cluster.text import plural
from metaraft.protocol.messages import MemberStatus
from metaraft.protocol.model import Replicated, SpaceInfo
from metaraft.protocol.zones import Zones


def too_few_disks(chunkds: list[ChunkdFacts], space: SpaceInfo | None, copies: int) -> tuple[list[str], list[str]]:
    """Why writes fail for lack of disks, and why they get too few replicas."""
    scheme = Replicated(copies)
    up, needed = sum(chunkd.up for chunkd in chunkds), scheme.write_quorum
    if up < needed:
        return [f"{plural(up, 'chunk daemon is', 'chunk daemons are')} up; a write needs {needed}"], []
    working = [chunkd for chunkd in chunkds if chunkd.up and chunkd.state not in ("failed", "new_disk")]
    if len(working) < needed:
        have = plural(len(working), "chunk daemon has", "chunk daemons have")
        return [f"{have} a working disk; a write needs {needed}"], []
    disks = () if space is None else disks_in_use(space)
    closed = {disk.disk_id.hex() for disk in disks if not disk.pool and (disk.state == "draining" or not disk.weight)}
    taking = [chunkd for chunkd in working if chunkd.disk_id not in closed]
    are_closed = plural(len(closed), "is draining or has", "are draining or have")
    text = f"{plural(len(taking), 'disk takes', 'disks take')} new chunks, and {are_closed} weight 0"
    if len(taking) < needed:
        return [f"{text}; a write needs {needed}"], []
    writable = [chunkd for chunkd in taking if chunkd.state not in ("full", "read_only")]
    if len(writable) < needed:
        are = plural(len(writable), "disk is", "disks are")
        return [f"{are} neither full nor read-only; a write needs {needed}"], []
    zones, ids = Zones.of(disks), {bytes.fromhex(chunkd.disk_id) for chunkd in writable}
    if ids <= zones.by_disk.keys() and not zones.is_durable(scheme, ids):
        return [f"only disks of the zone {writable[0].zone} take new chunks; a write needs two zones"], []
    return [], [f"{text}; chunks need {copies} replicas"] if closed and len(taking) < copies else []


def node_reasons(facts: StatusFacts) -> Iterator[str]:
    """What is wrong with hosts, and with the members, disks, API processes and stewards of the other hosts."""
    yield from host_reasons(facts)
    covered = nodes_of_down_hosts(facts)
    for member in facts.members:
        if member.name in covered:
            continue
        if not member.up:
            yield f"{member.name} does not respond{_because(member.error)}"
        elif member.error or member.refusal:
            yield f"{member.name}: {member.error or member.refusal}"
    for chunkd in facts.chunkds:
        if chunkd.state != "ok" and chunkd.name not in covered:
            elsewhere = "; its replicas are made on other disks" if chunkd.absent else ""
            yield f"{chunkd.name} is {chunkd.state.replace('_', ' ')}{_because(chunkd.reason)}{elsewhere}"
    for service in facts.services:
        if service.state == "down" and service.name not in covered:
            yield f"{service.name} is down"


def next_steps(facts: StatusFacts) -> Iterator[str]:
    """For each host with some nodes down, what to do there. A cluster on one host shows its processes anyway."""
    nodes = [(node.host, node.name, node.up) for node in facts.members]
    nodes += [(node.host, node.name, node.up) for node in facts.chunkds]
    nodes += [(node.host, node.name, node.state != "down") for node in facts.services]
    hosts, covered = sorted({host for host, _, _ in nodes if host}), nodes_of_down_hosts(facts)
    for host in hosts if len(hosts) > 1 else ():
        if down := [name for place, name, up in nodes if place == host and not up and name not in covered]:
            start = f"`trilith process start {down[0] if len(down) == 1 else 'NAME'}` starts a stopped node"
            yield f"look for {', '.join(down)} on the host {host}: there `trilith status` shows the cause, and {start}"


def learner_reasons(members: Iterable[MemberStatus], joining: Container[int]) -> Iterator[str]:
    """The members that respond, but lack the vote that their slot should have."""
    for member in members:
        if member.is_learner and member.slot not in joining:
            yield f"{member.name} does not vote yet; if the command that replaces or moves it has ended, run it again"


def replica_reasons(found: Replication, folder: str, *, has_codings: bool) -> Iterator[str]:
    """What is wrong with the replicas and fragments of the cluster in `folder`."""
    files = "replicas or fragments" if has_codings else "replicas"
    short = found.under_replicated
    if short is not None and short.chunks is None:
        yield f"chunks may have too few {files}; the steward has not counted them yet"
    elif short is not None and short.chunks is not None:
        about = "at least " if short.at_least else ""
        if short.chunks > short.lost:
            yield f"{about}{_chunks_have(short.chunks - short.lost)} too few {files}"
        if short.unreachable:
            which = "it" if short.unreachable == 1 else "them"
            yield f"{about}{plural(short.unreachable, 'chunk')} cannot be read until a disk that has {which} is back"
        if short.lost:
            lack = "no replica, or too few fragments to be read" if has_codings else "no replica"
            yield f"{_chunks_have(short.lost)} {lack}; {check(folder)} names the affected objects"
    if found.crowded:
        about = "" if found.is_complete else "at least "
        names = f"{check(folder)} names {'it' if found.crowded == 1 else 'them'}"
        yield f"{about}{_chunks_have(found.crowded)} several {files} on one host or drive; {names}"


def _chunks_have(count: int) -> str:
    return plural(count, "chunk has", "chunks have")


def _because(reason: str) -> str:
    return f": {reason}" if reason else ""
