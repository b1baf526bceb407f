"""`trilith check`: compares references, replicas and disks of a running cluster."""

import sys
from collections.abc import Iterator

import click
import trio

from api.admin.action import Admin
from api.admin.check import consistency
from api.admin.check.comparison import Affected, Comparison, Report
from api.admin.check.lost import Deletion, apply_deletion, plan_deletion
from api.admin.check.mirrors import check_mirrors
from api.admin.check.object_keys import KeysRead, read_object_keys
from api.admin.check.reading import Read, Reading
from api.admin.check.replicas import Fault
from api.admin.local.counters import compare_counters
from api.admin.schema import CHECK_EXITS, CheckOutcome, CheckRequest
from api.admin.session import administer, operate
from api.cli.check.remote import check_remotely, wait_for_latest
from api.cli.options import TEXT, config_of, directory_argument, endpoint_option, json_option, yes_option
from api.cli.output import confirm, meter, print_json, say
from api.client.names import Name, parse
from api.client.ports import find_operator, find_remote_operator
from api.client.progress import shown
from api.data.nodes import Nodes
from api.http.version_ids import which_id
from api.kms.service import KeyService
from api.steward.cluster_keys import FileSealer
from cluster.config import Config
from cluster.errors import Refused
from cluster.exit_codes import CommandExit
from cluster.outside_proxy import set_proxy
from cluster.tasks import open_tasks
from cluster.text import human_bytes, plural
from metaraft.protocol.check import Keyless, WrongCounters
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import Which

_PROGRESS_S = 60.0
"""Interval of the lines of progress, for a log file."""

SHOWN_MAX = 1000
"""The most objects that the text output lists. The JSON output lists more."""

_CHUNKS_SHOWN_MAX = 3
"""The most chunks that the text output lists for one object."""


@click.command()
@directory_argument()
@click.option(
    "--read",
    is_flag=False,
    flag_value="",
    type=TEXT,
    metavar="[BUCKET[/PREFIX]]",
    help="First verify the stored bytes, and decrypt the keys: of all objects, or of those named.",
)
@click.option("--repair", is_flag=True, help="First make missing replicas, and add unknown ones to the metadata.")
@click.option(
    "--delete-lost", is_flag=True, help="Delete the versions and uploads that have lost chunks, unless locked."
)
@click.option("--latest", is_flag=True, help="Print the result of the last check from the console or a laptop.")
@yes_option
@endpoint_option()
@json_option
def check(
    directory: str | None,
    read: str | None,
    repair: bool,
    delete_lost: bool,
    latest: bool,
    yes: bool,
    endpoint: str | None,
    as_json: bool,
) -> None:
    """Compare objects, replicas and disks of the running cluster of DIRECTORY (default ./data), and print what differs.

    \b
    Exit codes: 0 no differences; 3 no such bucket;
    5 a daemon did not respond, or something else could not be compared;
    8 differences, or corrupt replicas without --repair.
    """
    if latest:
        if read is not None or repair or delete_lost or as_json:
            raise click.UsageError("--latest prints a check with the options that it was started with")
        sys.exit(_print_outcome(*wait_for_latest(find_operator(directory, endpoint))))
    _require_valid_options(read, endpoint, delete_lost=delete_lost)
    scope = parse(read) if read else None
    if not delete_lost and (remote := find_remote_operator(directory, endpoint)):
        request = CheckRequest(read, repair, "json" if as_json else "text")
        sys.exit(_print_outcome(request, check_remotely(remote, request)))
    config = config_of(directory)
    comparison = _compare(config, None if read is None else _read(config, scope), repair=repair)
    report = comparison.report
    if delete_lost and report.objects_lost:
        plan = plan_deletion(comparison)
        if not yes:
            for line in _objects(report, plan.objects):
                say(line)
            _name_backups(config, report)
            say(f"Versions and uploads with lost chunks, to be deleted for good: {len(plan.objects)}")
            confirm("nothing was deleted")
        deleted = _delete(config, plan, as_json=as_json)
        report = _compare(config, None, repair=False).report
        report.deleted, report.made, report.added = deleted, comparison.report.made, comparison.report.added
        report.read, report.damaged = comparison.report.read, comparison.report.damaged
    report.mirrors, unread = operate(config, lambda meta, _nodes: check_mirrors(meta, read=read == ""))
    report.unchecked += unread
    if as_json:
        print_json(report)
    else:
        _print(report, config.home)
    if report.objects_lost:
        _name_backups(config, report)
    if not report.complete:
        sys.exit(CommandExit.UNAVAILABLE)
    if not report.equal or (report.damaged and not repair and not report.deleted):
        sys.exit(CommandExit.INCOMPLETE)


