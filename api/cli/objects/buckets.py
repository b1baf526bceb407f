"""`trilith bucket`: creates, shows, changes and removes buckets."""

import shlex
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import click
import msgspec

from api.cli.bucket_snapshots import settings
from api.cli.bucket_snapshots.removal import check_may_remove_snapshots, remove_bucket_with_snapshots
from api.cli.objects import sharing
from api.cli.objects.bucket_changes import BucketChanges, bucket_setting_options
from api.cli.objects.bucket_encryption import describe_bucket_encryption
from api.cli.objects.caching import describe_caching_settings
from api.cli.objects.compression import describe_compression_setting
from api.cli.objects.rewrites import describe_rewrite_progress, print_rewrite_plan
from api.cli.objects.watch import describe_feed
from api.cli.options import BUCKET, SelectedCluster, bypass_option, plan_option, uses_object_port
from api.cli.output import SkippedObjects, print_json, print_message
from api.cli.quotas import describe_quota, describe_rate_limits
from api.cli.shell.names import complete_bucket
from api.client import names
from api.client.progress import escape_for_terminal
from api.client.removal import remove_objects
from api.core.operations.names import check_bucket_name
from api.core.operations.permissions.sharing_schema import SharingChange
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.text import human_bytes, plural
from trilith._client import listings, multipart
from trilith._client.http import HttpClient, Response, decode
from trilith._client.paths import bucket_path
from trilith._protocol.bucket_snapshots_schema import Past
from trilith._protocol.schema import BucketCaching, BucketFeed, QuotaEntry, RateLimits


def put_json(client: HttpClient, path: str, query: dict[str, str] | None = None, /, **fields: object) -> Response:
    """Send a PUT request with `fields` as its JSON body."""
    return client.send_json("PUT", path, fields, query)


@click.command()
@click.argument("bucket", type=BUCKET)
@bucket_setting_options
@uses_object_port
def mb(bucket: str, plan: bool, cluster: SelectedCluster, as_json: bool, **options: Any) -> None:
    """Create a bucket. The bucket is private unless you give --access. Options that you omit get the cluster's
    defaults.

    If the disks are too few for the setting `coded`, the command fails. With coded=auto, the bucket gets replicas
    instead. The bucket `default` always starts with replicas.
    """
    changes = BucketChanges(**options)
    if plan:
        with cluster.client() as client:
            query = {name: str(value) for name, value in changes.redundancy_request_fields.items()}
            client.call("GET", f"{bucket_path(check_bucket_name(bucket, like_minio=True))}/plan", query=query).body()
        print_message("note: --plan checks only the name, the permission to create the bucket, --copies and --coded")
        text = f"{escape_for_terminal(bucket)}: nothing was changed; a new bucket has no objects to rewrite"
        print_json({"bucket": bucket, "versions": 0, "bytes": 0}) if as_json else click.echo(text)
        return
    with cluster.client() as client:
        path, scheme = bucket_path(bucket), changes.redundancy_request_fields
        made = decode(put_json(client, path, **scheme) if scheme else client.call("PUT", path), dict[str, Any])
        found = _configure_new_bucket(
            client, bucket, replace(changes, copies=None, coded=None, versioned=changes.versioned or None)
        )
    coding = f", erasure-coded {made['coded']}" if "coded" in made else ""
    print_json(made | found) if as_json else _print_changed_bucket_settings(f"made {bucket}{coding}", found)


def _configure_new_bucket(client: HttpClient, bucket: str, changes: BucketChanges) -> dict[str, Any]:
    """Apply the settings to a new bucket. If that fails, remove the bucket, so that nobody uses it without those
    settings."""
    try:
        return changes.apply(client, bucket)
    except TrilithError:
        try:
            client.call("DELETE", bucket_path(bucket)).body()
        except TrilithError:
            print_message(
                f"warning: {escape_for_terminal(bucket)} was created without some of its settings; "
                "`trilith bucket set` adds them"
            )
        raise


