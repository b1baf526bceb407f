"""The status section that reports which failures the cluster's layout survives, regardless of which nodes are up.

The cluster survives the loss of a host, a drive or a zone if all of these hold:

* A majority of the members remains, or the only member is paired with its mirror (`metaraft.mirror.pair`).
* No write can be acknowledged by the lost disks alone (`metaraft.protocol.zones`).
* The remaining disks can acknowledge a write.
* The lost disks have at most m fragments of any stripe.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from copy import replace
from dataclasses import dataclass, field
from pathlib import Path

from api.core.data.coding.bucket_schemes import has_owner_chosen_scheme
from api.core.data.coding.placement import unsupported_coding_reason
from api.core.data.layout import DiskLocation, HardwareLayout, group_by
from api.operator.schema import ProtectionFacts, Severity, StatusFacts
from api.operator.status.codings import ADVISED_BUCKETS_MAX, read_erasure_schemes_in_use, read_redundancy_schemes_in_use
from api.operator.status.replicas import phrase_chunks_have, read_damaged_chunks
from api.operator.status.report import NAMES_MAX, SectionReport, StatusInputs, join_names
from api.operator.status.rewrites import read_rewrites
from api.operator.status.risk import is_converting, read_first_chunks
from api.runtime.http.counters import MetricDefinition
from cluster.drive_losses import failure_groups, is_drive_unknown, worst_losses
from cluster.local.server_layout import COPIES, read_layout, should_grow_to_three_copies
from cluster.local.takeover import enclosing_minio_folder
from cluster.planner.text import describe_metadata_risk
from cluster.ports import routable_host_of
from cluster.text import plural
from cluster.work_folder import server_folders
from metaraft.protocol.classes import writable_disks
from metaraft.protocol.model import ErasureCoded, Replicated, Scheme, SpaceInfo, scheme_for_part
from metaraft.protocol.zones import Zones

PAIR_TOLERANCE = "survives the loss of either drive, but writes stop until that drive is replaced"

_NUMBERS = ("one", "two", "three", "four", "five", "six", "seven", "eight", "nine")

_PROTECTION: tuple[MetricDefinition[ProtectionFacts], ...] = (
    ("trilith_survives_host_loss", "Whether the layout survives the loss of any host.", lambda one: one.survives_host),
    (
        "trilith_survives_drive_loss",
        "Whether the layout survives the loss of any drive.",
        lambda one: one.survives_drive,
    ),
    (
        "trilith_single_copy_buckets",
        "Buckets with a single copy, which survive no disk loss.",
        lambda one: one.single_copy_buckets,
    ),
)
_CROWDING: tuple[MetricDefinition[StatusFacts], ...] = (
    ("trilith_crowded_chunks", "Chunks with several replicas on one host or drive.", lambda facts: facts.crowded),
    (
        "trilith_wrong_zone_disks",
        "Disks whose zone allows several replicas on one host or drive.",
        lambda facts: len(facts.wrong_zones),
    ),
)


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Report which host, drive and zone failures the cluster's layout survives, and the misplaced chunks and wrong zone
    settings that weaken this protection."""
    facts, copies, layout = (
        survey.facts,
        survey.config.copies,
        HardwareLayout.from_registered_disks(space, survey.nodes),
    )
    members = [
        DiskLocation(
            one.name,
            b"",
            "",
            routable_host_of(survey.meta.channel(one.slot).dial),
            survey.memory.drives.get(one.slot, ""),
        )
        for one in facts.members
        if not one.joining and any(one.slot == member.slot for member in survey.meta.config.member)
    ]
    coded, rewrites = await read_erasure_schemes_in_use(survey), await survey.read_once_per_poll(read_rewrites)
    buckets = await survey.read_once_per_poll(read_redundancy_schemes_in_use)
    single = sorted(one for by, names in buckets.items() if by.disks == 1 for one in names)
    survey.memory.chosen_buckets &= {name for by, names in buckets.items() if by.disks < COPIES for name in names}
    if layout.may_replicas_share_hardware:
        page = await survey.read_once_per_poll(read_first_chunks)
        counted = space.repair.crowded if page.unread and space.repair else 0
        chunks = {one.row_id: one for one in (*page.chunks, *await survey.read_once_per_poll(read_damaged_chunks))}
        facts.crowded = max(layout.count_chunks_sharing_hardware(chunks.values()), counted)
        if facts.crowded:
            about, files = "at least " * bool(page.unread), "replicas or fragments" if coded else "replicas"
            report.add(
                "degraded",
                f"{about}{phrase_chunks_have(facts.crowded)} several {files} on one host or drive",
                "check",
                passing=True,
                is_effect=True,
            )
    for wrong in layout.wrong_zones(copies):
        facts.wrong_zones.append(wrong.name)
        report.add("degraded", wrong.fault, "disk", "set", wrong.name, "--zone", wrong.zone)
    carried = {
        scheme: names for scheme, names in coded.items() if unsupported_coding_reason(scheme, space.disks) is None
    }
    classes = {name: one.storage_class.scheme for name, one in space.classes.items()}
    sites = _locations_with_current_drives(survey, [*members, *layout.sites])
    members, disks = sites[: len(members)], sites[len(members) :]
    cluster = ClusterLayout(members, disks, copies, carried, classes)
    folders = {
        name: str(enclosing_minio_folder(Path(one.path)))
        for one in server_folders(survey.config.base)
        for name in one.nodes
    }
    without_weight = frozenset(one.disk_id for one in space.disks if not one.weight)
    cluster = replace(cluster, without_weight=without_weight, folders=folders, is_paired=survey.is_member_paired)
    facts.protection = assess_failure_tolerance(cluster, single, is_spread=not facts.crowded)
    if names := join_names([one.bucket for one in rewrites]):
        facts.protection.summary.append(f"objects keep their previous protection until they are rewritten: {names}")
    # The chunks of objects that await conversion to a new scheme count as under-replicated only after the conversion.
    elif space.converting:
        facts.protection.summary.append("objects keep their previous protection until they are converted")
    is_unprotected = await _report_buckets_with_few_copies(survey, space, disks, report)
    if not single and await _report_single_copies_in_conversion(survey, report):
        is_unprotected = survey.has_unconverted_single_copies = True
    if is_unprotected:
        protection, later = facts.protection, ", once all objects have more than one copy"
        protection.survives_host = protection.survives_drive = False
        protection.summary = [line + later * line.startswith("survives") for line in protection.summary]
    elif len({site.host for site in layout.sites}) >= COPIES and should_grow_to_three_copies(survey.config):
        await _recommend_three_copies(survey, report)
    report.add_metrics(_PROTECTION, [facts.protection])
    report.add_metrics(_CROWDING, [facts])