def _require_valid_options(read: str | None, endpoint: str | None, *, delete_lost: bool) -> None:
    if read and read.startswith(("/", ".")):
        raise click.UsageError(f"{read!r} names no bucket; a DIRECTORY goes before --read")
    if read and delete_lost:
        raise click.UsageError("--delete-lost deletes in all buckets, so --read cannot name one")
    if delete_lost and endpoint is not None:
        raise click.UsageError("--delete-lost needs a shell on any host of the cluster, and excludes --endpoint")


def _name_backups(config: Config, report: Report) -> None:
    from api.admin.local.lost_advice import backups_with_lost  # slow to import, and only for Linux

    for line in backups_with_lost(config, report):
        say(shown(line))


def _print_outcome(request: CheckRequest, done: CheckOutcome) -> int:
    """Print the output of a check that a host has run, and return its exit code."""
    for note in done.notes:
        say(shown(note))
    if request.format == "json":
        click.echo(done.report.encode(), nl=False)
    else:
        click.echo("\n".join(map(shown, done.report.splitlines())))
    return CHECK_EXITS[done.state]


def _read(config: Config, scope: Name | None) -> Reading:
    async def act(meta: MetaClient, nodes: Nodes) -> Reading:
        set_proxy(config.outbound)
        admin = Admin(config, meta, nodes, progress)
        reading, keys = Reading(admin, scope), KeyService(meta, FileSealer(config.path(config.identity.cluster_key)))
        async with open_tasks() as nursery:
            if not progress.is_shown:
                nursery.start_soon(_say_progress, reading)
            await reading.run()
            await nursery.start(keys.run)
            reading.read.keys = await read_object_keys(admin, keys, scope)
            nursery.cancel_scope.cancel()
        return reading

    try:
        with meter() as progress:
            return operate(config, act)
    except Refused as error:
        if error.code != "NoSuchBucket":
            raise
        raise Refused(
            error.code, f"{error.message}; a DIRECTORY goes before --read", detail={"status": "404"}
        ) from error


async def _say_progress(reading: Reading) -> None:
    read = reading.read
    while True:
        await trio.sleep(_PROGRESS_S)
        if reading.total:
            say(f"verified {human_bytes(read.bytes)} of {human_bytes(reading.total)}: {read.corrupt} corrupt")


def _compare(config: Config, reading: Reading | None, *, repair: bool) -> Comparison:
    counters = compare_counters(config)
    return administer(config, lambda admin: Comparison(admin, counters, reading).run(repair=repair))


def _delete(config: Config, plan: Deletion, *, as_json: bool) -> list[Affected]:
    deleted: list[Affected] = []

    def on_deleted(one: Affected) -> None:
        deleted.append(one)
        (say if as_json else click.echo)(f"deleted {name_of(one)}")

    def on_locked(one: Affected, reason: str) -> None:
        say(f"kept {name_of(one)}: {reason}")

    administer(config, lambda admin: apply_deletion(admin, plan, on_deleted, on_locked), quiet=True)
    return deleted


# ---- text


def _print(report: Report, folder: str) -> None:
    for line in _objects(report, report.objects):
        click.echo(line)
    if report.objects_affected > SHOWN_MAX:
        click.echo(f"... and {report.objects_affected - SHOWN_MAX} more; --json names up to 100,000")
    for orphans in report.orphans:
        click.echo(
            f"{orphans.node}: {plural(orphans.replicas, 'orphan')} with {human_bytes(orphans.bytes)} that should "
            f"have been deleted: {_some(orphans.chunk_ids, orphans.replicas)}"
        )
    for line in (*_counters(report.counters), *report.mirrors):
        click.echo(line)
    for wrong in report.wrong_zones:
        click.echo(wrong.describe(folder))
    if report.crowded:
        say("the steward moves crowded replicas to other zones, if disks there are up and have room")
    for name in report.silent:
        say(f"{name} did not respond: what it has is unknown")
    for what in report.unchecked:
        say(f"not compared: {what}")
    if report.beyond:
        say(f"not examined: {plural(report.beyond, 'more chunk')} with too few replicas, which --repair restores")
    if report.added or report.made:
        made, added = plural(report.made, "replica was", "replicas were"), plural(report.added, "was", "were")
        say(f"{made} made, {added} added to the metadata")
    for name, reason in report.unwritable.items():
        say(f"the repair cannot store replicas on {name}: {shown(reason)}")
    for unread in report.read.unread if report.read else ():
        say(f"{unread.node} did not verify {plural(unread.replicas, 'replica')}: {shown(unread.reason)}")
    _print_keys(report.read)
    click.echo(_bytes_read(report.read))
    click.echo(_summary(report))


