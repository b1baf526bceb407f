"""The status section for storage classes: their content, their free space, and whether they have enough disks."""

from itertools import accumulate

from api.core.data.coding.bucket_schemes import parse_storage_scheme, tolerated_disk_losses
from api.core.data.layout import capacity, natural_sort_key, usable_bytes, usable_erasure_coded_bytes
from api.core.data.write_targets import too_few_disks_error
from api.operator.schema import ClassFacts, StatusFacts
from api.operator.status.codings import read_redundancy_schemes_in_use
from api.operator.status.report import SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from cluster.drive_losses import worst_losses
from cluster.planner.text import describe_metadata_risk
from cluster.text import plural
from metaraft.protocol.classes import STANDARD, describe_disk_shortage, pool_disks, writable_disks
from metaraft.protocol.model import DefinedClass, ErasureCoded, Replicated, SpaceInfo, StorageClass, scheme_for_part
from metaraft.protocol.queries.buckets import GetUsage
from metaraft.protocol.rewrites import estimated_disk_bytes
from metaraft.protocol.zones import ZONES_MIN, Zones

_CLASSES: tuple[MetricDefinition[ClassFacts], ...] = (
    ("trilith_class_objects", "Object versions in the storage class.", lambda one: one.objects),
    ("trilith_class_content_bytes", "Size of the object versions in the storage class.", lambda one: one.content_bytes),
    ("trilith_class_used_bytes", "Used space on the disks of the storage class.", lambda one: one.used_bytes),
    ("trilith_class_usable_bytes", "Free space for new objects in the storage class.", lambda one: one.usable_bytes),
    (
        "trilith_class_survives_disks",
        "Number of disk failures that the storage class survives.",
        lambda one: one.survives_disks,
    ),
    (
        "trilith_class_carried",
        "Whether the storage class has enough disks and zones.",
        lambda one: one.shortage is None,
    ),
)


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Report STANDARD and the other storage classes, and a problem for each class that lacks disks or rejects
    writes."""
    facts, statuses, others = survey.facts, survey.statuses, space.classes.values()
    total = (await survey.calls.read(GetUsage())).usage
    standard = DefinedClass(
        StorageClass(STANDARD, Replicated(survey.config.copies)),
        max(0, total.bytes - sum(one.bytes for one in others)),
        max(0, total.objects - sum(one.objects for one in others)),
    )
    facts.classes = [_build_class_status(one, space, survey) for one in (standard, *others)]
    # The buckets in STANDARD have schemes of their own, so the weakest of them decides what may be lost.
    schemes, first = await survey.read_once_per_poll(read_redundancy_schemes_in_use), facts.classes[0]
    default = [parse_storage_scheme(survey.config.coded)] if "+" in survey.config.coded else []
    first.survives_disks = min([first.survives_disks, *map(tolerated_disk_losses, (*schemes, *default))])
    first.survives_zone &= first.survives_disks > 0
    for one in facts.classes:
        drives = [status.volume.drive for status in statuses if status.name in one.disks]
        one.survives_drives = sum(disks <= one.survives_disks for disks in accumulate(worst_losses(drives)))
        members = worst_losses(
            drive for member in survey.members if (drive := survey.memory.drives.get(member.slot)) and drive in drives
        )
        risk = describe_metadata_risk(members, len(survey.members), one.survives_disks)
        one.may_need_recovery = bool(risk) and not survey.is_member_paired
    facts.usable_bytes = first.usable_bytes
    for name, defined in space.classes.items():
        scheme, remedy = defined.storage_class.scheme, ("class", "set", name, "--disks", "NAMES")
        if reason := describe_disk_shortage(scheme, space.disks):
            report.add("degraded", f"too few disks for the class {name}: {reason}", *remedy)
        taking = {one.disk_id for one in writable_disks(space.disks, scheme.pool)}
        up = {one.disk_id: one.state for one in statuses if one.disk_id in taking}
        if error := too_few_disks_error(Zones.from_disks(space.disks), scheme_for_part(scheme, 0), up):
            report.add("degraded", f"the class {name} does not accept writes: {error.message}")
    report.add_metrics(_CLASSES, facts.classes, **{"class": "name"})


def apply_default_coding(facts: StatusFacts) -> None:
    """If new buckets use erasure coding, report STANDARD with that scheme and the space that is usable with it."""
    for coding in facts.codings if facts.classes else ():
        if f"{coding.k}+{coding.m}" == facts.coded:
            facts.classes[0].scheme, facts.classes[0].usable_bytes = facts.coded, coding.usable_bytes


def limit_tolerance_to_proven_losses(facts: StatusFacts) -> None:
    """Lower the number of disks that each storage class may lose, while chunks lack replicas or fragments."""
    for one in facts.classes if facts.under_replicated else ():
        one.survives_disks = min(one.survives_disks, int(facts.at_risk is False))
        one.survives_drives = min(one.survives_drives, one.survives_disks)
        one.survives_zone &= one.survives_disks > 0


def _build_class_status(defined: DefinedClass, space: SpaceInfo, survey: StatusInputs) -> ClassFacts:
    scheme, statuses, limits = defined.storage_class.scheme, survey.writable_statuses, survey.limits_for_usable_space
    disks = {disk.disk_id: disk for disk in pool_disks(space.disks, scheme.pool)}
    shares = any(disk.pool != scheme.pool for disk in disks.values())
    own = [status for status in survey.statuses if status.disk_id in disks]
    disk_capacity, drives = capacity(own), [status.volume.drive for status in own if status.volume.drive]
    if isinstance(scheme, ErasureCoded):
        text, usable = f"{scheme.k}+{scheme.m}", usable_erasure_coded_bytes(space.disks, statuses, scheme, limits)
        survives = min(scheme.m, len(disks) - scheme.k)
    else:
        text = plural(scheme.n, "copy", "copies")
        usable = usable_bytes(space.disks, statuses, scheme.n, limits, scheme.pool)
        survives = min(scheme.n, len(disks)) - 1
    lacks = describe_disk_shortage(scheme, space.disks)
    return ClassFacts(
        name=defined.storage_class.name,
        scheme=text,
        archive=defined.storage_class.archive,
        disks=sorted((disk.node for disk in disks.values()), key=natural_sort_key),
        shares_disks=shares,
        objects=defined.objects,
        content_bytes=defined.bytes,
        used_bytes=estimated_disk_bytes(scheme, defined.bytes)
        if shares
        else disk_capacity.bytes_total - disk_capacity.bytes_free,
        usable_bytes=usable,
        survives_disks=max(0, survives),
        survives_zone=lacks is None and survives > 0 and Zones.from_disks(space.disks).count >= ZONES_MIN,
        shares_drives=max(worst_losses(drives), default=0) > 1,
        shortage=lacks,
        copies=scheme_for_part(scheme, 0).disks,
        coded=(scheme.k, scheme.m) if isinstance(scheme, ErasureCoded) else None,
    )