def _locations_with_current_drives(survey: StatusInputs, sites: Sequence[DiskLocation]) -> list[DiskLocation]:
    """Return the node locations, with each node that is down assigned to the current drive of its server folder.

    A node that is down normally counts on the drive that it last reported. A server's folder may have received a new
    drive since then, so the drive of a running node in the same folder is used. Otherwise the old drive would count
    too.
    """
    up = {one.name for nodes in (survey.facts.members, survey.facts.chunkds) for one in nodes if one.up}
    current = {
        name: site.drive
        for folder in server_folders(survey.config.base)
        for site in sites
        if site.drive and site.name in up.intersection(folder.nodes)
        for name in {*folder.nodes} - up
    }
    return [replace(site, drive=current.get(site.name, site.drive)) for site in sites]


async def _report_buckets_with_few_copies(
    survey: StatusInputs, space: SpaceInfo, disks: Sequence[DiskLocation], report: SectionReport
) -> bool:
    """Report the buckets of a server that have fewer copies than its drives allow, although nobody chose that number.
    Return whether such a bucket has a single copy."""
    config, writable = survey.config, {disk.disk_id for disk in writable_disks(space.disks, 0)}
    drives = {(site.host, site.drive) for site in disks if site.drive and site.disk_id in writable}
    hosts, allowed = len({host for host, _ in drives}), min(COPIES, len(drives))
    if not config.is_server or allowed < 2 or (server := read_layout(config)).is_changing:
        return False
    buckets = await survey.read_once_per_poll(read_redundancy_schemes_in_use)
    is_default_chosen = not config.coded and not server.has_automatic_redundancy(config)
    # With several hosts, `_recommend_three_copies` covers the buckets with two copies.
    for copies in range(1, allowed if hosts == 1 else 2):
        # The planner chooses two copies for unequal drives, and reports a better layout when there is one.
        if copies == config.copies and (is_default_chosen or (copies == 2 and not config.coded)):
            continue
        if names := await _find_buckets_without_chosen_scheme(survey, buckets.get(Replicated(copies), ())):
            has = f"{plural(copies, 'copy', 'copies')}, although there are drives for {allowed}"
            text = f"some buckets have only {has}: {join_names(names)}. Choose a number for each of them"
            # Two hosts keep one copy by default, because with two copies the loss of either host stops all writes.
            severity: Severity = "degraded" if copies == 1 and hosts != 2 else "advice"
            report.add(severity, text, "bucket", "set", names[0], "--copies", str(allowed))
            return copies == 1
    return False


