"""`trilith import s3`: copies buckets of another S3 store into this cluster."""

import contextlib
import os
import time
from collections.abc import Callable, Sequence
from datetime import datetime

import click

from api.cli.importing.buckets import Import
from api.cli.importing.listing import list_buckets
from api.cli.importing.printing import end_with, import_and_print, printed_progress
from api.cli.importing.report import Report
from api.cli.importing.run import JOBS_DEFAULT, JOBS_MAX, Options, opened_import
from api.cli.importing.source import Place, Source, SourceClient
from api.cli.options import BUCKET, reaches_cluster
from api.cli.output import say
from api.client.endpoint import Access, find, require_endpoint
from api.client.progress import shown
from api.s3.auth.signer import DEFAULT_REGION
from cluster.errors import Refused, Unavailable
from cluster.typed_files import read_text

_FOLLOW_S = 1.0
"""Pause between two passes of `--follow`."""
_LINE_S = 5.0
_AWAY_S = 10.0
"""Pause before the next pass of `--follow` if a store is unavailable."""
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
    source = Source(origin.endpoint, lambda: SourceClient(origin, region, places))
    options = Options(jobs=jobs, deletes=follow, tags=tags, opaque_etags=opaque_etags)
    if plan or not follow:
        import_and_print(source, access, buckets, options, plan=plan, as_json=as_json)
        return
    report = Report()
    with printed_progress(options) as printing, opened_import(source, access, buckets, printing, report) as passes:
        with contextlib.suppress(KeyboardInterrupt):
            _follow(passes, lambda: buckets or tuple(list_buckets(passes.source)), report)
        if not passes.finished:
            report.add_failed(origin.endpoint, "the import was stopped before the end of its first pass")
    end_with(report, as_json=as_json)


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
