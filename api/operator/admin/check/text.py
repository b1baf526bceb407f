"""Formats the report of a check as text, for `trilith check` and for the operator API. Does no I/O."""

from collections.abc import Iterator

from api.client.progress import escape_for_terminal
from api.operator.admin.check import consistency
from api.operator.admin.check.comparison import AffectedObject, Report
from api.operator.admin.check.object_keys import KeyDecryptionResults
from api.operator.admin.check.replicas import ChunkFault
from api.operator.admin.check.verification import VerificationTotals
from api.runtime.http.timestamps import iso_time_in_seconds
from api.runtime.http.version_ids import selector_version_id
from cluster.text import human_bytes, plural
from metaraft.protocol.check import ObjectWithMissingKey, WrongCounters
from metaraft.protocol.model import VersionSelector

SHOWN_MAX = 1000
"""The maximum number of objects that the text output lists. The JSON output lists more."""

_CHUNKS_SHOWN_MAX = 3
"""The maximum number of chunks that the text output lists for one object."""


class AdvisoryLine(str):
    """A line of advice or of information about the check. It goes to standard error, and is not part of the result."""


def describe_report(report: Report, folder: str) -> Iterator[str]:
    """Yield the lines of a check report. `folder` is the cluster folder, for use in suggested commands."""
    yield from describe_affected_objects(report, report.objects)
    if report.objects_affected > SHOWN_MAX:
        yield f"... and {report.objects_affected - SHOWN_MAX} more; --json lists up to 100,000"
    for orphans in report.orphans:
        yield (
            f"{orphans.node}: {plural(orphans.replicas, 'orphan')} with {human_bytes(orphans.bytes)} that should "
            f"have been deleted: {_join_truncated_list(orphans.chunk_ids, orphans.replicas)}"
        )
    yield from (*_describe_wrong_counters(report.counters), *report.mirrors)
    yield from _describe_failed_disks(report)
    if report.continued_ms:
        yield AdvisoryLine(
            f"some results are from the interrupted check that started at {iso_time_in_seconds(report.continued_ms)}"
        )
    for wrong in report.wrong_zones:
        yield wrong.describe(folder)
    if report.crowded:
        yield AdvisoryLine(
            "the steward moves replicas that share a host or drive to other zones, "
            "if disks there are up and have free space"
        )
    for name in report.silent:
        yield AdvisoryLine(f"{name} did not respond: its replicas could not be checked")
    for what in report.unchecked:
        yield AdvisoryLine(f"not compared: {what}")
    if not report.orphans_compared:
        yield AdvisoryLine(
            "the search for orphans was skipped, because the steward has just created or moved replicas, or is paused"
        )
    if report.beyond:
        yield AdvisoryLine(
            f"not examined: {plural(report.beyond, 'more chunk')} with too few replicas; --repair repairs them too"
        )
    if report.added or report.made:
        made, added = plural(report.made, "replica was", "replicas were"), plural(report.added, "was", "were")
        yield AdvisoryLine(f"{made} created, {added} added to the metadata")
    for name, reason in report.unwritable.items():
        yield AdvisoryLine(f"the repair cannot store replicas on {name}: {escape_for_terminal(reason)}")
    for unread in report.read.unread if report.read else ():
        yield AdvisoryLine(
            f"{unread.node} did not verify {plural(unread.replicas, 'replica')}: {escape_for_terminal(unread.reason)}"
        )
    yield from _describe_decryption_failures(report.read)
    yield _describe_verification(report.read)
    yield _summary_line(report)


def _describe_failed_disks(report: Report) -> Iterator[str]:
    for name, reason in report.failed.items():
        yield f"the disk of {name} has failed: {escape_for_terminal(reason)}"
    if report.endangered:
        yield AdvisoryLine(
            "do not replace a failed disk that has the only copy of an object; "
            "first download the objects that it can still serve"
        )


def _describe_decryption_failures(read: VerificationTotals | None) -> Iterator[str]:
    keys = KeyDecryptionResults() if read is None else read.keys
    for one in keys.objects[:SHOWN_MAX]:
        yield f"{object_display_name(one.object)}: cannot be decrypted: {escape_for_terminal(one.reason)}"
    if keys.lacks_cluster_key:
        yield AdvisoryLine("object keys were not checked, because this host has no cluster.key to decrypt them")
    for name, reason in keys.unchecked.items():
        yield AdvisoryLine(
            f"could not check that the objects encrypted with the key {name} can be decrypted: "
            f"{escape_for_terminal(reason)}"
        )