async def _find_buckets_without_chosen_scheme(survey: StatusInputs, names: Iterable[str]) -> list[str]:
    """Return up to `ADVISED_BUCKETS_MAX` of these buckets whose owners have not chosen a scheme. A choice is permanent,
    so a bucket that has one is queried only once."""
    found: list[str] = []
    for name in (name for name in names if name not in survey.memory.chosen_buckets):
        if await has_owner_chosen_scheme(survey.calls, name):
            survey.memory.chosen_buckets.add(name)
        else:
            found.append(name)
        if len(found) == ADVISED_BUCKETS_MAX:
            break
    return found


async def _report_single_copies_in_conversion(survey: StatusInputs, report: SectionReport) -> bool:
    """Report that objects still have a single copy although no bucket has, and return whether that is the case."""
    if not await is_converting(survey):
        return False
    first = await survey.read_once_per_poll(read_first_chunks)
    if all(scheme.disks > 1 for scheme in first.unread.union(chunk.scheme for chunk in first.chunks)):
        return False
    report.add("degraded", "objects may have only one copy until they are converted", progress=True)
    return True


async def _recommend_three_copies(survey: StatusInputs, report: SectionReport) -> None:
    """Recommend raising the number of copies to three, as an interrupted `host add` would have done in its last step.

    The advice covers existing buckets first and the default setting last, because it disappears once the default is
    changed.
    """
    names = (await survey.read_once_per_poll(read_redundancy_schemes_in_use)).get(Replicated(survey.config.copies), ())
    buckets = [name for name in names[:ADVISED_BUCKETS_MAX] if not await has_owner_chosen_scheme(survey.calls, name)]
    command = ("bucket", "set", buckets[0], "--copies=3") if buckets else ("settings", "set", "copies=3")
    which = f"these buckets: {join_names(buckets)}" if buckets else "new buckets"
    report.add("advice", f"there are enough hosts for three copies, but fewer are configured for {which}", *command)