@click.command()
@click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
@click.option("-r", "--recursive", is_flag=True, help="First delete all objects, versions and uploads in the bucket.")
@click.option("--force", is_flag=True, help="With --recursive, also remove the bucket's snapshots and history.")
@bypass_option
@plan_option
@uses_object_port
def rb(
    bucket: str, recursive: bool, force: bool, bypass: bool, plan: bool, cluster: SelectedCluster, as_json: bool
) -> None:
    """Remove a bucket. The bucket must be empty, unless you give --recursive.

    With --recursive, locked versions are skipped and everything else is deleted. If any version is locked, the bucket
    is kept and the exit code is 8.

    The permissions that users, groups and keys have in the bucket end with it.
    """
    if force and not recursive:
        raise click.UsageError("--force needs --recursive")
    locked = SkippedObjects("could not be deleted because of a lock, so the bucket was kept")
    with cluster.client() as client:
        found = _fetch_setting_if_allowed(client, bucket_path(bucket)) if recursive else {}
        # If `bucket` is a snapshot alias, the response describes the underlying bucket. Compare the names, so that the
        # underlying bucket's snapshots do not count as the alias's own.
        keeps_past = found.get("keeps_past") and found["name"] == bucket
        if keeps_past and not force:
            reason = "has snapshots or a history, so nothing was deleted; with --force they are removed too"
            raise Refused("BucketNotEmpty", f"the bucket {bucket!r} {reason}")
        changes = sharing.plan_bucket_removal(client, bucket)
        if plan:
            _print_removal_plan(client, bucket, changes, as_json=as_json)
            return
        if keeps_past:
            check_may_remove_snapshots(client, bucket)
        removed = _delete_bucket_contents(client, names.Name(bucket, ""), locked, bypass=bypass) if recursive else 0
        if keeps_past and not locked.errors:
            remove_bucket_with_snapshots(client, bucket)
        elif not locked.errors:
            _remove_empty_bucket(client, bucket, suggests_recursive=not recursive)
    sharing.print_sharing(() if locked.errors else changes)
    if as_json:
        outcome = {"failed": locked.as_json()} if locked.errors else sharing.sharing_field(changes)
        print_json({"bucket": bucket, "objects_removed": removed, **outcome})
    else:
        click.echo(
            f"removed {plural(removed, 'version')}" if locked.errors else f"removed {escape_for_terminal(bucket)}"
        )
    locked.exit_if_any_skipped()


def _print_removal_plan(client: HttpClient, bucket: str, changes: list[SharingChange], *, as_json: bool) -> None:
    objects = decode(client.call("GET", bucket_path(bucket)), dict[str, Any])["objects"]
    if as_json:
        print_json({"bucket": bucket, "objects": objects, **sharing.sharing_field(changes)})
        return
    sharing.print_sharing(changes)
    click.echo(
        f"nothing was changed; the plan is to remove {escape_for_terminal(bucket)} ({plural(objects, 'object')})"
    )


def _remove_empty_bucket(client: HttpClient, bucket: str, *, suggests_recursive: bool) -> None:
    try:
        client.call("DELETE", bucket_path(bucket)).body()
    except Refused as error:
        if error.code != "BucketNotEmpty" or not suggests_recursive:
            raise
        force = " --force" if _fetch_setting_if_allowed(client, bucket_path(bucket)).get("keeps_past") else ""
        contents = "its contents and snapshots" if force else "its contents"
        advice = (
            f"To delete the bucket with all {contents}, run `trilith bucket remove -r{force} {shlex.quote(bucket)}`"
        )
        raise Refused(error.code, f"{error.message}. {advice}", detail=error.detail) from error


def _delete_bucket_contents(client: HttpClient, bucket: names.Name, locked: SkippedObjects, *, bypass: bool) -> int:
    """Delete everything in a bucket that is not locked. Return the number of deleted versions, not counting delete
    markers."""
    kept: set[str] = set()

    def keep(name: names.Name, error: Refused) -> None:
        if error.code != "ObjectLocked":
            raise error
        kept.add(name.key)
        locked.errors[f"{name.bucket}/{name.key} version {name.version}"] = error

    def listed(*, markers: bool) -> Iterator[names.Name]:
        for page in listings.list_version_pages(client, bucket):
            entries = (entry for entry in page.versions if entry.delete_marker == markers)
            yield from (names.Name(bucket.bucket, entry.key, entry.version_id) for entry in entries)

    removed = sum(1 for _ in remove_objects(client, listed(markers=False), bypass=bypass, on_refused=keep))
    for _ in remove_objects(client, (marker for marker in listed(markers=True) if marker.key not in kept)):
        pass  # keep a locked version's delete marker, or the version would become visible again
    for upload in listings.list_uploads(client, bucket):
        multipart.abort_upload(client, names.Name(bucket.bucket, upload.key), upload.upload_id)
    return removed


