"""Prints the plan, the progress and the final report of the import commands."""

import contextlib
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

import click

from api.cli.output import print_json, print_message
from api.client.progress import escape_for_terminal
from api.migration.importing.confirmations import COPY_DELETED_OPTION
from api.migration.importing.report import Report, ReportedItems
from api.migration.importing.run import BucketPlan, Options, Plan, plan_import, run_import
from api.migration.importing.source import SourceStore
from cluster.exit_codes import CommandExit
from cluster.text import human_bytes, plural_with_commas
from trilith._client.settings import ConnectionSettings

_DIFFERENCES_TITLE = "check these before you switch the applications:"


def run_import_and_print_result(
    source: SourceStore,
    access: ConnectionSettings,
    buckets: Sequence[str],
    options: Options,
    *,
    plan: bool,
    as_json: bool,
) -> None:
    """Plan or run an import, and print the result. Exits with INCOMPLETE if an object or setting is not copied."""
    if plan:
        planned = plan_import(source, access, buckets, options)
        print_import_plan(planned, as_json=as_json)
        if not planned.is_possible:
            raise SystemExit(CommandExit.INCOMPLETE)
        return
    with with_progress_output(options) as printing:
        report = run_import(source, access, buckets, printing)
    print_report_and_set_exit_code(report, as_json=as_json)


def print_report_and_set_exit_code(report: Report, *, as_json: bool, more: Mapping[str, object] = {}) -> None:
    """Print the import report. Exit with INCOMPLETE if an object or a setting was not copied, or if the source's
    listing may be incomplete."""
    print_import_report(report, as_json=as_json, more=more)
    if not report.is_complete or report.is_partial or report.has_omissions:
        raise SystemExit(CommandExit.INCOMPLETE)


@contextlib.contextmanager
def with_progress_output(options: Options) -> Iterator[Options]:
    """Yield a copy of `options` that prints progress to standard error: every second on a terminal, otherwise one line
    per minute."""
    if sys.stderr is None or not sys.stderr.isatty():
        yield replace(options, progress=print_message)
        return
    try:
        yield replace(options, progress=_overwrite_terminal_line, progress_s=1.0)
    finally:
        _overwrite_terminal_line("")


def _overwrite_terminal_line(text: str) -> None:
    sys.stderr.write(f"\r\x1b[K{text}")
    sys.stderr.flush()


def print_import_plan(plan: Plan, *, as_json: bool = False, more: Mapping[str, object] = {}) -> None:
    """Print what an import would copy, and what it would leave out. `more` has additional fields for JSON."""
    if as_json:
        lack = {"lack_of_space": plan.lack_of_space} if plan.lack_of_space else {}
        print_json({"buckets": [_bucket_plan_json(each) for each in plan.buckets], **lack, **more})
        return
    damaged = ReportedItems()
    for each in plan.buckets:
        damaged.extend(each.damaged)
        if each.error:
            click.echo(f"{escape_for_terminal(each.name)}: cannot be copied: {escape_for_terminal(each.error)}")
            continue
        there = f"; {each.equal:,} are already identical" if each.equal else ""
        there += f"; {each.altered:,} are copied with differences" if each.altered else ""
        there += f"; {each.deleted:,} were deleted in this cluster, and need {COPY_DELETED_OPTION}" * bool(each.deleted)
        there += (
            f"; {plural_with_commas(each.conflicts, 'key has', 'keys have')} a different object in this cluster"
            if each.conflicts
            else ""
        )
        click.echo(
            f"{escape_for_terminal(each.name)}: {plural_with_commas(each.objects, 'object')} to copy, "
            f"{human_bytes(each.bytes)}{there}"
        )
    left_out = [text for each in plan.buckets for text in each.not_supported]
    print_titled_list("not supported by this cluster, or not readable at the source:", left_out)
    print_titled_list(_DIFFERENCES_TITLE, [*{text: None for each in plan.buckets for text in each.differences}])
    print_names_with_reasons("cannot be read at the source:", damaged)
    if plan.lack_of_space:
        click.echo(plan.lack_of_space)


