"""Decides whether data is at risk, and whether objects need the failed disks, without scanning the chunks.

Both answers follow from a chunk's **margin**. The margin is 1 if the chunk survives one more failure, 0 if it is only
readable, and negative if it cannot be read without a failed disk. The status reads the first chunk rows of each scheme.
One such row can prove a low margin, but a high margin needs a proof for the rows that were not read. There are two:

* If no chunk is under-replicated or misplaced, each chunk has the full redundancy of its scheme, less what is on the
  failed disks.
* If the last replica scan found that each chunk survives the loss of a zone, that also holds for all later chunks,
  because a write is acknowledged only then. A scan also proves that without the disks that were down at its start, for
  as long as they stay down.

A daemon may have started from an older image of its disk. So no proof counts on a disk before the steward has found its
files (`api.steward.repair.started_disks`).

If neither proof suffices, the answer is None, which means "not known yet".
"""

from collections import Counter
from collections.abc import Collection, Iterable, Set
from dataclasses import dataclass

from api.core.data.layout import HardwareLayout
from api.operator.status.codings import read_redundancy_schemes_in_use
from api.operator.status.report import StatusInputs
from api.operator.status.rewrites import read_rewrites
from api.steward.repair.replica_plan import DiskSet, current_outages
from chunkd.protocol.chunk_format import HASH_BYTES
from cluster.drive_losses import failure_groups
from metaraft.protocol.model import ErasureCoded, Scheme, SpaceInfo, parse_scheme, scheme_for_part
from metaraft.protocol.queries.chunks import ListChunks, ListedChunk
from metaraft.protocol.redundancy import chunk_redundancy
from metaraft.protocol.zones import Zones

PAGE_FILES_MAX = 1000
"""The number of replicated chunks or fragments in each page that the status reads."""


@dataclass(frozen=True, slots=True)
class FirstChunks:
    """The first chunks of each scheme. The schemes in `unread` may have additional chunks."""

    chunks: tuple[ListedChunk, ...] = ()
    unread: frozenset[Scheme] = frozenset()


async def read_first_chunks(survey: StatusInputs) -> FirstChunks:
    """Read one or two pages of the chunk rows of each scheme."""
    chunks: list[ListedChunk] = []
    unread: set[Scheme] = set()
    cursor: bytes | None = b""
    while cursor is not None:
        page = await survey.calls.read(ListChunks(cursor, PAGE_FILES_MAX))
        chunks += page.chunks
        if (cursor := page.cursor) is not None:
            scheme = parse_scheme(cursor[:-HASH_BYTES])
            if all(chunk.scheme == scheme for chunk in page.chunks):
                unread.add(scheme)
                cursor = cursor[:-HASH_BYTES] + b"\xff" * HASH_BYTES
    # After a conversion, the previous scheme has unreferenced rows until garbage collection deletes them.
    if (unseen := unread - {chunk.scheme for chunk in chunks}) and not await is_converting(survey):
        unread -= unseen - (await read_schemes_without_chunks(survey)).unread
    return FirstChunks(tuple(chunks), frozenset(unread))


async def is_converting(survey: StatusInputs) -> bool:
    """Return whether some objects may have another scheme than their bucket or storage class."""
    return bool(survey.space is None or survey.space.converting or await survey.read_once_per_poll(read_rewrites))


async def read_schemes_without_chunks(survey: StatusInputs) -> FirstChunks:
    """Return the schemes that chunks can have unless objects are being converted. Reads no chunk rows."""
    classes = () if survey.space is None else survey.space.classes.values()
    schemes = {*await survey.read_once_per_poll(read_redundancy_schemes_in_use)}
    schemes |= {one.storage_class.scheme for one in classes}
    return FirstChunks(unread=frozenset(schemes | {scheme_for_part(scheme, 0) for scheme in schemes}))


def working_disks(survey: StatusInputs) -> set[bytes]:
    """Return the disks that respond, except those that are read-only or whose drive the supervisor reports as failed.

    A daemon notices that its drive has failed only when it accesses that drive.
    """
    failed = [one for one in survey.facts.chunkds if one.drive_fault]
    return survey.serving_disks.keys() - {bytes.fromhex(one.disk_id) for one in failed}


