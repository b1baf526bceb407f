"""Plans and starts a bucket job (a restore, clone or rename), waits for the job to finish, and prints its result."""

import shlex
import sys
import time
from collections.abc import Iterator

import click
import msgspec

from api.cli.objects.sharing import print_sharing, sharing_field
from api.cli.output import print_json, print_message, progress_meter
from api.client.progress import escape_for_terminal
from api.core.operations.permissions.sharing_schema import SharingChange
from api.protocols.rest.jobs_schema import JobEntry, JobOrder, PlannedStep, PlanPage, RenameOrder
from cluster.errors import OutcomeUnknown, Unavailable
from cluster.exit_codes import CommandExit
from cluster.text import human_bytes, plural
from metaraft.protocol.jobs import Counts
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path

POLL_S = 0.2

UNRESPONSIVE_S_MAX = 120.0
"""How long a command keeps polling a job while the cluster does not respond. This is far longer than a restart
takes."""

no_wait_option = click.option("--no-wait", is_flag=True, help="Start the job, and exit without waiting for it.")


def job_api_path(bucket: str, job_id: int) -> str:
    """Return the REST API path of a job."""
    return f"{bucket_path(bucket)}/jobs/{job_id}"


def fetch_job_plan_pages(client: HttpClient, bucket: str, order: JobOrder) -> Iterator[PlanPage]:
    """Yield the pages of a job's plan: the steps that the job would perform if it started now."""
    query: dict[str, str] = {}
    while True:
        response = client.send_json("POST", f"{bucket_path(bucket)}/jobs/plan", order, query)
        page = decode(response, PlanPage)
        yield page
        if page.next_cursor is None:
            return
        query = {"cursor": page.next_cursor}


def print_job_plan(client: HttpClient, bucket: str, order: JobOrder, *, as_json: bool) -> None:
    """Print each step that a job would perform, and the totals."""
    counts, steps, sharing = Counts(), list[PlannedStep](), list[SharingChange]()
    for page in fetch_job_plan_pages(client, bucket, order):
        counts += page.counts
        sharing += page.sharing
        if as_json:
            steps += page.steps
        elif page.steps:
            click.echo("\n".join(map(describe_job_step, page.steps)))
    if as_json:
        print_json({"counts": counts, "steps": steps} | sharing_field(sharing))
    else:
        print_sharing(sharing)
        click.echo(f"nothing was changed; the plan is: {describe_job_counts(counts)}")
        warn_about_weak_encryption(bucket, counts)
        if counts.skipped and isinstance(order, RenameOrder):
            print_message(
                f"warning: the rename would move nothing, because {plural(counts.skipped, 'key')} cannot be moved"
            )


def warn_about_weak_encryption(bucket: str, counts: Counts) -> None:
    """Print a warning if a job leaves objects unencrypted in an encrypting bucket, or with weaker encryption than
    expected."""
    if counts.weaker:
        keep = plural(counts.weaker, "object keeps", "objects keep")
        remedy = "to change an object's key, copy the object onto itself with `trilith cp --key NAME`"
        print_message(f"warning: {keep} weaker encryption than the bucket's default or the replaced object; {remedy}")
    if counts.plain:
        remedy = (
            f"to encrypt them, run `trilith bucket set {escape_for_terminal(bucket)} --encrypt --existing`, "
            "with the bucket's --key if it has one. From feature level 8 on, a restore does that itself"
        )
        print_message(f"warning: {plural(counts.plain, 'object comes', 'objects come')} back unencrypted; {remedy}")


def describe_job_step(step: PlannedStep) -> str:
    """Format one step of a job's plan as a line: action, key, and any error."""
    return f"{step.action:<8}{escape_for_terminal(step.key)}" + (
        f": {step.code}: {escape_for_terminal(step.message)}" if step.code else ""
    )


def describe_job_counts(counts: Counts) -> str:
    """Format the nonzero object counts of a restore, clone or rename job, such as
    `3 created, 1 replaced (12 B), 90 unchanged`."""
    numbers = msgspec.structs.asdict(counts)
    size = numbers.pop("bytes")
    del numbers["plain"], numbers["weaker"]
    last = "replaced" if counts.replaced else "created"
    parts = [
        f"{count:,} {word}" + (f" ({human_bytes(size)})" if word == last else "")
        for word, count in numbers.items()
        if count
    ]
    return ", ".join(parts) or "no objects"


