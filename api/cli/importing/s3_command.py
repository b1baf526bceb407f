"""`trilith import s3`: copies buckets of another S3 store into this cluster."""

import contextlib
import os
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from typing import Any

import click

from api.cli.importing.buckets import Import, compared, ends_import
from api.cli.importing.inventory import Inventory
from api.cli.importing.listing import keys
from api.cli.importing.record import Record
from api.cli.importing.report import Names, Report, progress
from api.cli.importing.settings import Settings, versioning
from api.cli.importing.source import Place, SourceClient
from api.cli.importing.workers import Workers
from api.cli.options import BUCKET, reaches_cluster
from api.cli.output import print_json, say
from api.client.endpoint import Access, find, require_endpoint
from api.client.http import status_of
from api.client.progress import shown
from api.client.s3 import S3Client
from api.s3.auth.signer import DEFAULT_REGION
from cluster.errors import Corrupt, Refused, TrilithError, Unavailable
from cluster.exit_codes import CommandExit
from cluster.text import human_bytes
from cluster.typed_files import read_text

JOBS_DEFAULT = 8
JOBS_MAX = 64
_FOLLOW_S = 1.0
"""Pause between two passes of `--follow`."""
_LINE_S = 5.0
_AWAY_S = 10.0
"""Pause before the next pass of `--follow` if a store is unavailable."""
_DIFFERENCES = "check these before you switch the applications:"
_KEYS_BYTES_MAX = 32 * 1024


@click.command("s3")
@click.argument("url")
@click.argument("buckets", nargs=-1, type=BUCKET)
@click.option("--plan", is_flag=True, help="Print what would be copied, and change nothing.")
@click.option("--follow", is_flag=True, help="Keep copying what is stored, changed and deleted there, until Ctrl-C.")
@click.option("--tags", is_flag=True, help="Also compare tags and locks of what is copied already, object by object.")
@click.option(
    "--opaque-etags",
    is_flag=True,
    help="The source's ETags are no MD5s (minio --no-compat): compare with a second reading instead.",
)
@click.option(
    "--jobs",
    type=click.IntRange(1, JOBS_MAX),
    default=JOBS_DEFAULT,
    help=f"Objects at the same time (default {JOBS_DEFAULT}).",
)
@click.option(
    "--keys-file",
    help="File with the source's access key in the first line, the secret key in the second, and a session token, if "
    "any, in the third; instead of SOURCE_ACCESS_KEY_ID, SOURCE_SECRET_ACCESS_KEY and SOURCE_SESSION_TOKEN.",
)
@reaches_cluster
def s3(
    url: str,
    buckets: tuple[str, ...],
    plan: bool,
    follow: bool,
    tags: bool,
    opaque_etags: bool,
    jobs: int,
    keys_file: str | None,
    directory: str | None,
    endpoint: str | None,
    as_json: bool,
) -> None:
    """Copy BUCKETS (default: all) of the S3 store at URL into this cluster, with all versions.

    Run the same command again to continue: what is equal is not copied again.
    """
    origin = source_access(url, keys_file)
    access = find(directory, endpoint)
    if origin.endpoint == access.endpoint:
        raise Refused("SameStore", f"{url} is this cluster itself")
    region = os.environ.get("SOURCE_REGION") or DEFAULT_REGION
    places: dict[str, Place] = {}

    def source() -> S3Client:
        return SourceClient(origin, region, places)

    with source() as reader, S3Client(access) as writer, Record(origin.endpoint, access.endpoint) as record:
        names = buckets or tuple(_buckets(reader))
        if len(buckets) == 1:
            _require_bucket(reader, buckets[0])
        if plan:
            planned = [_planned(reader, writer, record, name) for name in names]
            _print_plan(planned, as_json=as_json)
            if any("error" in each for each in planned):
                raise SystemExit(CommandExit.INCOMPLETE)
            return
        workers, report = Workers(jobs, source, lambda: S3Client(access)), Report()
        with progress(report, source, names):
            passes = Import(
                reader, writer, workers, record, report, deletes=follow, tags=tags, opaque_etags=opaque_etags
            )
            if follow:
                with contextlib.suppress(KeyboardInterrupt):
                    _follow(passes, lambda: buckets or tuple(_buckets(reader)), report)
                if not passes.finished:
                    report.add_failed(origin.endpoint, "the import was stopped before the end of its first pass")
            else:
                passes.run(names)
    _print_report(report, as_json=as_json)
    if not report.is_complete:
        raise SystemExit(CommandExit.INCOMPLETE)


