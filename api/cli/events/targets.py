"""`trilith target`: manages the destinations of notifications and bucket replication."""

import os
import sys
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

import click
import msgspec

from api.cli.grammar import CommandGroup
from api.cli.lag import describe_replication_lag
from api.cli.options import BUCKET, TEXT, SelectedCluster, SizeType, uses_operator_port
from api.cli.output import print_json, print_message
from api.cli.times import TIME_EXAMPLES, parse_time_and_print_interpretation
from api.client.progress import escape_for_terminal
from api.core.events.notifications.schema import (
    UNVERSIONED_TARGET_WARNING,
    Delivery,
    MovedList,
    TargetEntry,
    TargetList,
    Tested,
)
from api.core.operations.replication.states import LinkState
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused, TrilithError
from cluster.exit_codes import CommandExit
from cluster.input_files import read_nonempty_file, read_secret, read_text
from cluster.text import human_bytes, human_seconds, plural
from metaraft.protocol.targets import DROPPABLE_PROPERTIES
from trilith._client.http import HttpClient, decode

_SECRET_VARIABLE = "TRILITH_TARGET_SECRET"  # noqa: S105 - the name of an environment variable, not a secret
_SUPPORT_LABELS = {True: "yes", False: "no", None: "unknown"}


def target_credential_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Add the options for a target's credentials to a command. The command passes their values to
    `credential_request_fields`."""
    for option in (
        click.option("--certificate", metavar="FILE", help="A client certificate, followed by its key (PEM)."),
        click.option("--ca", metavar="FILE", help="CA certificates to trust instead of the system's (PEM)."),
        click.option(
            "--signing-secret-file",
            metavar="FILE",
            help="File with the webhook's signing secret, whsec_... (default: a generated secret).",
        ),
        click.option(
            "--password-file",
            "secret_file",
            metavar="FILE",
            help=f"File with the target's password, secret key or token; - for standard input (or {_SECRET_VARIABLE}).",
        ),
        click.option(
            "--login",
            "user",
            type=TEXT,
            help="User name or access key for signing in to the target.",
        ),
    ):
        function = option(function)
    return function


def credential_request_fields(
    user: str | None, secret_file: str | None, signing_secret_file: str | None, ca: str | None, certificate: str | None
) -> dict[str, Any]:
    """Return the request fields for the credential options that were given. An empty file name clears the field."""
    files = {"secret": secret_file, "signing_secret": signing_secret_file, "ca": ca, "certificate": certificate}
    body = {"user": user, "secret": os.environ.get(_SECRET_VARIABLE) or None}
    for name, file in files.items():
        if file is not None:
            read = read_secret if name.endswith("secret") else read_text
            body[name] = file and read_nonempty_file(read, file, name.replace("_", " ")).strip()
    return {name: value for name, value in body.items() if value is not None}


def _target_setting_options[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    for option in (
        click.option(
            "--bandwidth",
            type=SizeType(),
            help="For an S3 target: maximum bytes per second, such as 10MiB; 0 for no limit.",
        ),
        click.option(
            "--allow-loss",
            type=TEXT,
            metavar="LIST",
            help=f"For an S3 target: what the replicated objects may lose, from {','.join(DROPPABLE_PROPERTIES)}.",
        ),
        click.option(
            "--session-token-file",
            metavar="FILE",
            help="For an S3 target: file with the session token of a temporary key.",
        ),
        click.option(
            "--addressing",
            type=click.Choice(["path", "virtual"]),
            help="For an S3 target: put the bucket name in the URL's path (default) or in the host name.",
        ),
        click.option("--region", type=TEXT, help="For an S3 target: the region of its bucket."),
        click.option(
            "--format",
            "message_format",
            type=click.Choice(["aws", "minio"]),
            help="Send events in the format of Amazon S3 (default), or for a receiver that was written for MinIO.",
        ),
        click.option(
            "--allow",
            type=TEXT,
            multiple=True,
            metavar="USER",
            help="Allow this user's buckets to use the target, in addition to root's; * for all users. Repeatable.",
        ),
    ):
        function = option(function)
    return target_credential_options(function)


def _target_request_body(
    allow: tuple[str, ...],
    region: str | None,
    bandwidth: int | None,
    allow_loss: str | None,
    session_token_file: str | None,
    addressing: str | None,
    message_format: str | None,
    **credentials: Any,
) -> dict[str, Any]:
    body = {
        "allow": allow or None,
        "format": message_format,
        "region": region,
        "bytes_per_s": bandwidth,
        "losses": None if allow_loss is None else allow_loss.replace(",", " ").split(),
        "session_token": session_token_file and read_nonempty_file(read_secret, session_token_file, "session token"),
        "virtual_host": addressing and addressing == "virtual",
    }
    return credential_request_fields(**credentials) | {name: value for name, value in body.items() if value is not None}


@click.group(cls=CommandGroup)
def target() -> None:
    """Manage the webhooks, brokers and S3 stores that receive notifications and replicated objects.

    A cluster can have 100 targets, and every host must be able to reach them. An administrator can give any target to a
    bucket, whose owner may then keep it and change the filters of its rules.
    """


@target.command()
@click.argument("name", type=TEXT)
@click.argument("url", type=TEXT)
@_target_setting_options
@click.option(
    "--block-writes",
    is_flag=True,
    help="When a bucket's event backlog reaches its limit, refuse writes instead of dropping events.",
)
@uses_operator_port
def add(name: str, url: str, block_writes: bool, cluster: SelectedCluster, as_json: bool, **options: Any) -> None:
    """Add a target, and print its ARN. A generated signing secret is shown only once.

    Give a password with --password-file, because other users of the host can see the command line. The secrets are
    stored encrypted, but the rest of the URL is not.

    \b
    URL has one of these forms (append s to the scheme for TLS):
      http://HOST/PATH
      kafka://HOST/TOPIC
      nats://HOST/SUBJECT[?jetstream=off]
      redis://HOST?list=KEY
      amqp://HOST?queue=NAME
      s3+http://HOST/BUCKET  (another store, for `trilith replication add`)

    A webhook gets the password as a Bearer token, or with --login as Basic authentication. The URL of Kafka, NATS or
    AMQP may list several servers, separated by commas. An event's id is in the header `id`, or with AMQP in
    `message_id`.

    Kafka: the message key is BUCKET/KEY, so the events of one object share a partition. --login uses SASL PLAIN, unless
    the URL has ?sasl=SCRAM-SHA-256 or SCRAM-SHA-512. The setting outbound.proxy does not apply.

    NATS: a password file without --login holds a token or a .creds file. A stream drops a retried event within its
    duplicate window.

    AMQP: the virtual host is the URL's path, by default /. One full queue pauses the delivery to its whole exchange, so
    give independent queues their own targets. A client certificate without --login uses the mechanism EXTERNAL.

    Redis: a list gets every event. With ?hash=KEY, a hash has the latest event of each existing object.
    """
    body = _target_request_body(**options) | {"name": name, "url": url, "blocks": block_writes}
    with cluster.operator() as client:
        entry = decode(client.send_json("POST", "/targets", body), TargetEntry)
        _print_saved_target(entry, as_json=as_json)
        if entry.kind == "s3":
            _warn_about_target_versioning(client, name)


@target.command("set")
@click.argument("name", type=TEXT)
@click.option("--url", type=TEXT, help="New URL, for the same kind of target.")
@_target_setting_options
@uses_operator_port
def change(name: str, url: str | None, cluster: SelectedCluster, as_json: bool, **options: Any) -> None:
    """Change the settings of a target. Its undelivered events are kept.

    An empty value removes a setting, except that an empty --signing-secret-file generates a new secret. --allow
    replaces the entire list of users.
    """
    body = _target_request_body(**options) | ({} if url is None else {"url": url})
    if not body:
        raise click.UsageError("give at least one option to change")
    _print_saved_target(
        decode(cluster.operator().send_json("PUT", target_api_path(name), body), TargetEntry), as_json=as_json
    )


@target.command("list")
@uses_operator_port
def show(cluster: SelectedCluster, as_json: bool) -> None:
    """List the targets, with the lag and the last error of each bucket."""
    with cluster.operator() as client:
        found = list_targets(client)
        links = _fetch_replication_states(client) if any(one.kind == "s3" for one in found.targets) else []
    if as_json:
        print_json({"targets": found.targets} | ({"replication": links} if links else {}))
        return
    if not found.targets:
        print_message("no targets are configured; `trilith target add NAME URL` adds one")
    for one in found.targets:
        details = [f"for {', '.join(one.allow)}", *(["blocks writes when the backlog is full"] if one.blocks else [])]
        details += [f"at most {human_bytes(one.bytes_per_s)}/s"] if one.bytes_per_s else []
        details += ["MinIO's format"] if one.format == "minio" else []
        details += ["virtual host"] if one.virtual_host else []
        details += [f"replicas may lack {', '.join(one.losses)}"] if one.losses else []
        click.echo(escape_for_terminal(f"{one.name}  {one.arn}  {one.url}  ({'; '.join(details)})"))
        for delivery in one.buckets:
            click.echo(escape_for_terminal(f"  {delivery.bucket}: {describe_event_delivery(delivery)}"))
        for link in (link for link in links if link.target == one.name):
            click.echo(escape_for_terminal(f"  {link.bucket}: {link.error or describe_replication_lag(link)}"))


def _fetch_replication_states(client: HttpClient) -> list[LinkState]:
    """Fetch the replication state of all buckets. Return an empty list if the access key may not read the status."""
    try:
        status = decode(client.call("GET", "/status"), dict[str, Any])
    except Refused:
        return []
    return msgspec.convert(status.get("replication") or [], list[LinkState])


@target.command("test")
@click.argument("name", type=TEXT)
@uses_operator_port
def try_out(name: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Send a test event to a target. For an S3 target, test which features the store supports."""
    result = run_target_test(cluster.operator(), name)
    if as_json:
        print_json(result)
    elif result.ok:
        click.echo(f"{escape_for_terminal(name)} passed the test in {1000 * result.seconds:.0f} ms")
        for one in result.abilities or ():
            click.echo(
                escape_for_terminal(f"  {one.name:<11} {_SUPPORT_LABELS[one.works]}{one.note and f': {one.note}'}")
            )
    if result.warning:
        print_message(f"warning: {escape_for_terminal(result.warning)}")
    if not result.ok:
        print_message(f"trilith: TargetFailed: {escape_for_terminal(result.error)}")
        sys.exit(CommandExit.UNAVAILABLE)