def _describe_verification(read: VerificationTotals | None) -> str:
    if read is None:
        return "the stored bytes were not verified; use --read to verify them"
    scope = f" of {escape_for_terminal(read.scope)}" if read.scope else ""
    files = f"{read.replicas} replicas and fragments" if read.stripes else plural(read.replicas, "replica")
    stripes = (
        f"; decoded {plural(read.stripes, 'stripe')}: {read.disagreeing or 'none'} inconsistent" if read.stripes else ""
    )
    keys = f"; decrypted {plural(read.keys.decrypted, 'object key')}" if read.keys.decrypted else ""
    return f"read {files}{scope} ({human_bytes(read.bytes)}): {read.corrupt or 'none'} corrupt{stripes}{keys}"


def _summary_line(report: Report) -> str:
    chunks = plural(report.chunks, "chunk")
    if report.has_no_differences:
        left = " are left" if report.damaged else ""
        return f"{chunks}: no differences{left}{'' if report.is_complete else ' in what could be compared'}"
    surplus = sum(one.is_under_replicated and one.good >= one.required and not one.doubled for one in report.faults)
    counts = {
        "lost": report.lost,
        "readable only from failed disks": report.endangered,
        "with too few replicas": report.faulty - report.lost - surplus + report.beyond,
        "with a surplus replica that is missing or corrupt": surplus,
        "with several replicas on one host or drive": report.crowded,
        "with inconsistent fragments": len(report.disagreeing),
        "with wrong reference counts": report.counters.wrong_chunks,
    }
    undecryptable = report.read.keys.failed if report.read else 0
    others = (
        (sum(orphans.replicas for orphans in report.orphans), "orphan", "orphans"),
        (len(report.counters.usage), "wrong usage counter", "wrong usage counters"),
        (len(report.counters.access), "inconsistent user or policy record", "inconsistent user or policy records"),
        (len(report.counters.named_keys.wrong), "wrong key usage counter", "wrong key usage counters"),
        (
            report.counters.named_keys.keyless_count,
            "object whose encryption key was removed",
            "objects whose encryption keys were removed",
        ),
        (undecryptable, "object that cannot be decrypted", "objects that cannot be decrypted"),
        (len(report.counters.quotas), "wrong quota counter", "wrong quota counters"),
        (len(report.counters.feeds), "fault in a change feed", "faults in change feeds"),
        (len(report.counters.replication), "fault in a replication backlog", "faults in replication backlogs"),
        (len(report.counters.lifecycle), "inconsistent lifecycle record", "inconsistent lifecycle records"),
        (len(report.counters.rewrites), "inconsistent rewrite record", "inconsistent rewrite records"),
        (len(report.counters.backups), "inconsistent backup record", "inconsistent backup records"),
        (len(report.counters.savings), "wrong counter of space savings", "wrong counters of space savings"),
        (
            len(report.counters.slices),
            "overlap in the work assigned to stewards",
            "overlaps in the work assigned to stewards",
        ),
        (len(report.counters.inventory), "inconsistent inventory record", "inconsistent inventory records"),
        (len(report.counters.version_ids), "fault in the index of version ids", "faults in the index of version ids"),
        (len(report.counters.classes), "wrong storage class counter", "wrong storage class counters"),
        (len(report.counters.past), "fault in bucket snapshots", "faults in bucket snapshots"),
        (len(report.failed), "failed disk", "failed disks"),
        (len(report.mirrors), "faulty mirror", "faulty mirrors"),
    )
    found = [f"{count} {what}" for what, count in counts.items() if count]
    found += [plural(count, one, many) for count, one, many in others if count]
    repaired = report.objects_repaired
    affected = plural(
        max(report.objects_affected - repaired, undecryptable), "object or upload is", "objects and uploads are"
    )
    more = f", and {plural(repaired, 'other is', 'others are')} repaired" if repaired else ""
    return f"{chunks}: {', '.join(found)}; {affected} affected{more}"


