"""`trilith lock`: object lock of buckets, and the retention and legal holds of versions."""

import time
from collections.abc import Callable, Iterator
from typing import Any

import click

from api.cli.grammar import CommandGroup
from api.cli.objects.buckets import describe_object_lock, put_json
from api.cli.options import (
    BUCKET,
    SelectedCluster,
    bypass_option,
    parse_object_or_prefix,
    partial_name_option,
    uses_object_port,
    version_option,
    yes_option,
)
from api.cli.output import SkippedObjects, confirm, print_json, print_message
from api.cli.shell.names import complete_bucket, complete_object_name
from api.cli.times import parse_future_time_option
from api.client import names
from api.client.progress import escape_for_terminal
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused
from cluster.text import plural
from metaraft.protocol.locks import RETENTION_DAYS_MAX, RETENTION_YEARS_MAX, DefaultRetention, RetentionMode
from trilith._client import listings, objects
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path, version_query

_version_option = version_option()
_recursive_option = click.option(
    "-r", "--recursive", is_flag=True, help="Apply to all versions of all keys below BUCKET/PREFIX."
)
_days_option = click.option(
    "--days", type=click.IntRange(1, RETENTION_DAYS_MAX), help="Length of the retention in days."
)
_years_option = click.option(
    "--years", type=click.IntRange(1, RETENTION_YEARS_MAX), help="Length of the retention in years."
)
_compliance_option = click.option(
    "--compliance", is_flag=True, help="Use compliance mode, which nobody can bypass (default: governance mode)."
)


@click.group(cls=CommandGroup)
def lock() -> None:
    """Protect object versions from deletion, with a retention period or a legal hold."""