@target.command("remove")
@click.argument("name", type=TEXT)
@click.option(
    "--force",
    is_flag=True,
    help="Also remove the notification rules that use the target, and discard their undelivered events.",
)
@uses_operator_port
def remove(name: str, force: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove a target that no bucket and no backup uses."""
    with cluster.operator() as client:
        try:
            client.call("DELETE", target_api_path(name), query={"force": str(force).lower()}).body()
        except Refused as error:
            if error.code != "TargetInUse" or force:
                raise
            advice = "`trilith target list` shows these buckets, and --force removes their notification rules too"
            raise Refused(error.code, f"{error.message}; {advice}", detail=error.detail) from None
    if as_json:
        print_json({"name": name, "removed": True})
    else:
        click.echo(f"removed {escape_for_terminal(name)}")


@target.command()
@click.argument("name", type=TEXT)
@click.option(
    "--since",
    type=TEXT,
    required=True,
    metavar="TIME",
    help="Resend events from this time on, such as 2h or 2030-01-31T12:00Z.",
)
@click.option("--bucket", type=BUCKET, help="Only the events of this bucket.")
@uses_operator_port
def replay(name: str, since: str, bucket: str | None, cluster: SelectedCluster, as_json: bool) -> None:
    """Resend the events since a given time, with their original ids."""
    if (since_ms := parse_time_and_print_interpretation(since, allows_date_only=True)) is None:
        raise click.UsageError(f"--since {since!r} is not a time such as {TIME_EXAMPLES}")
    since = iso_time(since_ms)
    with cluster.operator() as client:
        body = {"since": since, "bucket": bucket or ""}
        moved = decode(client.send_json("POST", f"{target_api_path(name)}/replay", body, idempotent=False), MovedList)
    if as_json:
        print_json(moved)
        return
    for one in moved.buckets:
        start = f"{one.begins}, the time of the oldest retained event" if one.begins else escape_for_terminal(since)
        click.echo(f"{one.bucket}: sending the events since {start}")


@target.command()
@click.argument("name", type=TEXT)
@click.option("--bucket", type=BUCKET, help="Skip events only in this bucket.")
@click.option("--all", "everything", is_flag=True, help="Skip all undelivered events.")
@uses_operator_port
def skip(name: str, bucket: str | None, everything: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """In each bucket, skip the oldest event that the target keeps rejecting.

    A rejected event blocks the later events of its key. Once 10,000 events of a bucket wait behind rejected events, its
    other keys wait too.
    """
    with cluster.operator() as client:
        body = {"all": everything, "bucket": bucket or ""}
        moved = decode(client.send_json("POST", f"{target_api_path(name)}/skip", body, idempotent=False), MovedList)
    if as_json:
        print_json(moved)
        return
    if not moved.buckets:
        click.echo(
            f"nothing was skipped: no event of {escape_for_terminal(name)} is "
            f"{'undelivered' if everything else 'failing'}"
        )
    for one in moved.buckets:
        what = f"{plural(one.changes, 'change')}, starting with a change of {escape_for_terminal(one.key)}"
        click.echo(f"{one.bucket}: skipped {what if one.changes else 'the notice about dropped events'}")


def target_api_path(name: str) -> str:
    return f"/targets/{quote(name, safe='')}"


def list_targets(client: HttpClient) -> TargetList:
    return decode(client.call("GET", "/targets"), TargetList)


def run_target_test(client: HttpClient, name: str) -> Tested:
    return decode(client.send_json("POST", f"{target_api_path(name)}/test", {}), Tested)


def describe_event_delivery(delivery: Delivery) -> str:
    """Return a line with one bucket's counts of delivered, waiting and missed events, and the last error."""
    parts = [f"{delivery.delivered:,} delivered"]
    parts += [f"{delivery.lag:,} waiting, the oldest for {human_seconds(delivery.lag_s)}"] if delivery.lag else []
    parts += [f"{delivery.missed:,} skipped or dropped"] if delivery.missed else []
    if delivery.error:
        parts.append(f"{'failing' if delivery.failing else f'last error at {delivery.error_time}'}: {delivery.error}")
    return "; ".join(parts)


def print_signing_secret(entry: TargetEntry) -> None:
    """Print the target's signing secret, if the server has just generated one."""
    if entry.signing_secret:
        print_message(f"signing secret, shown only once: {entry.signing_secret}")


def _warn_about_target_versioning(client: HttpClient, name: str) -> None:
    """Test a new S3 target and print any warning about its versioning. A failed test does not fail the command, because
    the target is already saved."""
    try:
        result = run_target_test(client, name)
    except TrilithError as error:
        result = Tested(False, 0, error.message)
    unread = f"the versioning of the target's bucket cannot be read ({result.error}). {UNVERSIONED_TARGET_WARNING}"
    if warning := result.warning if result.ok else unread:
        print_message(f"warning: {escape_for_terminal(warning)}")


def _print_saved_target(entry: TargetEntry, *, as_json: bool) -> None:
    """Print the saved target. Standard output gets only the ARN (or JSON), so that scripts can capture it."""
    if as_json:
        print_json(entry)
    else:
        click.echo(entry.arn)
        print_signing_secret(entry)
