"""`trilith target`: the places that the cluster may send events and replicas to."""

import os
import sys
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

import click
import msgspec

from api.cli.grammar import Renamed, Verbs
from api.cli.lag import describe_lag
from api.cli.options import BUCKET, TEXT, NamedCluster, Size, uses_operator_port
from api.cli.output import print_json, say
from api.cli.times import EXAMPLES, read_time
from api.client.http import Client, decode
from api.client.progress import shown
from api.core.events.notifications.schema import (
    WITHOUT_VERSIONING,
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
from cluster.text import human_bytes, human_seconds, plural
from cluster.typed_files import read_required, read_secret, read_text
from metaraft.protocol.targets import LOSSES

_SECRET_VARIABLE = "TRILITH_TARGET_SECRET"  # noqa: S105 - a name
_WORKS = {True: "yes", False: "no", None: "unknown"}


def takes_credentials[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Options for connecting to a target. The command passes them to `credentials_body`."""
    for option in (
        click.option("--certificate", metavar="FILE", help="A client certificate, followed by its key (PEM)."),
        click.option("--ca", metavar="FILE", help="The authorities to trust instead of the system's (PEM)."),
        click.option("--signing-secret-file", metavar="FILE", help="A webhook's whsec_... (default: generated)."),
        click.option(
            "--password-file",
            "secret_file",
            cls=Renamed,
            formerly="--secret-file",
            metavar="FILE",
            help=f"Its password or secret key, or else a token; - for standard input (or {_SECRET_VARIABLE}).",
        ),
        click.option(
            "--login", "user", cls=Renamed, formerly="--user", type=TEXT, help="The name or access key at the target."
        ),
    ):
        function = option(function)
    return function


def credentials_body(
    user: str | None, secret_file: str | None, signing_secret_file: str | None, ca: str | None, certificate: str | None
) -> dict[str, Any]:
    """The fields of a request for the options that were given. An empty name of a file removes the field."""
    files = {"secret": secret_file, "signing_secret": signing_secret_file, "ca": ca, "certificate": certificate}
    body = {"user": user, "secret": os.environ.get(_SECRET_VARIABLE) or None}
    for name, file in files.items():
        if file is not None:
            read = read_secret if name.endswith("secret") else read_text
            body[name] = file and read_required(read, file, name.replace("_", " ")).strip()
    return {name: value for name, value in body.items() if value is not None}


def _takes_settings[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    for option in (
        click.option(
            "--bandwidth", type=Size(), help="Another store: most bytes a second, such as 10MiB; 0: no limit."
        ),
        click.option(
            "--allow-loss",
            type=TEXT,
            metavar="LIST",
            help=f"Another store: what its replicas may lack, of {','.join(LOSSES)}.",
        ),
        click.option("--session-token-file", metavar="FILE", help="Another store: the token of a temporary key."),
        click.option(
            "--addressing",
            type=click.Choice(["path", "virtual"]),
            help="Another store: whether requests name the bucket in the path (default) or in the host.",
        ),
        click.option("--region", type=TEXT, help="Another store: the region of its bucket."),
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
            help="Let this user's buckets use it too, besides root's; * for all. Repeat it for several.",
        ),
    ):
        function = option(function)
    return takes_credentials(function)


def _body(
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
        "session_token": session_token_file and read_required(read_secret, session_token_file, "session token"),
        "virtual_host": addressing and addressing == "virtual",
    }
    return credentials_body(**credentials) | {name: value for name, value in body.items() if value is not None}


@click.group(cls=Verbs)
def target() -> None:
    """Webhooks, brokers and other stores that the cluster sends to."""


@target.command()
@click.argument("name", type=TEXT)
@click.argument("url", type=TEXT)
@_takes_settings
@click.option("--block-writes", is_flag=True, help="At the cap of a feed, refuse writes rather than drop its events.")
@uses_operator_port
def add(name: str, url: str, block_writes: bool, cluster: NamedCluster, as_json: bool, **options: Any) -> None:
    """Add a target, and print its ARN. A generated signing secret is shown only once.

    \b
    URL is one of these; an additional s in the scheme means TLS:
      http://HOST/PATH
      kafka://HOST/TOPIC
      nats://HOST/SUBJECT[?jetstream=off]
      redis://HOST?list=KEY
      amqp://HOST?queue=NAME
      s3+http://HOST/BUCKET  (another store, for `trilith replication add`)
    """
    body = _body(**options) | {"name": name, "url": url, "blocks": block_writes}
    with cluster.operator() as client:
        entry = decode(client.send_json("POST", "/targets", body), TargetEntry)
        _print_stored(entry, as_json=as_json)
        if entry.kind == "s3":
            _warn_of_versioning(client, name)


@target.command("set")
@click.argument("name", type=TEXT)
@click.option("--url", type=TEXT, help="Another URL of the same kind.")
@_takes_settings
@uses_operator_port
def change(name: str, url: str | None, cluster: NamedCluster, as_json: bool, **options: Any) -> None:
    """Change a target, which keeps its undelivered events.

    An empty value removes a setting; for --signing-secret-file it generates a new secret. --allow replaces all users.
    """
    body = _body(**options) | ({} if url is None else {"url": url})
    if not body:
        raise click.UsageError("give at least one option to change")
    _print_stored(decode(cluster.operator().send_json("PUT", target_path(name), body), TargetEntry), as_json=as_json)


@target.command("list")
@uses_operator_port
def show(cluster: NamedCluster, as_json: bool) -> None:
    """List the targets, with the lag and the last error of each bucket."""
    with cluster.operator() as client:
        found = list_targets(client)
        links = _links(client) if any(one.kind == "s3" for one in found.targets) else []
    if as_json:
        print_json({"targets": found.targets} | ({"replication": links} if links else {}))
        return
    if not found.targets:
        say("there is no target; `trilith target add NAME URL` adds one")
    for one in found.targets:
        notes = [f"for {', '.join(one.allow)}", *(["blocks writes at the cap"] if one.blocks else [])]
        notes += [f"at most {human_bytes(one.bytes_per_s)}/s"] if one.bytes_per_s else []
        notes += ["MinIO's format"] if one.format == "minio" else []
        notes += ["virtual host"] if one.virtual_host else []
        notes += [f"replicas may lack {', '.join(one.losses)}"] if one.losses else []
        click.echo(shown(f"{one.name}  {one.arn}  {one.url}  ({'; '.join(notes)})"))
        for delivery in one.buckets:
            click.echo(shown(f"  {delivery.bucket}: {describe_delivery(delivery)}"))
        for link in (link for link in links if link.target == one.name):
            click.echo(shown(f"  {link.bucket}: {link.error or describe_lag(link)}"))


def _links(client: Client) -> list[LinkState]:
    """The state of all replication; none for a key that may not read the status."""
    try:
        status = decode(client.call("GET", "/status"), dict[str, Any])
    except Refused:
        return []
    return msgspec.convert(status.get("replication") or [], list[LinkState])


@target.command("test")
@click.argument("name", type=TEXT)
@uses_operator_port
def try_out(name: str, cluster: NamedCluster, as_json: bool) -> None:
    """Send a test event to a target, or find out what another store can do."""
    result = try_target(cluster.operator(), name)
    if as_json:
        print_json(result)
    elif result.ok:
        click.echo(f"{shown(name)} passed the test in {1000 * result.seconds:.0f} ms")
        for one in result.abilities or ():
            click.echo(shown(f"  {one.name:<11} {_WORKS[one.works]}{one.note and f': {one.note}'}"))
    if result.warning:
        say(f"warning: {shown(result.warning)}")
    if not result.ok:
        say(f"trilith: TargetFailed: {shown(result.error)}")
        sys.exit(CommandExit.UNAVAILABLE)


@target.command("remove")
@click.argument("name", type=TEXT)
@click.option("--force", is_flag=True, help="Also remove its notification rules, and give up their undelivered events.")
@uses_operator_port
def remove(name: str, force: bool, cluster: NamedCluster, as_json: bool) -> None:
    """Remove a target that no bucket uses."""
    with cluster.operator() as client:
        try:
            client.call("DELETE", target_path(name), query={"force": str(force).lower()}).body()
        except Refused as error:
            if error.code != "TargetInUse" or force:
                raise
            advice = "`trilith target list` names them, and --force removes their notification rules too"
            raise Refused(error.code, f"{error.message}; {advice}", detail=error.detail) from None
    if as_json:
        print_json({"name": name, "removed": True})
    else:
        click.echo(f"removed {shown(name)}")


@target.command()
@click.argument("name", type=TEXT)
@click.option("--since", type=TEXT, required=True, metavar="TIME", help="Such as 2h, or 2030-01-31T12:00Z.")
@click.option("--bucket", type=BUCKET, help="Only the events of this bucket.")
@uses_operator_port
def replay(name: str, since: str, bucket: str | None, cluster: NamedCluster, as_json: bool) -> None:
    """Send the events since a time again, with their previous ids."""
    if (since_ms := read_time(since, takes_day=True)) is None:
        raise click.UsageError(f"--since {since!r} is not a time such as {EXAMPLES}")
    since = iso_time(since_ms)
    with cluster.operator() as client:
        body = {"since": since, "bucket": bucket or ""}
        moved = decode(client.send_json("POST", f"{target_path(name)}/replay", body, idempotent=False), MovedList)
    if as_json:
        print_json(moved)
        return
    for one in moved.buckets:
        start = f"{one.begins}, where its feed begins" if one.begins else shown(since)
        click.echo(f"{one.bucket}: sending the events since {start}")


@target.command()
@click.argument("name", type=TEXT)
@click.option("--bucket", type=BUCKET, help="Only in this bucket.")
@click.option("--all", "everything", is_flag=True, help="All undelivered events.")
@uses_operator_port
def skip(name: str, bucket: str | None, everything: bool, cluster: NamedCluster, as_json: bool) -> None:
    """Give up the oldest event that a target keeps rejecting, in each bucket."""
    with cluster.operator() as client:
        body = {"all": everything, "bucket": bucket or ""}
        moved = decode(client.send_json("POST", f"{target_path(name)}/skip", body, idempotent=False), MovedList)
    if as_json:
        print_json(moved)
        return
    if not moved.buckets:
        click.echo(f"nothing was skipped: no event of {shown(name)} is {'undelivered' if everything else 'failing'}")
    for one in moved.buckets:
        what = f"{plural(one.changes, 'change')}, beginning with one of {shown(one.key)}"
        click.echo(f"{one.bucket}: skipped {what if one.changes else 'the notice of a gap'}")


def target_path(name: str) -> str:
    return f"/targets/{quote(name, safe='')}"


def list_targets(client: Client) -> TargetList:
    return decode(client.call("GET", "/targets"), TargetList)


def try_target(client: Client, name: str) -> Tested:
    return decode(client.send_json("POST", f"{target_path(name)}/test", {}), Tested)


def describe_delivery(delivery: Delivery) -> str:
    """The state of one bucket's notifications."""
    parts = [f"{delivery.delivered:,} delivered"]
    parts += [f"{delivery.lag:,} waiting, the oldest for {human_seconds(delivery.lag_s)}"] if delivery.lag else []
    parts += [f"{delivery.missed:,} skipped or dropped"] if delivery.missed else []
    if delivery.error:
        parts.append(f"{'failing' if delivery.failing else f'last error at {delivery.error_time}'}: {delivery.error}")
    return "; ".join(parts)


def say_signing_secret(entry: TargetEntry) -> None:
    """Show a generated secret."""
    if entry.signing_secret:
        say(f"signing secret, shown only now: {entry.signing_secret}")


def _warn_of_versioning(client: Client, name: str) -> None:
    """The target is stored already, so a failed test does not fail the command."""
    try:
        result = try_target(client, name)
    except TrilithError as error:
        result = Tested(False, 0, error.message)
    unread = f"the versioning of the target's bucket cannot be read ({result.error}). {WITHOUT_VERSIONING}"
    if warning := result.warning if result.ok else unread:
        say(f"warning: {shown(warning)}")


def _print_stored(entry: TargetEntry, *, as_json: bool) -> None:
    """Standard output has only the ARN, for scripts."""
    if as_json:
        print_json(entry)
    else:
        click.echo(entry.arn)
        say_signing_secret(entry)