@dataclass(frozen=True, slots=True)
class ClusterLayout:
    """The layout of a cluster: the host, drive and zone of each member and disk, and the redundancy schemes that they
    must support.

    `copies` is the default number of replicas. `codings` maps each erasure coding scheme for which there are enough
    disks to the names of its buckets.
    """

    members: Sequence[DiskLocation]
    disks: Sequence[DiskLocation]
    copies: int
    codings: Mapping[ErasureCoded, Sequence[str]] = field(default_factory=dict)
    classes: Mapping[str, Scheme] = field(default_factory=dict)
    without_weight: frozenset[bytes] = frozenset()
    """The disks that get no new chunks, such as the disk on a server's metadata SSD."""
    folders: Mapping[str, str] = field(default_factory=dict)
    """By node name, the folder of a server that contains the node."""
    is_paired: bool = False
    """Whether the only member's mirror replaces it after the loss of its drive."""

    @property
    def replicated_schemes(self) -> list[Scheme]:
        """The replication schemes in use: the default scheme, and the scheme for small objects of each storage
        class."""
        return [Replicated(self.copies), *(scheme_for_part(scheme, 0) for scheme in self.classes.values())]

    def failure_domains(self, key: Callable[[DiskLocation], str]) -> dict[str, list[DiskLocation]]:
        """Group the members and disks into failure domains by `key`: their host, drive or zone."""
        return group_by([*self.members, *self.disks], key)

    def drive_domains(self) -> dict[str, list[DiskLocation]]:
        """Return the members and disks that the loss of each drive may take, starting with those that surely are on it.
        The nodes that have never reported a drive have the empty key."""
        by_name, domains = self.failure_domains(lambda site: site.drive), {}
        for group in failure_groups(by_name):
            names = sorted((name for name in by_name if name in group), key=is_drive_unknown)
            domains[",".join(names)] = [site for name in names for site in by_name[name]]
        return domains

    def why_loss_is_not_survived(self, lost: Sequence[DiskLocation]) -> str:
        """Return the reason why the cluster does not survive the loss of these members and disks, or the empty
        string."""
        members = [site for site in lost if not site.disk_id]
        is_replaced = self.is_paired and any(one not in lost for one in self.disks)
        if 2 * len(members) >= len(self.members) and not is_replaced:
            return f"the metadata has no quorum without {join_names([site.name for site in members])}"
        disks = {site.disk_id: site.name for site in lost if site.disk_id}
        pools = {site.disk_id: site.pool for site in self.disks if site.pool}
        zones = Zones({site.disk_id: site.zone for site in self.disks}, pools)
        scheme, names = Replicated(self.copies), join_names([*disks.values()])
        writable = disks.keys() - self.without_weight
        if any(zones.is_durable(one, zones.pool_disk_ids(one.pool) & writable) for one in self.replicated_schemes):
            return f"a write may be acknowledged by {names} alone"
        if disks and not zones.is_durable(scheme, zones.pool_disk_ids(0) - disks.keys() - self.without_weight):
            return f"writes stop without {names}"
        for name, other in self.classes.items():
            if disks and not zones.is_durable(
                scheme_for_part(other, 0), zones.pool_disk_ids(other.pool) - disks.keys()
            ):
                return f"writes to the class {name} stop without {names}"
        for coded in (*self.codings, *(other for other in self.classes.values() if isinstance(other, ErasureCoded))):
            if zones.storable_fragments_max(coded, zones.pool_disk_ids(coded.pool) & disks.keys()) > coded.m:
                return f"objects with erasure coding {coded.k}+{coded.m} may have too many fragments on {names}"
        return ""


def assess_failure_tolerance(
    cluster: ClusterLayout, single_copy_buckets: Sequence[str], *, is_spread: bool = True
) -> ProtectionFacts:
    """Compute which host, drive and zone failures a cluster's layout survives. `is_spread` is false while replicas of a
    chunk share a host or a drive."""
    hosts = cluster.failure_domains(lambda site: site.host)
    drives = cluster.drive_domains()
    host_harms, drive_harms = _unsurvivable_losses(cluster, hosts), _unsurvivable_losses(cluster, drives)
    survives_drive = not drive_harms.keys() - {""}
    # A node has never reported its drive; losing that drive is at worst like losing the node's whole host.
    if "" in drives:
        survives_drive &= not host_harms
    lines, drive_lines = [], []
    if len(hosts) == len(drives) == 1 and _may_be_several_drives(*drives.values()):
        lines += (drive_lines := ["the system does not show whether the nodes share a drive: its loss may lose data"])
    elif len(hosts) == len(drives) == 1 and "" not in drives:
        disks = f"all {len(cluster.disks)} disks are on " if len(cluster.disks) > 1 else ""
        lines += (drive_lines := [f"{disks}one drive: no protection against its loss"])
    elif not is_spread and not host_harms:
        lines.append("the loss of a host cannot be tolerated yet: the steward is still spreading chunks over the hosts")
    else:
        lines += _describe_loss_tolerance("host", hosts, host_harms, lambda host: f"host {host or 'localhost'}")
        if "" not in drives and (host_harms or drive_harms):
            drive_lines = [*_describe_drive_loss(drives, drive_harms, cluster.folders, is_spread=len(hosts) > 1)]
            if cluster.is_paired and len(drives) == 2:
                drive_lines = [PAIR_TOLERANCE]
            lines += drive_lines
        lines += _describe_zone_loss(cluster, len(hosts))
    lines += _describe_coding_tolerance(cluster)
    if single_copy_buckets:
        lines.append(f"buckets with one copy do not survive the loss of a disk: {join_names(single_copy_buckets)}")
    risk = drive_lines[0] if drive_lines and drive_harms else ""
    return ProtectionFacts(
        not host_harms and is_spread, survives_drive and is_spread, len(single_copy_buckets), lines, risk
    )


