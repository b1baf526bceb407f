"""The status section for pack files: their deleted bytes, and compactions that fail."""

from api.operator.status.report import SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from chunkd.protocol.messages import PackUsage

_PACKS: tuple[MetricDefinition[PackUsage], ...] = (
    ("trilith_disk_packs", "Pack files, which hold the small chunks.", lambda one: one.packs),
    ("trilith_disk_packed_chunks", "Replicas in packs.", lambda one: one.chunks),
    ("trilith_disk_pack_bytes", "Size of all packs.", lambda one: one.bytes),
    ("trilith_disk_pack_trash_bytes", "Deleted bytes in packs that can be restored.", lambda one: one.trash_bytes),
    ("trilith_disk_pack_expired_bytes", "Deleted bytes that wait for compaction.", lambda one: one.expired_bytes),
    ("trilith_disk_compactions_total", "Packs that compaction has emptied.", lambda one: one.compactions),
)


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report the disks on which the compaction of packs (files that hold many small chunks) fails, and the pack
    metrics."""
    disks = survey.facts.chunkds
    # Without --force, `trilith process restart NAME` refuses because writes would fail briefly.
    force = ["--force"] * (len(disks) < 3)
    for disk in disks:
        # A failed or read-only disk has its own entry in the status report.
        if disk.packs and disk.packs.error and disk.state in ("ok", "full"):
            text = f"{disk.name} cannot free the space of deleted chunks: {disk.packs.error}"
            # A restart does not help a full disk. The status entry about the full disk already says what to do.
            remedy = () if disk.state == "full" else ("process", "restart", disk.name, *force)
            report.add("degraded", text, *remedy, host=disk.host, node=disk.name)
    report.tables.append((("disk",), _PACKS, [((disk.name,), disk.packs) for disk in disks if disk.packs]))
