"""The `trilith bucket set` options that rewrite a bucket's existing objects (to encrypt or compress them, or change
their redundancy), and the output for the plan and progress of that rewrite."""

from collections.abc import Callable, Iterator
from typing import Any

import click
import msgspec

from api.cli.options import plan_option
from api.cli.output import print_json, print_message
from api.client.progress import escape_for_terminal
from cluster.text import human_bytes, human_seconds, plural
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path
from trilith._protocol.schema import RewritePlan, Rewriting

REMAINING_PLAINTEXT_NOTICE = """\
note: the objects are encrypted in the background; `trilith bucket show` shows the progress. Even afterwards:
  their old chunks stay on the disks for a day, small ones for up to 30 more, and in freed blocks until overwritten
  objects of up to 4 KiB stay readable in the members' logs, snapshots and freed pages, and in earlier backups
  their ETags and checksums, such as the MD5, stay readable in the metadata, and can confirm a guess of the content
  uploads in progress are unencrypted until they complete; copies in other buckets and clusters stay unencrypted"""


def object_rewrite_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Add the options --existing and --plan to a command."""
    text = "With --encrypt, --compress or --no-compress: also convert the bucket's existing objects."
    existing = click.option("--existing", is_flag=True, help=text)
    return existing(plan_option(function))


def encrypt_existing(client: HttpClient, bucket: str) -> None:
    """Start encrypting the bucket's unencrypted versions, and print which data remains readable afterwards."""
    client.call("PUT", f"{bucket_path(bucket)}/encryption/existing").body()
    print_message(REMAINING_PLAINTEXT_NOTICE)


def print_rewrite_plan(client: HttpClient, bucket: str, options: dict[str, object], *, as_json: bool) -> None:
    """Print the estimated size and duration of a rewrite. The values in `options` that are not None are sent as query
    parameters."""
    query = {name: str(value) for name, value in options.items() if value is not None}
    if not query:
        raise click.UsageError("--plan needs --copies, --coded, or --encrypt --existing")
    plan = decode(client.call("GET", f"{bucket_path(bucket)}/copies/plan", query=query), RewritePlan)
    if as_json:
        print_json({"bucket": bucket, **msgspec.structs.asdict(plan)})
    else:
        click.echo("\n  ".join((f"{escape_for_terminal(bucket)}: nothing was changed", *_describe_rewrite_plan(plan))))


def _describe_rewrite_plan(plan: RewritePlan) -> Iterator[str]:
    about = "" if plan.exact else "about "
    yield f"scheme    {escape_for_terminal(plan.scheme)}"
    yield f"rewrites  {about}{plural(plan.versions, 'version')}, {human_bytes(plan.bytes)}"
    yield f"space     {about}{human_bytes(plan.stored_bytes)} now, {human_bytes(plan.planned_bytes)} afterwards"
    if plan.extra_bytes:
        needed = plan.extra_bytes + max(0, plan.planned_bytes - plan.stored_bytes)
        yield f"          up to {human_bytes(needed)} more than now, until the old files are collected"
    if plan.written_bytes:
        rate = f"{human_bytes(plan.bytes_per_s)}/s (limits.repair_bytes_per_s)"
        yield (
            f"time      at least {human_seconds(plan.seconds)}: {human_bytes(plan.written_bytes)} to write at {rate}"
        )
    disks = f"any {plan.survives_disks} disks" if plan.survives_disks > 1 else "any one disk"
    losses = f"the loss of {disks}{', or of any one zone' if plan.survives_zone else ''}"
    yield f"survives  {losses if plan.survives_disks else 'no loss of a disk'}"
    if plan.survives_disks > 1:
        yield "          the metadata may survive fewer losses; see `trilith status`"


def describe_rewrite_progress(found: dict[str, Any]) -> Iterator[str]:
    """Yield lines about the progress of a bucket's rewrite. Yield nothing if no rewrite is in progress."""
    if found.get("rewriting") is None:
        return
    progress = msgspec.convert(found["rewriting"], Rewriting)
    left = f"{plural(progress.left, 'version')} left, {human_bytes(progress.left_bytes)}"
    yield f"rewriting: {left}; {progress.done} done, {human_bytes(progress.done_bytes)}"
    if progress.obstacle:
        yield f"  waiting: {escape_for_terminal(progress.obstacle)}"
    if progress.failed:
        yield f"  {progress.failed} failed, such as {escape_for_terminal(progress.failure)}"