def start_job(client: HttpClient, bucket: str, order: JobOrder) -> JobEntry:
    """Start a job on the cluster, and return its initial state."""
    return decode(client.send_json("POST", f"{bucket_path(bucket)}/jobs", order), JobEntry)


def wait_for_job(client: HttpClient, job: JobEntry, *, quiet: bool = False) -> JobEntry:
    """Poll a job until it finishes, and return its final state. The job keeps running if this command is
    interrupted."""
    answered, error, counted = time.monotonic(), None, 0
    try:
        with progress_meter(quiet=quiet, in_bytes=False) as progress:
            progress.start(job.kind, None)
            while job.state == "running":
                time.sleep(POLL_S)
                try:
                    job, answered = (
                        decode(client.call("GET", job_api_path(job.bucket, job.id)), JobEntry),
                        time.monotonic(),
                    )
                except Unavailable, OutcomeUnknown:
                    if time.monotonic() > answered + UNRESPONSIVE_S_MAX:
                        raise
                progress.add(job.counts.keys - counted)
                if job.state == "running" and job.error not in (None, error):
                    print_message(f"the job is waiting: {escape_for_terminal(job.error or '')}")
                error, counted = job.error, job.counts.keys
    finally:
        if job.state == "running":
            print_message(_job_still_running_hint(job))
    return job


def _job_still_running_hint(job: JobEntry) -> str:
    names = f"{shlex.quote(job.bucket)} {job.id}"
    return f"the job is still running; `trilith job wait {names}` follows it, and `trilith job cancel {names}` stops it"


def describe_job(job: JobEntry) -> str:
    """Return a one-line summary of a job's state and progress."""
    if job.checking:
        progress = f"{plural(job.checked, 'object')} checked"
    elif job.kind == "rename":
        rest = f" of {job.checked:,}" if job.checked > job.counts.changed else ""
        replaced = f", {job.counts.replaced:,} replaced" if job.counts.replaced else ""
        progress = f"{job.counts.changed:,}{rest} moved ({human_bytes(job.counts.bytes)}){replaced}"
    else:
        progress = describe_job_counts(job.counts)
    target = "" if job.kind == "restore" else f" to {job.target}"
    return escape_for_terminal(f"{job.kind} of {job.source}{target}: {job.state}, {progress}")


def print_job(job: JobEntry, *, as_json: bool) -> None:
    """Print the state of a job. Errors and skipped keys go to standard error."""
    if as_json:
        print_json(job)
        return
    click.echo(describe_job(job))
    warn_about_weak_encryption(job.bucket, job.counts)
    if job.error is not None:
        print_message(f"trilith: {escape_for_terminal(job.error)}")
    if job.reasons:
        reasons = ", ".join(f"{count:,} {code}" for code, count in job.reasons.items())
        print_message(f"trilith: {plural(job.counts.skipped, 'key')} skipped ({escape_for_terminal(reasons)}):")
        for skip in job.skipped:
            print_message(f"  {escape_for_terminal(skip.key)}: {skip.code}: {escape_for_terminal(skip.message)}")
        if job.counts.skipped > len(job.skipped):
            print_message(f"  and {job.counts.skipped - len(job.skipped):,} more")


def report_job_outcome(client: HttpClient, job: JobEntry, *, waits: bool, as_json: bool, quiet: bool = False) -> None:
    """Wait for a job if `waits` is set, and print its state. Exit with INCOMPLETE if the job failed, was cancelled or
    skipped a key."""
    job = wait_for_job(client, job, quiet=quiet) if waits else job
    if as_json or not quiet or job.state != "done" or job.counts.skipped:
        print_job(job, as_json=as_json)
    else:
        warn_about_weak_encryption(job.bucket, job.counts)
    if job.state == "running":
        print_message(_job_still_running_hint(job))
    elif job.state != "done" or job.counts.skipped:
        sys.exit(CommandExit.INCOMPLETE)