def _print_keys(read: Read | None) -> None:
    keys = KeysRead() if read is None else read.keys
    for one in keys.objects[:SHOWN_MAX]:
        click.echo(f"{name_of(one.object)}: cannot be decrypted: {shown(one.reason)}")
    if keys.lacks_cluster_key:
        say("not decrypted: the keys of objects, because this host has no cluster.key")
    for name, reason in keys.unchecked.items():
        say(f"not decrypted: the objects of the key {name}: {shown(reason)}")


def _bytes_read(read: Read | None) -> str:
    if read is None:
        return "no stored bytes were read; --read verifies them"
    scope = f" of {shown(read.scope)}" if read.scope else ""
    files = f"{read.replicas} replicas and fragments" if read.stripes else plural(read.replicas, "replica")
    stripes = f"; decoded {plural(read.stripes, 'stripe')}: {read.disagreeing or 'none'} wrong" if read.stripes else ""
    keys = f"; decrypted {plural(read.keys.decrypted, 'object key')}" if read.keys.decrypted else ""
    return f"read {files}{scope} ({human_bytes(read.bytes)}): {read.corrupt or 'none'} corrupt{stripes}{keys}"


def _summary(report: Report) -> str:
    chunks = plural(report.chunks, "chunk")
    if report.equal:
        left = " are left" if report.damaged else ""
        return f"{chunks}: no differences{left}{'' if report.complete else ' in what could be compared'}"
    surplus = sum(one.is_short and one.good >= one.required and not one.doubled for one in report.faults)
    counts = {
        "lost": report.lost,
        "with too few replicas": report.faulty - report.lost - surplus + report.beyond,
        "with a surplus replica that is missing or corrupt": surplus,
        "with several replicas on one host or drive": report.crowded,
        "with fragments that disagree": len(report.disagreeing),
        "with wrong reference counts": report.counters.wrong_chunks,
    }
    undecryptable = report.read.keys.failed if report.read else 0
    others = (
        (sum(orphans.replicas for orphans in report.orphans), "orphan", "orphans"),
        (len(report.counters.usage), "wrong usage counter", "wrong usage counters"),
        (len(report.counters.access), "wrong row of users and policies", "wrong rows of users and policies"),
        (len(report.counters.named_keys.wrong), "wrong count of a key's uses", "wrong counts of keys' uses"),
        (report.counters.named_keys.keyless_count, "object without its key", "objects without their keys"),
        (undecryptable, "object that cannot be decrypted", "objects that cannot be decrypted"),
        (len(report.counters.quotas), "wrong count of a quota", "wrong counts of quotas"),
        (len(report.counters.feeds), "fault in a change feed", "faults in change feeds"),
        (len(report.counters.replication), "fault in a backlog of replication", "faults in backlogs of replication"),
        (len(report.counters.lifecycle), "wrong row of lifecycle rules", "wrong rows of lifecycle rules"),
        (len(report.counters.rewrites), "wrong row of a rewrite", "wrong rows of rewrites"),
        (len(report.counters.backups), "wrong record of backups", "wrong records of backups"),
        (len(report.counters.savings), "wrong count of saved bytes", "wrong counts of saved bytes"),
        (len(report.counters.slices), "overlap between stewards", "overlaps between stewards"),
        (len(report.counters.inventory), "wrong row of inventories", "wrong rows of inventories"),
        (len(report.counters.version_ids), "fault in the index of version ids", "faults in the index of version ids"),
        (len(report.counters.classes), "wrong count of a class", "wrong counts of classes"),
        (len(report.counters.past), "fault in snapshots", "faults in snapshots"),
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


def _objects(report: Report, objects: list[Affected]) -> Iterator[str]:
    """Yield a line for each of the first `SHOWN_MAX` objects. The line says what is wrong with the object's chunks."""
    repaired = "" if report.silent or report.beyond else ", and is repaired"  # unless it is among the faults
    wrong = {one.chunk_id: f"was corrupt on {', '.join(one.corrupt)}{repaired}" for one in report.damaged}
    wrong |= dict.fromkeys(report.disagreeing, "has fragments that disagree")
    wrong |= {fault.chunk_id: _fault(fault) for fault in report.faults}
    for one in report.counters.chunks:
        wrong.setdefault(one.chunk_id, _count(one.found, one.stored))
    for affected in objects[:SHOWN_MAX]:
        shown_ids = affected.chunk_ids[:_CHUNKS_SHOWN_MAX]
        chunks = [f"chunk {chunk_id} {wrong.get(chunk_id, '')}".rstrip() for chunk_id in shown_ids]
        if affected.chunks > len(chunks):
            chunks.append(plural(affected.chunks - len(chunks), "more chunk"))
        yield f"{name_of(affected)}: {'; '.join(chunks)}"


def name_of(one: Affected | consistency.Affected | Keyless) -> str:
    """The name of a version or an upload in a report."""
    version = which_id(Which(one.revision, one.stored_id)) if isinstance(one, Keyless) else one.version_id
    what = f"upload {one.upload_id}" if one.upload_id else f"{'preserved ' * one.ended}version {version}"
    return f"{shown(one.bucket)}/{shown(one.key)} {what}"


def _fault(fault: Fault) -> str:
    places = [
        f"{what} {', '.join(names)}"
        for what, names in (
            ("missing on", fault.missing),
            ("corrupt on", fault.corrupt),
            ("unknown to the metadata on", fault.unregistered),
            (f"one {fault.shared} holds those on", fault.crowded),
        )
        if names
    ]
    number = f"has {fault.good} of {fault.required} {'fragments' if fault.coded else 'replicas'}"
    if fault.lost:
        number = f"lost ({number}, and needs {fault.needed})" if fault.coded else "lost"
    elif fault.doubled:
        number += f", {fault.doubled} without a disk of their own"
    if fault.readable:
        number += ", but can be read"
    return f"{number}{': ' if places else ''}{', '.join(places)}"


def _count(found: int, stored: int | None) -> str:
    return f"has {plural(found, 'reference')}, and {'no row' if stored is None else f'a row that counts {stored}'}"


def _counters(counters: WrongCounters) -> Iterator[str]:
    """Wrong counters that belong to no object."""
    unused = [one for one in counters.chunks if not one.found]
    for one in unused[:SHOWN_MAX]:
        yield f"chunk {one.chunk_id} {_count(one.found, one.stored)}"
    for usage in counters.usage:
        name = f"bucket {shown(usage.bucket)}" if usage.bucket else f"owner {shown(usage.owner)}"
        yield (
            f"{name}: the usage counts {plural(usage.stored.objects, 'object')} with {usage.stored.bytes} bytes; "
            f"there {'is' if usage.found.objects == 1 else 'are'} {usage.found.objects} with {usage.found.bytes}"
        )
    yield from counters.access[:SHOWN_MAX]
    yield from counters.named_keys.wrong[:SHOWN_MAX]
    for keyless in counters.named_keys.keyless[:SHOWN_MAX]:
        yield f"{name_of(keyless)}: unreadable, because its key {keyless.named_key} was removed"
    yield from counters.quotas[:SHOWN_MAX]
    yield from counters.feeds[:SHOWN_MAX]
    yield from counters.replication[:SHOWN_MAX]
    yield from counters.lifecycle[:SHOWN_MAX]
    yield from counters.rewrites[:SHOWN_MAX]
    yield from counters.backups[:SHOWN_MAX]
    yield from counters.savings[:SHOWN_MAX]
    yield from counters.slices[:SHOWN_MAX]
    yield from counters.inventory[:SHOWN_MAX]
    yield from counters.version_ids
    yield from counters.classes
    yield from counters.past[:SHOWN_MAX]


def _some(names: list[str], count: int) -> str:
    first = names[:_CHUNKS_SHOWN_MAX]
    return ", ".join(first) + (f" and {count - len(first)} more" if count > len(first) else "")