@lock.command()
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@_days_option
@_years_option
@_compliance_option
@yes_option
@uses_object_port
def enable(
    bucket: str,
    days: int | None,
    years: int | None,
    compliance: bool,
    yes: bool,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Permanently enable object lock and versioning for BUCKET.

    With --days or --years, each new version gets that retention. Existing versions do not change.
    """
    if (days and years) or (compliance and not (days or years)):
        raise click.UsageError("give either --days or --years")
    path = bucket_path(bucket)
    default = {"mode": _retention_mode(compliance), "days": days or 0, "years": years or 0} if days or years else None
    found = decode(cluster.client().call("GET", f"{path}/lock"), dict[str, Any])
    if not yes and (compliance or not found["enabled"]):
        if not found["enabled"]:
            print_message(f"Object lock and versioning of {escape_for_terminal(bucket)} can never be turned off again.")
        if compliance:
            print_message("Nobody can delete a version under compliance retention, or shorten that retention.")
        confirm()
    with cluster.client() as client:
        if not found["enabled"]:
            put_json(client, f"{path}/versioning", versioning="enabled").body()
        if default or not found["enabled"]:
            found = decode(put_json(client, f"{path}/lock", default=default), dict[str, Any])
    _print_bucket_lock(bucket, found, as_json=as_json)


@lock.command()
@click.argument("name", metavar="BUCKET[/KEY]", shell_complete=complete_object_name)
@_version_option
@uses_object_port
def show(name: str, version: str | None, cluster: SelectedCluster, as_json: bool) -> None:
    """Show the default retention of a bucket, or the retention and legal hold of an object."""
    where = names.parse_name(name) if version is None else names.parse_name_with_key(name, version)
    with cluster.client() as client:
        if not where.key:
            found = decode(client.call("GET", f"{bucket_path(where.bucket)}/lock"), dict[str, Any])
            _print_bucket_lock(where.bucket, found, as_json=as_json)
            return
        found = objects.stat(client, where)
    if found.get("lock_hidden"):
        message = f"reading the lock of {name} needs the permissions s3:GetObjectRetention and s3:GetObjectLegalHold"
        raise Refused("AccessDenied", message, detail={"status": "403"})
    retention, hold = found.get("retention"), found.get("legal_hold", False)
    if as_json:
        print_json({"name": name, "version_id": found["version_id"], "retention": retention, "legal_hold": hold})
        return
    click.echo(
        escape_for_terminal(
            f"{retention['mode'].lower()} retention until {retention['until']}" if retention else "no retention"
        )
    )
    click.echo("legal hold" if hold else "no legal hold")


@lock.command("set")
@click.argument("name", metavar="BUCKET/KEY", shell_complete=complete_object_name)
@_days_option
@_years_option
@click.option(
    "--until", metavar="TIME", help="End of the retention, such as 2040-01-31. Without a time zone, local time is used."
)
@_compliance_option
@bypass_option
@_recursive_option
@partial_name_option
@_version_option
@yes_option
@uses_object_port
def set_retention(
    name: str,
    days: int | None,
    years: int | None,
    until: str | None,
    compliance: bool,
    bypass: bool,
    recursive: bool,
    is_partial: bool,
    version: str | None,
    yes: bool,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Set or extend the retention of an object. --days and --years count from now.

    To extend a retention in compliance mode, give --compliance again. To shorten a retention in governance mode, or to
    change its mode, give --bypass.
    """
    if sum(given is not None for given in (days, years, until)) != 1:
        raise click.UsageError("give one of --days, --years and --until")
    where, mode = (
        parse_object_or_prefix(name, version, recursive=recursive, is_partial=is_partial),
        _retention_mode(compliance),
    )
    period = DefaultRetention(mode, days or 0, years or 0)
    until_ms = (
        period.retention_starting_at_time(int(time.time()) * 1000).until_ms
        if until is None
        else parse_future_time_option("--until", until)
    )
    end = iso_time(until_ms)
    if compliance and not yes:
        print_message(f"Nobody can delete {escape_for_terminal(name)} before {end}, or shorten this retention.")
        confirm()

    def change(client: HttpClient, one: names.Name) -> None:
        path, query = f"{bucket_path(one.bucket)}/retention", _object_lock_query_params(one, bypass=bypass)
        put_json(client, path, query, mode=mode, until=end).body()

    with cluster.client() as client:
        done = f"set {mode.lower()} retention until {end} on"
        _apply_lock_change_to_versions(client, where, change, done, recursive=recursive, as_json=as_json)


@lock.command()
@click.argument("name", metavar="BUCKET[/KEY]", shell_complete=complete_object_name)
@bypass_option
@_recursive_option
@partial_name_option
@_version_option
@uses_object_port
def clear(
    name: str,
    bypass: bool,
    recursive: bool,
    is_partial: bool,
    version: str | None,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Remove the default retention of a bucket, or the retention of an object."""

    def change(client: HttpClient, one: names.Name) -> None:
        client.call(
            "DELETE", f"{bucket_path(one.bucket)}/retention", query=_object_lock_query_params(one, bypass=bypass)
        ).body()

    # A trailing slash without a key probably comes from an unset variable in a script, as in BUCKET/$KEY.
    if name.endswith("/") and not recursive and not names.parse_name(name).key:
        raise click.UsageError(
            "the key is missing; to remove the default retention, give the bucket without a trailing slash"
        )
    with cluster.client() as client:
        if recursive or is_partial or version is not None or (where := names.parse_name(name)).key:
            where = parse_object_or_prefix(name, version, recursive=recursive, is_partial=is_partial)
            _apply_lock_change_to_versions(
                client, where, change, "removed the retention of", recursive=recursive, as_json=as_json
            )
            return
        path = f"{bucket_path(where.bucket)}/lock"
        found = decode(client.call("GET", path), dict[str, Any])
        # Send the PUT only if there is a default retention to remove, because the PUT would enable object lock on a
        # bucket that lacks it.
        if found["default"]:
            found = decode(put_json(client, path, default=None), dict[str, Any])
    _print_bucket_lock(where.bucket, found, as_json=as_json)


def _add_legal_hold_command(command_name: str, method: str, done: str, text: str) -> None:
    @lock.command(command_name, help=text)
    @click.argument("name", metavar="BUCKET/KEY", shell_complete=complete_object_name)
    @_recursive_option
    @partial_name_option
    @_version_option
    @uses_object_port
    def change_hold(
        name: str, recursive: bool, is_partial: bool, version: str | None, cluster: SelectedCluster, as_json: bool
    ) -> None:
        def change(client: HttpClient, one: names.Name) -> None:
            client.call(
                method, f"{bucket_path(one.bucket)}/hold", query=_object_lock_query_params(one, bypass=False)
            ).body()

        where = parse_object_or_prefix(name, version, recursive=recursive, is_partial=is_partial)
        _apply_lock_change_to_versions(cluster.client(), where, change, done, recursive=recursive, as_json=as_json)


_add_legal_hold_command(
    "hold", "PUT", "set a legal hold on", "Set a legal hold on an object. The hold lasts until `trilith lock release`."
)
_add_legal_hold_command("release", "DELETE", "lifted the legal hold of", "Lift the legal hold of an object.")


def _retention_mode(compliance: bool) -> RetentionMode:
    return "COMPLIANCE" if compliance else "GOVERNANCE"


def _object_lock_query_params(name: names.Name, *, bypass: bool) -> dict[str, str]:
    return {"key": name.key, **version_query(name), **({"bypass": "true"} if bypass else {})}


def _apply_lock_change_to_versions(
    client: HttpClient,
    where: names.Name,
    change: Callable[[HttpClient, names.Name], None],
    done: str,
    *,
    recursive: bool,
    as_json: bool,
) -> None:
    """Apply `change` to one version, or with `recursive` to all versions below a prefix. In a recursive run, a locked
    version does not stop the others."""
    changed, skipped = 0, SkippedObjects("could not be changed")
    for one in _versions_below_prefix(client, where) if recursive else (where,):
        try:
            change(client, one)
            changed += 1
        except Refused as error:
            if not recursive or error.code not in ("ObjectLocked", "AccessDenied", "NoSuchVersion"):
                raise
            skipped.errors[f"{one.bucket}/{one.key} version {one.version}"] = error
    if as_json:
        print_json({"changed": changed, "failed": skipped.as_json()})
    else:
        click.echo(f"{done} {plural(changed, 'version') if recursive else escape_for_terminal(str(where))}")
    skipped.exit_if_any_skipped()


def _versions_below_prefix(client: HttpClient, prefix: names.Name) -> Iterator[names.Name]:
    versions = listings.select_versions(client, prefix)
    return (names.Name(prefix.bucket, one.key, one.version_id) for one in versions if not one.delete_marker)


def _print_bucket_lock(bucket: str, found: dict[str, Any], *, as_json: bool) -> None:
    print_json({"bucket": bucket, **found}) if as_json else click.echo(describe_object_lock(found))
