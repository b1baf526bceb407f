"""`trilith job`: lists, follows and cancels the jobs that restore, clone and rename."""

from collections.abc import Iterator

import click

from api.cli.grammar import CommandGroup
from api.cli.jobs.following import describe_job, job_api_path, print_job, report_job_outcome
from api.cli.options import BUCKET, SelectedCluster, uses_object_port
from api.cli.output import print_json, print_message
from api.cli.shell.names import complete_bucket
from api.client.progress import escape_for_terminal
from api.protocols.rest.jobs_schema import JobEntry, JobList
from cluster.errors import suppress_refused
from trilith._client import listings
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path

_bucket_argument = click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
_id_argument = click.argument("job_id", metavar="ID", type=click.IntRange(min=1))


@click.group(cls=CommandGroup)
def job() -> None:
    """Monitor and cancel restores, clones and large renames.

    These jobs run in the cluster, so they continue after the command that started them has exited.

    At most 8 jobs run in a bucket and 64 in a cluster, and never two on the same objects. If a job cannot change an
    object, it skips the object, and `trilith job show` has the reason. Fix the cause and run the command again, which
    processes only the remaining objects.
    """


@job.command("list")
@click.argument("bucket", type=BUCKET, required=False, shell_complete=complete_bucket)
@uses_object_port
def list_jobs(bucket: str | None, cluster: SelectedCluster, as_json: bool) -> None:
    """List the running and recently finished jobs of a bucket, or of all your buckets."""
    with cluster.client() as client:
        found = _list_bucket_jobs(client, bucket) if bucket else _list_all_jobs(client)
        by_id = {one.id: one for one in found}  # removes duplicates: a job that involves two buckets is listed by both
    jobs = [by_id[job_id] for job_id in sorted(by_id)]
    if as_json:
        print_json(JobList(jobs))
        return
    for one in jobs:
        click.echo(
            f"{escape_for_terminal(one.bucket)} {one.id}  {one.started[:19]}Z  {escape_for_terminal(one.started_by)}  "
            f"{describe_job(one)}"
        )
    if not jobs:
        print_message("no jobs")


def _list_bucket_jobs(client: HttpClient, bucket: str) -> list[JobEntry]:
    return decode(client.call("GET", f"{bucket_path(bucket)}/jobs"), JobList).jobs


def _list_all_jobs(client: HttpClient) -> Iterator[JobEntry]:
    """Yield the jobs of all buckets. Skip buckets that the access key may not read or that were just deleted."""
    for entry in list(listings.list_buckets(client)):
        with suppress_refused("AccessDenied", "NoSuchBucket"):
            yield from _list_bucket_jobs(client, entry.name)


@job.command()
@_bucket_argument
@_id_argument
@uses_object_port
def show(bucket: str, job_id: int, cluster: SelectedCluster, as_json: bool) -> None:
    """Show the progress of a job, and the keys that it has skipped."""
    print_job(decode(cluster.client().call("GET", job_api_path(bucket, job_id)), JobEntry), as_json=as_json)


@job.command()
@_bucket_argument
@_id_argument
@uses_object_port
def wait(bucket: str, job_id: int, cluster: SelectedCluster, as_json: bool) -> None:
    """Wait for a job to finish. The exit code is 8 if the job failed, was cancelled or skipped keys."""
    with cluster.client() as client:
        report_job_outcome(
            client, decode(client.call("GET", job_api_path(bucket, job_id)), JobEntry), waits=True, as_json=as_json
        )


@job.command()
@_bucket_argument
@_id_argument
@uses_object_port
def cancel(bucket: str, job_id: int, cluster: SelectedCluster, as_json: bool) -> None:
    """Cancel a job. The changes that it has already made are kept."""
    print_job(decode(cluster.client().call("DELETE", job_api_path(bucket, job_id)), JobEntry), as_json=as_json)