def _bucket_plan_json(plan: BucketPlan) -> dict[str, object]:
    names = (
        "name",
        "objects",
        "bytes",
        "equal",
        "altered",
        "conflicts",
        "not_supported",
        "error" if plan.error else "differences",
    )
    plan = replace(plan, not_supported=[*map(str, plan.not_supported)])  # msgspec does not encode a Remark
    return {name: getattr(plan, name) for name in (*names, *["deleted"] * bool(plan.deleted))} | (
        {"errors": plan.damaged.first} if plan.damaged.count else {}
    )


def print_import_report(report: Report, *, as_json: bool = False, more: Mapping[str, object] = {}) -> None:
    """Print what an import has done, and what it has left out. `more` has additional fields for JSON."""
    if as_json:
        document = {
            "copied": report.copied,
            "bytes": report.copied_bytes,
            "read_twice": report.read_twice,
            "equal": report.equal,
            "at_source": report.count.source,
            "present": report.count.present,
            "altered": report.count.altered,
            "tags_not_compared": report.uncompared,
            "only_here": report.count.surplus,
            "retagged": report.retagged,
            "deleted": report.deleted,
            "deleted_at_source": report.outdated,
            "failed": report.failed.count,
            "conflicts": report.conflicts.count,
            "errors": report.failed.first | report.conflicts.first,
            "not_copied": report.not_copied,
            "differences": report.differences,
        }
        print_json({**document, **more})
        return
    deleted = f", {report.deleted:,} deleted" if report.deleted else ""
    retagged = f", {report.retagged:,} of them had their tags or locks updated" if report.retagged else ""
    copied = f"{plural_with_commas(report.copied, 'object')} copied ({human_bytes(report.copied_bytes)})"
    click.echo(f"{copied}, {report.equal:,} already identical{retagged}{deleted}")
    count = report.count
    others = f", and {plural_with_commas(count.surplus, 'other')}" if count.surplus else ""
    click.echo(
        f"this cluster has {count.present:,} of the {plural_with_commas(count.source, 'object')} that the source "
        f"lists{others}"
    )
    if report.is_partial:
        click.echo("the copy may be incomplete, because the source does not list everything")
    if report.read_twice:
        some_copies = plural_with_commas(report.read_twice, "copy was", "copies were")
        click.echo(
            f"{some_copies} verified only by reading the source twice, because their ETags cannot be computed; "
            "this does not detect corruption on the source's disks"
        )
    if report.uncompared:
        some_copies = plural_with_commas(report.uncompared, "earlier copy", "earlier copies")
        click.echo(f"the tags of {some_copies} were not compared; use --tags to compare them")
    if report.outdated:
        copies = plural_with_commas(report.outdated, "copy is of an object", "copies are of objects")
        click.echo(f"{copies} that the source has since deleted; --follow deletes these copies too")
    print_titled_list("not copied:", report.not_copied)
    print_titled_list(_DIFFERENCES_TITLE, report.differences)
    print_names_with_reasons("failed:", report.failed)
    print_names_with_reasons("not replaced:", report.conflicts)


def print_names_with_reasons(title: str, names: ReportedItems) -> None:
    """Print the title and each name with its reason. Print nothing if `names` is empty."""
    more = names.count - len(names.first)
    lines = [f"{name}: {reason}" for name, reason in names.first.items()]
    print_titled_list(title, lines + ([f"and {more:,} more"] if more else []))


def format_identity_counts(counts: Mapping[str, int]) -> str:
    """Format the numbers of users, keys, groups and policies, such as `1 user, 2 keys`."""
    singular = {"users": "user", "keys": "key", "groups": "group", "policies": "policy"}
    return ", ".join(plural_with_commas(count, singular[kind], kind) for kind, count in counts.items())


def print_titled_list(title: str, lines: list[str]) -> None:
    """Print the lines below their title, if there are any."""
    if lines:
        click.echo(title)
    for line in lines:
        click.echo(f"  {escape_for_terminal(line)}")
