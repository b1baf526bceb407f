"""The packs of the disks in the status: their deleted bytes, and compactions that fail."""

from api.operator.status.report import Report, Survey
from api.runtime.http.counters import Row
from chunkd.protocol.messages import PackUsage

_PACKS: tuple[Row[PackUsage], ...] = (
    ("trilith_disk_packs", "Files that hold the small chunks.", lambda one: one.packs),
    ("trilith_disk_packed_chunks", "Replicas in packs.", lambda one: one.chunks),
    ("trilith_disk_pack_bytes", "Size of all packs.", lambda one: one.bytes),
    ("trilith_disk_pack_trash_bytes", "Deleted bytes in packs that can be restored.", lambda one: one.trash_bytes),
    ("trilith_disk_pack_expired_bytes", "Deleted bytes that wait for compaction.", lambda one: one.expired_bytes),
    ("trilith_disk_compactions_total", "Packs that compaction has emptied.", lambda one: one.compactions),
)


def read(survey: Survey, report: Report) -> None:
    """Report the packs."""
    disks = survey.facts.chunkds
    force = ["--force"] * (len(disks) < 3)  # the command otherwise refuses, because writes fail for a moment
    for disk in disks:
        # A failed or read-only disk has a finding of its own.
        if disk.packs and disk.packs.error and disk.state in ("ok", "full"):
            text = f"{disk.name} cannot free the space of deleted chunks: {disk.packs.error}"
            # A restart makes no room. The finding of the full disk has the remedy.
            remedy = () if disk.state == "full" else ("process", "restart", disk.name, *force)
            report.add("degraded", text, *remedy, host=disk.host, node=disk.name)
    report.tables.append((("disk",), _PACKS, [((disk.name,), disk.packs) for disk in disks if disk.packs]))
