"""`trilith notification`: manages the notification rules of a bucket. Adding a rule for a new URL also creates the
target."""

import hashlib
import re
from contextlib import suppress
from typing import Any
from urllib.parse import quote

import click
import msgspec

from api.cli.events.targets import (
    credential_request_fields,
    list_targets,
    print_signing_secret,
    run_target_test,
    target_api_path,
    target_credential_options,
)
from api.cli.grammar import CommandGroup
from api.cli.options import BUCKET, TEXT, SelectedCluster, partial_name_option, uses_operator_port, warn
from api.cli.output import print_json, print_message
from api.client.progress import escape_for_terminal
from api.client.value_warnings import prefix_warning, suffix_warning
from api.core.events.notifications.rules import is_supported_event
from api.core.events.notifications.schema import EVENT_ALIASES, RuleEntry, RuleList, TargetEntry, default_rule_id
from cluster.errors import Refused, TrilithError
from trilith._client.http import HttpClient, decode
from trilith._protocol.folder_names import KeySelection

_URL_CREDENTIALS = re.compile(r"(?<=://)[^/?#]*@")


@click.group(cls=CommandGroup)
def notification() -> None:
    """Send the events of a bucket to a webhook or a broker."""


@notification.command("list")
@click.argument("bucket", type=BUCKET)
@uses_operator_port
def show(bucket: str, cluster: SelectedCluster, as_json: bool) -> None:
    """List the notification rules of BUCKET."""
    _print_rules(bucket, decode(cluster.operator().call("GET", _rules_path(bucket)), RuleList), as_json=as_json)


@notification.command()
@click.argument("bucket", type=BUCKET)
@click.argument("place", metavar="URL|TARGET", type=TEXT)
@click.option(
    "--events",
    type=TEXT,
    default="created,removed,expired",
    show_default=True,
    help=f"Comma-separated events: any of {','.join(EVENT_ALIASES)}, or S3 event types such as s3:ObjectCreated:Copy.",
)
@click.option("--prefix", type=TEXT, default="", help="Send events only for this folder, such as uploads/.")
@partial_name_option
@click.option("--suffix", type=TEXT, default="", help="Send events only for keys with this suffix.")
@target_credential_options
@uses_operator_port
def add(
    bucket: str,
    place: str,
    events: str,
    prefix: str,
    is_partial: bool,
    suffix: str,
    cluster: SelectedCluster,
    as_json: bool,
    **credentials: Any,
) -> None:
    """Send the events of BUCKET to a URL or a target.

    For a new URL, the command creates a target and shows its signing secret only once.
    """
    prefix = KeySelection(prefix, is_partial).rule_prefix()
    client, path = cluster.operator(), _rules_path(bucket)
    client.call("GET", path).body()  # fails for a missing bucket before a target is created
    types = tuple(EVENT_ALIASES.get(word.strip(), word.strip()) for word in events.split(","))
    entry, is_new = _find_or_create_target(client, place, credential_request_fields(**credentials))
    rule = RuleEntry(default_rule_id(entry.name, prefix, suffix), entry.name, types, prefix, suffix)
    found = _add_notification_rule(client, path, rule, is_new=is_new)
    if not as_json:
        print_signing_secret(entry)
    warn(prefix_warning(prefix) or suffix_warning(suffix))
    if entry.format != "minio":
        _send_test_event(client, entry.name)
    _print_rules(bucket, found, as_json=as_json, target=entry.name, arn=entry.arn, signing_secret=entry.signing_secret)


@notification.command()
@click.argument("bucket", type=BUCKET)
@click.argument("rule_id", metavar="ID", type=TEXT)
@uses_operator_port
def remove(bucket: str, rule_id: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove the rule ID of BUCKET.

    If that was the bucket's last rule for a target, the events that are queued for the target are dropped.
    """
    response = cluster.operator().call("DELETE", _rules_path(bucket), query={"id": rule_id})
    _print_rules(bucket, decode(response, RuleList), as_json=as_json)


def _rules_path(bucket: str) -> str:
    return f"/notifications/{quote(bucket, safe='')}"


def _print_rules(bucket: str, found: RuleList, *, as_json: bool, **added: object) -> None:
    """Print the rules of a bucket. JSON also has those fields of `added` that have a value."""
    if as_json:
        print_json({name: value for name, value in added.items() if value} | {"rules": found.rules})
        return
    for one in found.rules:
        keys = f" of {one.prefix}*{one.suffix}" if one.prefix or one.suffix else ""
        named = [event if is_supported_event(event) else f"{event} (never sent)" for event in one.events]
        click.echo(escape_for_terminal(f"{one.id}: {', '.join(named)}{keys} -> {one.target}"))
    if not found.rules:
        click.echo(f"{escape_for_terminal(bucket)} sends no notifications")


def _find_or_create_target(
    client: HttpClient, name_or_url: str, credentials: dict[str, Any]
) -> tuple[TargetEntry, bool]:
    """Find the target with this name, ARN or URL, or create a target for a new URL. Return the target and whether it is
    new."""
    url, known = _URL_CREDENTIALS.sub("", name_or_url, count=1), list_targets(client).targets
    for entry in known:
        if url in (entry.name, entry.arn, entry.url):
            if credentials or url != name_or_url:
                message = f"the target {entry.name} exists; `trilith target set {entry.name}` changes its credentials"
                raise Refused("TargetExists", message)
            return entry, False
    if "://" not in name_or_url:
        message = f"{name_or_url!r} is neither a URL nor a target; `trilith target list` shows the targets"
        raise Refused("NoSuchTarget", message, detail={"status": "404"})
    host = re.sub(r"[^A-Za-z0-9]+", "-", re.split("[/?]", url.partition("://")[2])[0]).strip("-")
    name = f"{host[:40] or 'target'}-{_short_hash(url)}"
    return decode(
        client.send_json("POST", "/targets", credentials | {"name": name, "url": name_or_url}), TargetEntry
    ), True


def _add_notification_rule(client: HttpClient, path: str, rule: RuleEntry, *, is_new: bool) -> RuleList:
    try:
        return decode(client.send_json("POST", path, msgspec.structs.asdict(rule)), RuleList)
    except Refused:
        if is_new:  # the rule was not added, so delete the target created for it, whose signing secret was never shown
            with suppress(TrilithError):
                client.call("DELETE", target_api_path(rule.target)).body()
        raise


def _send_test_event(client: HttpClient, name: str) -> None:
    """Send a test event to the target. A failure only prints a warning, because the receiver may not have the signing
    secret yet."""
    with suppress(TrilithError):
        if error := run_target_test(client, name).error:
            print_message(
                "warning: the test event failed; events are queued until the target accepts them: "
                f"{escape_for_terminal(error)}"
            )


def _short_hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:6]