def describe_affected_objects(report: Report, objects: list[AffectedObject]) -> Iterator[str]:
    """Yield a line for each of the first `SHOWN_MAX` objects. The line says what is wrong with the object's chunks."""
    # For a chunk that is still faulty, the description of its fault below replaces this "was corrupt" text.
    repaired = "" if report.silent or report.beyond else ", and is repaired"
    wrong = {one.chunk_id: f"was corrupt on {', '.join(one.corrupt)}{repaired}" for one in report.damaged}
    wrong |= dict.fromkeys(report.disagreeing, "has inconsistent fragments")
    wrong |= {fault.chunk_id: _describe_chunk_fault(fault) for fault in report.faults}
    for chunk_id in report.endangered_ids:
        endangered = "can be read only from a failed disk"
        wrong[chunk_id] = f"{wrong[chunk_id]}, and {endangered}" if chunk_id in wrong else endangered
    for one in report.counters.chunks:
        wrong.setdefault(one.chunk_id, _describe_reference_count(one.found, one.stored))
    for affected in objects[:SHOWN_MAX]:
        shown_ids = affected.chunk_ids[:_CHUNKS_SHOWN_MAX]
        chunks = [f"chunk {chunk_id} {wrong.get(chunk_id, '')}".rstrip() for chunk_id in shown_ids]
        if affected.chunks > len(chunks):
            chunks.append(plural(affected.chunks - len(chunks), "more chunk"))
        yield f"{object_display_name(affected)}: {'; '.join(chunks)}"


def object_display_name(one: AffectedObject | consistency.ObjectLackingReplicas | ObjectWithMissingKey) -> str:
    """Return the bucket, the key and the version or upload id of an object, as shown in a report."""
    version = (
        selector_version_id(VersionSelector(one.revision, one.stored_id))
        if isinstance(one, ObjectWithMissingKey)
        else one.version_id
    )
    what = f"upload {one.upload_id}" if one.upload_id else f"{'preserved ' * one.ended}version {version}"
    return f"{escape_for_terminal(one.bucket)}/{escape_for_terminal(one.key)} {what}"


def _describe_chunk_fault(fault: ChunkFault) -> str:
    locations = [
        f"{what} {', '.join(names)}"
        for what, names in (
            ("missing on", fault.missing),
            ("corrupt on", fault.corrupt),
            ("not registered in the metadata on", fault.unregistered),
            (f"the same {fault.shared} stores the replicas on", fault.crowded),
        )
        if names
    ]
    number = f"has {fault.good} of {fault.required} {'fragments' if fault.coded else 'replicas'}"
    if fault.lost:
        number = f"lost ({number}, and needs {fault.needed})" if fault.coded else "lost"
    elif fault.doubled:
        number += f", {fault.doubled} on the same disk as another fragment"
    if fault.readable:
        number += ", but can be read"
    return f"{number}{': ' if locations else ''}{', '.join(locations)}"


def _describe_reference_count(found: int, stored: int | None) -> str:
    return (
        f"has {plural(found, 'reference')}, but "
        f"{'no metadata record' if stored is None else f'a stored reference count of {stored}'}"
    )


def _describe_wrong_counters(counters: WrongCounters) -> Iterator[str]:
    """Yield a line for each counter in the metadata that has a wrong value, unless it is already reported with an
    affected object."""
    unused = [one for one in counters.chunks if not one.found]
    for one in unused[:SHOWN_MAX]:
        yield f"chunk {one.chunk_id} {_describe_reference_count(one.found, one.stored)}"
    for usage in counters.usage:
        name = (
            f"bucket {escape_for_terminal(usage.bucket)}"
            if usage.bucket
            else f"owner {escape_for_terminal(usage.owner)}"
        )
        yield (
            f"{name}: the usage counter shows {plural(usage.stored.objects, 'object')} with {usage.stored.bytes} "
            f"bytes; there {'is' if usage.found.objects == 1 else 'are'} {usage.found.objects} with "
            f"{usage.found.bytes}"
        )
    yield from counters.access[:SHOWN_MAX]
    yield from counters.named_keys.wrong[:SHOWN_MAX]
    for keyless in counters.named_keys.keyless[:SHOWN_MAX]:
        yield f"{object_display_name(keyless)}: unreadable, because its key {keyless.named_key} was removed"
    of_features = counters.quotas, counters.feeds, counters.replication, counters.lifecycle, counters.rewrites
    for lines in (*of_features, counters.backups, counters.savings, counters.slices, counters.inventory):
        yield from lines[:SHOWN_MAX]
    yield from counters.version_ids
    yield from counters.classes
    yield from counters.past[:SHOWN_MAX]


def _join_truncated_list(names: list[str], count: int) -> str:
    first = names[:_CHUNKS_SHOWN_MAX]
    return ", ".join(first) + (f" and {count - len(first)} more" if count > len(first) else "")
