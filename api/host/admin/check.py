"""Checks a running cluster from this host: compares the metadata with the replicas on the disks, and repairs the
differences."""

import sys
from pathlib import Path

import msgspec
import trio

from api.client.names import Name, parse
from api.client.progress import shown
from api.client.terminal import meter, print_json, print_line, reporting_errors, say
from api.core.data.nodes import Nodes
from api.core.kms.service import KeyService
from api.host.admin.check_meter import LINES_S, check_meter
from api.host.admin.counters import compare_counters
from api.host.session import administer, operate
from api.operator.admin.action import UNOBSERVED, Admin, Observer
from api.operator.admin.check.bookmarks import Bookmarks, open_bookmarks
from api.operator.admin.check.comparison import Affected, Comparison, Report
from api.operator.admin.check.lost import Deletion, apply_deletion
from api.operator.admin.check.mirrors import check_mirrors
from api.operator.admin.check.object_keys import read_object_keys
from api.operator.admin.check.reading import Reading
from api.operator.admin.check.text import Note, describe_report, name_of
from api.operator.admin.schema import CheckRequest
from api.runtime.http.timestamps import iso_second
from api.steward.cluster_keys import FileSealer
from cluster.config import FILE_NAME, Config, load
from cluster.errors import Refused
from cluster.exit_codes import CommandExit
from cluster.outside_proxy import set_proxy
from cluster.tasks import open_tasks
from cluster.text import human_bytes
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.client import MetaClient


def compare(config: Config, request: CheckRequest, observer: Observer = UNOBSERVED) -> Comparison:
    """Compare the metadata with the disks, and verify or repair replicas if `request` specifies that.

    An interrupted check with the same options is resumed. Raises Refused (NoSuchBucket) if the request specifies an
    unknown bucket.
    """
    options = msgspec.msgpack.encode((config.cluster_id, request.read, request.repair))
    with open_bookmarks(config.path(config.run), options, restart=request.restart is True) as marks:
        if marks.continued_ms:
            observer.note(
                f"continuing the check that began at {iso_second(marks.continued_ms)}; use --restart to start over"
            )
        reading = None
        if request.read is not None:
            reading = _read(config, parse(request.read) if request.read else None, marks, observer)
        counters = marks.load("counters", WrongCounters) or compare_counters(config)
        marks.note("counters", counters)

        async def act(meta: MetaClient, nodes: Nodes) -> Comparison:
            admin = Admin(config, meta, nodes, progress)
            return await Comparison(admin, counters, reading, marks).run(repair=request.repair)

        with check_meter(observer.note) as progress:
            return operate(config, act)


def delete_lost(config: Config, before: Report, plan: Deletion, observer: Observer) -> Report:
    """Delete the lost objects in `plan`, except locked objects, and check the cluster again.

    The returned report keeps the read and repair totals of the earlier report, `before`.
    """
    deleted: list[Affected] = []

    def on_deleted(one: Affected) -> None:
        deleted.append(one)
        observer.line(f"deleted {name_of(one)}")

    def on_locked(one: Affected, reason: str) -> None:
        observer.note(f"kept {name_of(one)}: {reason}")

    administer(config, lambda admin: apply_deletion(admin, plan, on_deleted, on_locked), quiet=True)
    report = compare(config, CheckRequest(restart=True)).report
    report.deleted, report.made, report.added = deleted, before.made, before.added
    report.read, report.damaged = before.read, before.damaged
    return report


def finish(config: Config, request: CheckRequest, report: Report, observer: Observer) -> CommandExit:
    """Add the problems of the metadata mirrors to the report, print the report, and return the check's exit code."""
    report.mirrors, unread = operate(config, lambda meta, _nodes: check_mirrors(meta, read=request.read == ""))
    report.unchecked += unread
    for line in describe_report(report, config.home) if request.format == "text" else ():
        (observer.note if isinstance(line, Note) else observer.line)(line)
    if report.objects_lost:
        note_backups(config, report, observer)
    is_damaged = report.damaged and not request.repair and not report.deleted
    if is_damaged or not report.equal:  # not exit code 5, which scripts retry without reporting the differences
        return CommandExit.INCOMPLETE
    return CommandExit.OK if report.complete else CommandExit.UNAVAILABLE


def note_backups(config: Config, report: Report, observer: Observer) -> None:
    """Tell the user which full backups contain the lost chunks."""
    # Imported late: it is slow to import, and works only on Linux.
    from api.host.admin.lost_advice import backups_with_lost

    for line in backups_with_lost(config, report):
        observer.note(shown(line))


def _read(config: Config, scope: Name | None, marks: Bookmarks, observer: Observer) -> Reading:
    async def act(meta: MetaClient, nodes: Nodes) -> Reading:
        set_proxy(config.outbound)
        admin = Admin(config, meta, nodes, progress)
        reading = Reading(admin, scope, marks)
        keys = KeyService(meta, FileSealer(config.path(config.identity.cluster_key)))
        async with open_tasks() as nursery:
            if not progress.is_shown:
                nursery.start_soon(_note_progress, reading, observer)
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
            error.code,
            f"{error.message}; if you meant a cluster directory, put it before --read",
            detail={"status": "404"},
        ) from error


async def _note_progress(reading: Reading, observer: Observer) -> None:
    while True:
        await trio.sleep(LINES_S)
        read = reading.read
        if reading.total:
            observer.note(f"verified {human_bytes(read.bytes)} of {human_bytes(reading.total)}: {read.corrupt} corrupt")
        else:
            observer.note("counting the bytes to verify")


class _Output(Observer):
    def line(self, text: str) -> None:
        print_line(text)

    def note(self, text: str) -> None:
        say(text)


def main(folder: str, text: str) -> None:
    """Run a check that was requested through the operator API (`api.operator.admin.requested_checks`).

    This is the entry point of `python -m api.host.admin.check FOLDER REQUEST`. Its output and exit code are the same as
    for `trilith check`.
    """
    request = msgspec.json.decode(text, type=CheckRequest)
    with reporting_errors(as_json=request.format == "json"):
        config = load(Path(folder, FILE_NAME))
        report = compare(config, request, _Output()).report
        code = finish(config, request, report, _Output())
        if request.format == "json":
            print_json(report)
    sys.exit(code)


if __name__ == "__main__":
    main(*sys.argv[1:])