def source_access(url: str, keys_file: str | None) -> Access:
    """The source with its keys from the file or the environment. Raises Refused (BadEndpoint, NoKeys)."""
    endpoint = require_endpoint(url)
    if keys_file is None:
        names = ("SOURCE_ACCESS_KEY_ID", "SOURCE_SECRET_ACCESS_KEY")
        values = [os.environ.get(name, "") for name in names]
        values += os.environ.get("SOURCE_SESSION_TOKEN", "").split()
        where = " and ".join(names)
    else:
        values = read_text(keys_file, _KEYS_BYTES_MAX).split()
        where = f"the first two lines of {keys_file}"
    if len(values) not in (2, 3) or not all(value.isascii() and value.isprintable() and value for value in values):
        raise Refused("NoKeys", f"the access key and the secret key of {endpoint} must be in {where}")
    ca_file = os.environ.get("SOURCE_CA_BUNDLE") or None
    return Access(endpoint, values[0], values[1], ca_file, session_token="".join(values[2:]))


def _require_bucket(client: S3Client, name: str) -> None:
    """Raises Refused (NoSuchBucket). The import itself reports all other errors."""
    try:
        state = versioning(client, name)
    except TrilithError:
        return
    if state is None:
        raise Refused("NoSuchBucket", f"the source has no bucket {name!r}")


def _buckets(client: S3Client) -> Iterator[str]:
    """The names of all buckets. Raises Corrupt (BadListing) and the errors of the source."""
    query: dict[str, str] = {}
    while True:
        try:
            page = client.document("/", query)
        except Refused as error:
            if status_of(error) == "403" and error.code == "AccessDenied":
                message = "the key of the source may not list the buckets; name them after the URL"
                raise Refused(error.code, message, detail=error.detail) from error
            raise
        if not page.name.startswith("ListAllMyBuckets"):
            message = f"the source answers with {page.name!r} instead of its buckets"
            raise Corrupt("BadListing", f"{message}; the URL must be its S3 endpoint, without the name of a bucket")
        found = page.find("Buckets")
        for bucket in () if found is None else found.children:
            yield bucket.value("Name") or ""
        if not (token := page.value("ContinuationToken")):
            return
        if token == query.get("continuation-token"):
            raise Corrupt("BadListing", "the listing of the source's buckets does not continue")
        query = {"continuation-token": token}


def _follow(passes: Import, buckets: Callable[[], Sequence[str]], report: Report) -> None:
    """Run passes until Ctrl-C. Print a line for each pass that changed something, and otherwise every `_LINE_S`."""
    printed_s = -_LINE_S
    seen: set[str] = set()
    while True:
        began, started_s = datetime.now().astimezone(), time.monotonic()
        copied, deleted = report.copied, report.deleted
        try:
            with report.restoring() if passes.finished else contextlib.nullcontext():
                names = buckets()
                passes.run(names)
        except Unavailable as error:
            say(f"trying again in {_AWAY_S:.0f} s: {shown(error.message)}")
            time.sleep(_AWAY_S)
            continue
        seen.update(names)
        gone = sorted(seen.difference(names))
        report.settings += [f"{name}: it was deleted at the source, and stays in this cluster" for name in gone]
        ended_s, changes = time.monotonic(), (report.copied - copied, report.deleted - deleted)
        if any(changes) or ended_s - printed_s >= _LINE_S:
            state = report.verdict(kept_buckets=len(gone))
            copied_now, deleted_now = changes
            facts = f"{copied_now:,} copied, {deleted_now:,} deleted, {ended_s - started_s:.1f} s"
            if notes := len(report.settings) + len(report.lost):
                facts += f"; the report after Ctrl-C names {notes:,} settings or features that are not copied"
            say(f"{state} as of {began:%H:%M:%S} ({facts})")
            printed_s = ended_s
        time.sleep(_FOLLOW_S)


