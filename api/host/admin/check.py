"""Checks a running cluster from this host: compares the metadata with the replicas on the disks, and repairs the
differences."""

import sys
from pathlib import Path

import msgspec
import trio

from api.client.names import parse_name
from api.client.progress import escape_for_terminal
from api.client.terminal import exit_on_error, print_json, print_line, print_message, progress_meter
from api.core.data.nodes import Nodes
from api.core.kms.service import KeyService
from api.host.admin.check_meter import PROGRESS_LINE_INTERVAL_S, open_check_meter
from api.host.admin.counters import compare_counters
from api.host.session import run_with_admin, run_with_cluster
from api.operator.admin.action import SILENT_OBSERVER, ActionObserver, Admin
from api.operator.admin.check.bookmarks import Bookmarks, open_saved_progress
from api.operator.admin.check.comparison import AffectedObject, MetadataDiskComparison, Report
from api.operator.admin.check.lost import LostObjectDeletionPlan, apply_deletion
from api.operator.admin.check.mirrors import check_mirrors
from api.operator.admin.check.object_keys import verify_object_keys
from api.operator.admin.check.text import AdvisoryLine, describe_report, object_display_name
from api.operator.admin.check.verification import Verification
from api.operator.admin.schema import CheckRequest
from api.runtime.http.timestamps import iso_time_in_seconds
from api.steward.cluster_keys import ReloadingSealer
from cluster.config import FILE_NAME, Config, load
from cluster.errors import Refused
from cluster.exit_codes import CommandExit
from cluster.outside_proxy import apply_outbound_config
from cluster.tasks import open_unwrapping_nursery
from cluster.text import human_bytes
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.client import MetaClient
from trilith._client.names import Name
lazy from api.host.admin.lost_advice import describe_backups_with_lost_chunks


def run_check(
    config: Config, request: CheckRequest, observer: ActionObserver = SILENT_OBSERVER
) -> MetadataDiskComparison:
    """Compare the metadata with the disks, and verify or repair replicas if `request` specifies that.

    An interrupted check with the same options is resumed. Raises Refused (NoSuchBucket) if the request specifies an
    unknown bucket.
    """
    options = msgspec.msgpack.encode((config.cluster_id, request.read, request.repair, bool(request.partial_name)))
    with open_saved_progress(config.path(config.run), options, restart=request.restart) as marks:
        if marks.continued_ms:
            observer.notice(
                f"continuing the check that began at {iso_time_in_seconds(marks.continued_ms)}; "
                "use --restart to start over"
            )
        reading = None
        if request.read is not None:
            scope = parse_name(request.read, is_partial=bool(request.partial_name)) if request.read else None
            reading = _verify_replicas(config, scope, marks, observer)
        counters = marks.load("counters", WrongCounters) or compare_counters(config)
        marks.update("counters", counters)

        async def act(meta: MetaClient, nodes: Nodes) -> MetadataDiskComparison:
            admin = Admin(config, meta, nodes, progress)
            return await MetadataDiskComparison(admin, counters, reading, marks).run(repair=request.repair)

        with open_check_meter(observer.notice) as progress:
            return run_with_cluster(config, act)


def delete_lost_objects(
    config: Config, before: Report, plan: LostObjectDeletionPlan, observer: ActionObserver
) -> Report:
    """Delete the lost objects in `plan`, except locked objects, and check the cluster again.

    The returned report keeps the read and repair totals of the earlier report, `before`.
    """
    deleted: list[AffectedObject] = []

    def on_deleted(one: AffectedObject) -> None:
        deleted.append(one)
        observer.result_line(f"deleted {object_display_name(one)}")

    def on_locked(one: AffectedObject, reason: str) -> None:
        observer.notice(f"kept {object_display_name(one)}: {reason}")

    run_with_admin(config, lambda admin: apply_deletion(admin, plan, on_deleted, on_locked), quiet=True)
    report = run_check(config, CheckRequest(restart=True)).report
    report.deleted, report.made, report.added = deleted, before.made, before.added
    report.read, report.damaged = before.read, before.damaged
    return report


def report_check_result(config: Config, request: CheckRequest, report: Report, observer: ActionObserver) -> CommandExit:
    """Add the problems of the metadata mirrors to the report, print the report, and return the check's exit code."""
    report.mirrors, unread = run_with_cluster(config, lambda meta, _nodes: check_mirrors(meta, read=request.read == ""))
    report.unchecked += unread
    for line in describe_report(report, config.home) if request.format == "text" else ():
        (observer.notice if isinstance(line, AdvisoryLine) else observer.result_line)(line)
    if report.objects_lost:
        report_backups_with_lost_chunks(config, report, observer)
    is_damaged = report.damaged and not request.repair and not report.deleted
    # If the check found differences and was also incomplete, return the exit code for differences. Scripts retry on
    # exit code 5 (incomplete) without reporting anything.
    if is_damaged or not report.has_no_differences:
        return CommandExit.INCOMPLETE
    return CommandExit.OK if report.is_complete else CommandExit.UNAVAILABLE


def report_backups_with_lost_chunks(config: Config, report: Report, observer: ActionObserver) -> None:
    """Tell the user which full backups contain the lost chunks."""
    for line in describe_backups_with_lost_chunks(config, report):
        observer.notice(escape_for_terminal(line))


def _verify_replicas(config: Config, scope: Name | None, marks: Bookmarks, observer: ActionObserver) -> Verification:
    async def act(meta: MetaClient, nodes: Nodes) -> Verification:
        apply_outbound_config(config.outbound)
        admin = Admin(config, meta, nodes, progress)
        reading = Verification(admin, scope, marks)
        keys = KeyService(meta, ReloadingSealer(config.unresolved_path(config.identity.cluster_key)))
        async with open_unwrapping_nursery() as nursery:
            if not progress.is_shown:
                nursery.start_soon(_report_progress, reading, observer)
            await reading.run()
            await nursery.start(keys.run)
            reading.read.keys = await verify_object_keys(admin, keys, scope)
            nursery.cancel_scope.cancel()
        return reading

    try:
        with progress_meter() as progress:
            return run_with_cluster(config, act)
    except Refused as error:
        if error.code != "NoSuchBucket":
            raise
        raise Refused(
            error.code,
            f"{error.message}; if you meant a cluster directory, put it before --read",
            detail={"status": "404"},
        ) from error


async def _report_progress(reading: Verification, observer: ActionObserver) -> None:
    while True:
        await trio.sleep(PROGRESS_LINE_INTERVAL_S)
        read = reading.read
        if reading.total:
            observer.notice(
                f"verified {human_bytes(read.bytes)} of {human_bytes(reading.total)}: {read.corrupt} corrupt"
            )
        else:
            observer.notice("counting the bytes to verify")


class _TerminalObserver(ActionObserver):
    def result_line(self, text: str) -> None:
        print_line(text)

    def notice(self, text: str) -> None:
        print_message(text)


def main(folder: str, text: str) -> None:
    """Run a check that was requested through the operator API (`api.operator.admin.requested_checks`).

    This is the entry point of `python -m api.host.admin.check FOLDER REQUEST`. Its output and exit code are the same as
    for `trilith check`.
    """
    request = msgspec.json.decode(text, type=CheckRequest)
    with exit_on_error(as_json=request.format == "json"):
        config = load(Path(folder, FILE_NAME))
        report = run_check(config, request, _TerminalObserver()).report
        code = report_check_result(config, request, report, _TerminalObserver())
        if request.format == "json":
            print_json(report)
    sys.exit(code)


if __name__ == "__main__":
    main(*sys.argv[1:])