@click.command("show", short_help="Show the size and the settings of a bucket.")
@click.argument("name", type=BUCKET, shell_complete=complete_bucket)
@uses_object_port
def show_bucket(name: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Show the usage, quota, replicas or erasure coding, and access mode of bucket NAME.

    The usage includes unfinished uploads, which `ls` and `du` do not show. The compressed size is that of one replica,
    and includes every version and copy, but not what only snapshots keep.
    """
    with cluster.client() as client:
        found = decode(client.call("GET", bucket_path(name)), dict[str, Any])
        found |= decode(client.call("GET", f"{bucket_path(name)}/quota"), dict[str, Any])
        if any((rates := _fetch_setting_if_allowed(client, f"{bucket_path(name)}/limits")).values()):
            found["limits"] = rates
        found |= _fetch_setting_if_allowed(client, f"{bucket_path(name)}/access")
        if found.get("feed"):
            found["feed"] = _fetch_setting_if_allowed(client, f"{bucket_path(name)}/feed") or {
                "feed": True,
                "switched": True,
            }
        if found.get("encrypted") and (
            encryption := _fetch_setting_if_allowed(client, f"{bucket_path(name)}/encryption")
        ):
            found["encryption"] = encryption
        if found.get("keeps_past") and (past := _fetch_setting_if_allowed(client, f"{bucket_path(name)}/snapshots")):
            found["past"] = past
        if found.get("object_lock"):
            found["lock"] = {"enabled": True} | _fetch_setting_if_allowed(client, f"{bucket_path(name)}/lock")
    if as_json:
        print_json(found)
        return
    click.echo(f"{escape_for_terminal(name)}  {plural(found['objects'], 'object')}  {human_bytes(found['bytes'])}")
    _print_quotas(found)
    _print_redundancy(found)
    _print_compression_setting(found)
    click.echo(f"  versioning {escape_for_terminal(found['versioning'])}")
    for line in settings.describe_snapshots(msgspec.convert(found["past"], Past)) if "past" in found else ():
        click.echo(f"  {line}")
    _print_change_feed_setting(found)
    _print_caching_settings(found)
    if "encryption" in found:
        click.echo(f"  {describe_bucket_encryption(found['encryption'])}")
    if "lock" in found:
        click.echo(f"  {describe_object_lock(found['lock'])}")
    if "access" in found:
        _print_bucket_access_mode(found)


def _fetch_setting_if_allowed(client: HttpClient, path: str) -> dict[str, Any]:
    """Fetch a bucket setting. Return an empty dict if the user may not read that setting."""
    with suppress_refused("AccessDenied"):
        return decode(client.call("GET", path), dict[str, Any])
    return {}


def describe_object_lock(found: dict[str, Any]) -> str:
    """Format a bucket's object lock setting as one line."""
    if not found["enabled"]:
        return "object lock is off"
    if (default := found.get("default")) is None:
        return f"object lock is on{', without a default retention' if 'default' in found else ''}"
    unit = "year" if "years" in default else "day"
    count = default[f"{unit}s"]
    period = f"{count} {unit}{'s' * (count != 1)}"
    return escape_for_terminal(f"object lock is on; new versions get {default['mode'].lower()} retention for {period}")


@click.command("set", short_help="Change access, versioning, history, quota, encryption, compression, copies.")
@click.argument("name", type=BUCKET, shell_complete=complete_bucket)
@bucket_setting_options
@uses_object_port
def set_bucket(name: str, plan: bool, cluster: SelectedCluster, as_json: bool, **options: Any) -> None:
    """Change access, versioning, history, snapshot schedules, quota, encryption, compression or copies of bucket NAME.

    --access public-read lets everybody read the bucket without a key, and authenticated-read lets every user read it.
    --access private fails if a public folder, another policy statement or an ACL keeps the bucket public.

    A new scheme applies to new objects within seconds, and older objects are converted in the background. That writes
    up to 8 MiB/s per disk, or 64 MiB/s on fewer than eight disks, unless limits.repair_bytes_per_s sets another total.
    You can change it again before that has finished. The figures of --plan are extrapolated for millions of objects,
    and count a shared chunk once for each copy. Changing the scheme or the compression needs
    s3:PutReplicationConfiguration, and for the compression of encrypted objects also s3:PutEncryptionConfiguration.

    A copy of an object is compressed only if its source is, unless the bucket has --compress --existing. Existing
    objects with SSE-C cannot be rewritten. --no-compress-encrypted --existing decompresses the encrypted objects. So
    does --encrypt --existing for those that it encrypts, unless the bucket has --compress-encrypted.

    --limit-bytes must be at least 64KiB. It counts uploads and downloads together, but not copies within the cluster,
    replication or edges. A new transfer gets SlowDown if the running ones are 10 seconds behind.
    """
    changes = BucketChanges(**options)
    if plan and changes.sets_compression:
        raise click.UsageError("--plan cannot predict a change of compression, because it does not read the content")
    if not plan and changes == BucketChanges():
        raise click.UsageError("nothing to change; give an option such as --copies, --access, --encrypt or --quota")
    with cluster.client() as client:
        if plan:
            query = {**changes.redundancy_request_fields, "encrypt": "true" if changes.existing else None}
            print_rewrite_plan(client, name, query, as_json=as_json)
            return
        found = changes.apply(client, name)
    print_json({"bucket": name, **found}) if as_json else _print_changed_bucket_settings(name, found)


def _print_changed_bucket_settings(title: str, found: dict[str, Any]) -> None:
    click.echo(escape_for_terminal(title))
    if found.get("quotas") == []:
        click.echo("  no quota")
    _print_quotas(found)
    if "versioning" in found:
        click.echo(f"  versioning {escape_for_terminal(found['versioning'])}")
    for line in settings.describe_snapshot_setting_changes(found):
        click.echo(f"  {line}")
    _print_change_feed_setting(found)
    _print_caching_settings(found)
    if "encryption" in found:
        click.echo(f"  {describe_bucket_encryption(found['encryption'])}")
    if "access" in found:
        _print_bucket_access_mode(found)
    if "copies" in found:
        _print_redundancy(found)
    _print_compression_setting(found)


def _print_compression_setting(found: dict[str, Any]) -> None:
    if "compression" in found or "compressed_bytes" in found:
        click.echo(f"  {describe_compression_setting(found)}")


def _print_change_feed_setting(found: dict[str, Any]) -> None:
    if "feed" in found:
        click.echo(f"  {describe_feed(msgspec.convert(found['feed'], BucketFeed))}")


def _print_caching_settings(found: dict[str, Any]) -> None:
    if "caching" in found:
        click.echo(f"  {describe_caching_settings(msgspec.convert(found['caching'], BucketCaching))}")


def _print_quotas(found: dict[str, Any]) -> None:
    for quota in msgspec.convert(found.get("quotas", []), list[QuotaEntry]):
        click.echo(f"  {describe_quota(quota)}")
    if "limits" in found:
        click.echo(f"  {describe_rate_limits(msgspec.convert(found['limits'], RateLimits))}")


def _print_bucket_access_mode(found: dict[str, Any]) -> None:
    others = found["other_statements"]
    suffix = f", and {plural(others, 'other statement')} in its policy (`trilith policy show`)" if others else ""
    mode, exposures = found["access"], found.get("still_public", ())
    public = "also public" if mode == "public-read" else "still public"
    if exposures and mode != "public-read":
        mode += f", but {'' if any(each['certain'] for each in exposures) else 'possibly '}{public}"
    click.echo(f"  access {escape_for_terminal(mode)}{suffix}")
    for each in exposures:
        click.echo(f"  {'' if each['certain'] else 'possibly '}{public} by {escape_for_terminal(each['by'])}")
        click.echo(f"    to remove this access: {escape_for_terminal(each['remedy'])}")


def _print_redundancy(found: dict[str, Any]) -> None:
    if "coded" in found:
        k, m = map(int, found["coded"].split("+"))
        scheme, files, needed = f"erasure-coded {k}+{m} ({(k + m) / k:.3g} times the content)", "fragments", k + m
    else:
        scheme, files, needed = f"copies {found['copies']}", "copies", found["copies"]
    click.echo(f"  {scheme}{', older objects are being converted' if found['converting'] else ''}")
    for line in describe_rewrite_progress(found):
        click.echo(f"  {line}")
    if found["disks"] < needed:
        click.echo(f"  degraded: {needed} {files} need {needed} disks, and there are {found['disks']}")