# ---- the plan


def _planned(source: S3Client, target: S3Client, record: Record, name: str) -> dict[str, Any]:
    """What an import of a bucket would copy."""
    planned: dict[str, Any] = {"name": name, "objects": 0, "bytes": 0, "equal": 0, "conflicts": 0, "not_supported": []}
    try:
        with Inventory(source, name) as inventory:
            here = iter(()) if versioning(target, name) is None else keys(target, name)
            for _, there, _, difference in compared(inventory, here, record):
                planned["conflicts"] += difference.conflict
                planned["objects"] += len(difference.missing)
                planned["bytes"] += sum(version.size for version in difference.missing)
                planned["equal"] += len(there) - len(difference.missing)
        settings = Settings(source, target, record)
        planned["not_supported"] = [*inventory.notes, *settings.unsupported(name)]
        planned["differences"] = [*settings.differences]
    except TrilithError as error:
        if ends_import(error):
            raise
        planned["error"] = f"{error.code}: {error.message}"
    return planned


def _print_plan(planned: list[dict[str, Any]], *, as_json: bool) -> None:
    if as_json:
        print_json({"buckets": planned})
        return
    for each in planned:
        if "error" in each:
            click.echo(f"{shown(each['name'])}: cannot be copied: {shown(each['error'])}")
            continue
        there = f"; {each['equal']:,} are equal already" if each["equal"] else ""
        there += f"; {each['conflicts']:,} keys have another object here" if each["conflicts"] else ""
        click.echo(f"{shown(each['name'])}: {each['objects']:,} objects to copy, {human_bytes(each['bytes'])}{there}")
    left_out = [text for each in planned for text in each["not_supported"]]
    _print_list("not supported by this cluster, or not shown by the source:", left_out)
    _print_list(_DIFFERENCES, [*{text: None for each in planned for text in each.get("differences", ())}])


# ---- the report


def _print_report(report: Report, *, as_json: bool) -> None:
    not_copied = report.settings + [f"{what} ({count:,} objects)" for what, count in sorted(report.lost.items())]
    if as_json:
        document = {
            "copied": report.copied,
            "bytes": report.copied_bytes,
            "read_twice": report.read_twice,
            "equal": report.equal,
            "at_source": report.count.source,
            "present": report.count.present,
            "only_here": report.count.surplus,
            "retagged": report.retagged,
            "deleted": report.deleted,
            "deleted_at_source": report.outdated,
            "failed": report.failed.count,
            "conflicts": report.conflicts.count,
            "errors": report.failed.first | report.conflicts.first,
            "not_copied": not_copied,
            "differences": report.differences,
        }
        print_json(document)
        return
    deleted = f", {report.deleted:,} deleted" if report.deleted else ""
    retagged = f", {report.retagged:,} of them got other tags or locks" if report.retagged else ""
    copied = f"{report.copied:,} objects copied ({human_bytes(report.copied_bytes)})"
    click.echo(f"{copied}, {report.equal:,} equal already{retagged}{deleted}")
    count = report.count
    others = f", and {count.surplus:,} others" if count.surplus else ""
    click.echo(f"this cluster has {count.present:,} of the {count.source:,} objects that the source lists{others}")
    if report.read_twice:
        click.echo(
            f"{report.read_twice:,} copies were only compared with a second reading, because their ETags cannot be "
            "computed; that does not find damage on the disks of the source"
        )
    if report.outdated:
        click.echo(f"{report.outdated:,} copies are of objects deleted at the source since; --follow deletes them too")
    _print_list("not copied with them:", not_copied)
    _print_list(_DIFFERENCES, report.differences)
    _print_names("failed:", report.failed)
    _print_names("not replaced:", report.conflicts)


def _print_names(title: str, names: Names) -> None:
    more = names.count - len(names.first)
    lines = [f"{name}: {reason}" for name, reason in names.first.items()]
    _print_list(title, lines + ([f"and {more:,} more"] if more else []))


def _print_list(title: str, lines: list[str]) -> None:
    if lines:
        click.echo(title)
    for line in lines:
        click.echo(f"  {shown(line)}")
