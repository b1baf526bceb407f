"""The sentences that say why the state of the cluster is not `ok`. Pure."""

from collections.abc import Iterable, Iterator

from api.data.space import disks_in_use
from api.operator.schema import ChunkdFacts, StatusFacts
from api.operator.status.replication import Replication
from cluster.local.hints import check
from metaraft.protocol.messages import MemberStatus
from metaraft.protocol.model import Replicated, SpaceInfo
from metaraft.protocol.zones import Zones


def too_few_disks(chunkds: list[ChunkdFacts], space: SpaceInfo | None, copies: int) -> tuple[list[str], list[str]]:
    """Why writes fail for lack of disks, and why they get too few replicas."""
    scheme = Replicated(copies)
    up, needed = sum(chunkd.up for chunkd in chunkds), scheme.write_quorum
    if up < needed:
        return [f"{up} chunk daemons are up; a write needs {needed}"], []
    working = [chunkd for chunkd in chunkds if chunkd.up and chunkd.state not in ("failed", "new_disk")]
    if len(working) < needed:
        return [f"{len(working)} chunk daemons have a working disk; a write needs {needed}"], []
    disks = () if space is None else disks_in_use(space)
    closed = {disk.disk_id.hex() for disk in disks if disk.state == "draining" or not disk.weight}
    taking = [chunkd for chunkd in working if chunkd.disk_id not in closed]
    text = f"{len(taking)} disks take new chunks, and {len(closed)} are draining or have weight 0"
    if len(taking) < needed:
        return [f"{text}; a write needs {needed}"], []
    writable = [chunkd for chunkd in taking if chunkd.state not in ("full", "read_only")]
    if len(writable) < needed:
        return [f"{len(writable)} disks are neither full nor read-only; a write needs {needed}"], []
    zones, ids = Zones.of(disks), {bytes.fromhex(chunkd.disk_id) for chunkd in writable}
    if ids <= zones.by_disk.keys() and not zones.is_durable(scheme, ids):
        return [f"only disks of the zone {writable[0].zone} take new chunks; a write needs two zones"], []
    return [], [f"{text}; chunks need {copies} replicas"] if closed and len(taking) < copies else []


def node_reasons(facts: StatusFacts) -> Iterator[str]:
    """What is wrong with members, disks, API processes and stewards."""
    for member in facts.members:
        if not member.up:
            yield f"{member.name} does not respond{_because(member.error)}"
        elif member.error or member.refusal:
            yield f"{member.name}: {member.error or member.refusal}"
    for chunkd in facts.chunkds:
        if chunkd.state != "ok":
            elsewhere = "; its replicas are made on other disks" if chunkd.absent else ""
            yield f"{chunkd.name} is {chunkd.state.replace('_', ' ')}{_because(chunkd.reason)}{elsewhere}"
    for service in facts.services:
        if service.state == "down":
            yield f"{service.name} is down"


def learner_reasons(members: Iterable[MemberStatus]) -> Iterator[str]:
    """The members that respond, but do not count for the majority."""
    for member in members:
        if member.is_learner:
            yield f"{member.name} does not vote yet; if the command that replaces or moves it has ended, run it again"


def replica_reasons(found: Replication, folder: str) -> Iterator[str]:
    """What is wrong with the replicas of the cluster in `folder`."""
    short = found.under_replicated
    if short is not None and short.chunks is None:
        yield "chunks may have too few replicas; the steward has not counted them yet"
    elif short is not None and short.chunks is not None:
        about = "at least " if short.at_least else ""
        if short.chunks > short.lost:
            yield f"{about}{short.chunks - short.lost} chunks have too few replicas"
        if short.unreachable:
            yield f"{about}{short.unreachable} chunks cannot be read until a disk that has them is back"
        if short.lost:
            yield f"{short.lost} chunks have no replica; {check(folder)} names the affected objects"
    if found.crowded:
        about = "" if found.is_complete else "at least "
        yield f"{about}{found.crowded} chunks have several replicas on one host or drive; {check(folder)} names them"


def _because(reason: str) -> str:
    return f": {reason}" if reason else ""