def _may_be_several_drives(sites: Iterable[DiskLocation]) -> bool:
    """Return whether nodes are in one failure domain only because some of their drives are unknown."""
    names = {site.drive for site in sites}
    return len(names) > 1 and any(map(is_drive_unknown, names))


def _unsurvivable_losses(cluster: ClusterLayout, domains: dict[str, list[DiskLocation]]) -> dict[str, str]:
    return {name: harm for name, sites in domains.items() if (harm := cluster.why_loss_is_not_survived(sites))}


def _describe_loss_tolerance(
    kind: str, domains: dict[str, list[DiskLocation]], harms: dict[str, str], title: Callable[[str], str]
) -> Iterator[str]:
    if len(domains) == 1:
        yield f"one {kind}: no protection against its loss"
    elif not harms:
        count = len(domains)
        yield f"survives the loss of any one of {_NUMBERS[count - 1] if count <= len(_NUMBERS) else count} {kind}s"
    else:
        for name, harm in [*harms.items()][:NAMES_MAX]:
            yield f"no protection against the loss of {title(name)}: {harm}"


def _describe_drive_loss(
    drives: dict[str, list[DiskLocation]], harms: dict[str, str], folders: Mapping[str, str], *, is_spread: bool
) -> Iterator[str]:
    def title(drive: str) -> str:
        node = drives[drive][0].name
        doubt = ", which nodes with an unknown drive may share" * _may_be_several_drives(drives[drive])
        return f"the drive of {node if is_spread else folders.get(node, node)}{doubt}"

    if is_spread and len(drives) == 1:
        yield "all hosts store their data on the same drive of one machine, so there is no protection against its loss"
    else:
        yield from _describe_loss_tolerance("drive", drives, harms, title)


def _describe_zone_loss(cluster: ClusterLayout, hosts: int) -> Iterator[str]:
    """Yield the summary lines about zones, but only if zones group several hosts, as racks do.

    A member is in the zone of its host's disks.
    """
    zone_of = {site.host: site.zone for site in cluster.disks}
    is_by_host = all(zone_of[site.host] == site.zone for site in cluster.disks)
    if is_by_host and 1 < len(set(zone_of.values())) < len(zone_of) == hosts:
        zones = cluster.failure_domains(lambda site: zone_of[site.host])
        yield from _describe_loss_tolerance(
            "zone", zones, _unsurvivable_losses(cluster, zones), lambda zone: f"zone {zone}"
        )


def _describe_coding_tolerance(cluster: ClusterLayout) -> Iterator[str]:
    """Yield how many disk failures each erasure coding scheme survives, with a caveat if disks share drives, or if
    the members on these drives survive fewer failures."""
    drives = [site.drive for site in cluster.disks if site.drive]
    verb = "share" if len({*drives}) < len(drives) else "may share"
    shared = f"; but disks {verb} drives" if max(worst_losses(drives), default=0) > 1 else ""
    members = worst_losses(site.drive for site in cluster.members if site.drive in drives)
    for scheme, names in cluster.codings.items():
        disks = "any one disk" if scheme.m == 1 else f"any {scheme.m} disks"
        verdict = f"erasure coding {scheme.k}+{scheme.m} survive the loss of {disks}"
        text = f"buckets with {verdict}: {join_names(names)}" if names else f"objects that still have {verdict}"
        risk = describe_metadata_risk(members, len(cluster.members), scheme.m)
        yield text + (shared or (risk and f"; but {risk}"))