def assess_data_risk(
    survey: StatusInputs, space: SpaceInfo, first: FirstChunks, *, are_reports_pending: bool, is_damage_listed: bool
) -> tuple[bool | None, bool | None]:
    """Return whether one more failure can lose objects, and whether objects need the failed disks.

    `first` must also contain the chunks with damaged files, and must not list the disks of these files.
    `is_damage_listed` is false if there are too many such chunks. `are_reports_pending` is true if writers may have
    stored chunks on too few disks without the steward's knowledge.
    """
    disks = DiskSet.of(space.disks, survey.facts.state_time_ms, survey.config.timings.absent_after_s)
    zones, working = disks.zones, working_disks(survey)
    trusted = working & {one.disk_id for one in survey.statuses if not one.is_unscanned}
    doubted, recorded, repair = zones.by_disk.keys() - trusted, space.under_replicated, space.repair
    is_fragile = repair is not None and repair.fragile > 0
    is_intact = recorded is None and not (are_reports_pending or is_fragile or (repair and repair.crowded))
    is_durable = not is_fragile and (recorded is None or (recorded.chunks is not None and not recorded.grown))
    is_scan_current = repair is not None and repair.disks == disks.identity and repair.chunks > 0
    doubted_since_scan = doubted - disks.absent if is_scan_current else doubted
    tolerated = dict({*repair.tolerated} & {*current_outages(space)}) if repair else {}

    def proven_margin(scheme: Scheme) -> int:
        margins = [-1]
        if is_intact:
            margins.append(_margin_of_complete_chunks(zones, scheme, doubted))
        if is_durable and scheme.disks > 1:
            unscanned = doubted_since_scan, doubted - tolerated.keys()
            margins += [1 - len({*map(zones.failure_domain, some)}) for some in unscanned]
        return max(margins)

    def margin(chunk: ListedChunk) -> int:
        if zones.survives_domain_loss(chunk.scheme, _on(chunk, trusted)):
            return 1
        return 0 if _is_readable(chunk, trusted) or not _is_readable(chunk, zones.by_disk.keys()) else -1

    proven = min([1, *map(proven_margin, first.unread), *map(margin, first.chunks)]) if is_damage_listed else -1
    exposed = [chunk for chunk in first.chunks if not zones.survives_domain_loss(chunk.scheme, _on(chunk, working))]
    is_needed = any(_is_readable(chunk, zones.by_disk.keys()) and not _is_readable(chunk, working) for chunk in exposed)
    # A single copy is at risk by definition. So is the metadata, which has the small objects, on a single member.
    is_at_risk = (
        exposed
        or any(scheme.disks == 1 for scheme in first.unread)
        or _share_one_drive(survey, space, working)
        or sum(one.up and not one.drive_fault for one in survey.facts.members) < 2
    )
    return (
        True if is_at_risk else False if proven > 0 else None,
        True if is_needed else False if proven >= 0 or working >= zones.by_disk.keys() else None,
    )


def _margin_of_complete_chunks(zones: Zones, scheme: Scheme, failed: Collection[bytes]) -> int:
    """Return the lowest margin that a chunk can have without the failed disks, if the chunk has all its replicas or
    fragments and they are spread over the zones."""
    failed_by_domain = Counter(map(zones.failure_domain, failed))
    by_domain = Counter(map(zones.failure_domain, zones.pool_disk_ids(scheme.pool)))
    if not isinstance(scheme, ErasureCoded):
        return min(1, min(scheme.n, len(by_domain)) - len(failed_by_domain) - 1)
    spare = scheme.m - sum(min(count, scheme.m) for count in failed_by_domain.values())
    return -1 if spare < 0 else int(spare >= min(scheme.m, max(by_domain.values(), default=1)))


def _on(chunk: ListedChunk, disks: Set[bytes]) -> list[Set[bytes]]:
    """Return the disks among `disks` that store each of the chunk's files."""
    return [disks & {*holders} for holders in chunk.file_holders]


def _is_readable(chunk: ListedChunk, disks: Set[bytes]) -> bool:
    return chunk_redundancy(chunk.scheme, _on(chunk, disks)).state != "lost"


def _share_one_drive(survey: StatusInputs, space: SpaceInfo, disks: Iterable[bytes]) -> bool:
    sites = {site.disk_id: site for site in HardwareLayout.from_registered_disks(space, survey.nodes).sites}
    found = [sites[one] for one in disks if one in sites]
    # A disk that has reported no drive does not prove that there is a second one.
    return len({one.host for one in found}) < 2 and len(failure_groups(one.drive for one in found if one.drive)) < 2
