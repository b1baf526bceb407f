"""Emulates the `mc` commands that change a bucket's settings, including their names in older `mc` releases."""

import hashlib
import json
import re
import sys
from typing import Any
from urllib.parse import parse_qsl

import click

from api.cli.minio_server.mc_admin import call_admin
from api.cli.minio_server.mc_aliases import McGroup, RemotePath, run_trilith_command, target_argument
from api.client.s3 import S3Client, s3_path
from api.client.s3_writes import put_object_subresource, tagging_document
from api.core.access.policies.decision import Bucket
from api.core.access.policies.document import parse
from api.core.access.policies.minio import as_list
from api.core.access.policies.minio_imports import import_bucket_policy
from api.core.operations.permissions.access_modes import find_folder_exposures
from api.migration.minio.server.buckets import ANONYMOUS_MODES, Statement, apply_anonymous_mode
from api.protocols.s3.protocol import xml
from cluster.errors import Refused, suppress_refused
from cluster.input_files import read_bytes
from cluster.limits import MIB
from cluster.text import decode_json

_EVENTS = {"put": "s3:ObjectCreated:*", "delete": "s3:ObjectRemoved:*", "get": "s3:ObjectAccessed:*"}

anonymous, version, lifecycle, rule, event, quota, tag, encrypt, retention, cors = (
    McGroup(name)
    for name in ("anonymous", "version", "ilm", "rule", "event", "quota", "tag", "encrypt", "retention", "cors")
)
COMMANDS = (anonymous, version, lifecycle, event, quota, tag, encrypt, retention, cors)


def _get_bucket_setting(target: RemotePath, setting: str) -> bytes:
    """Fetch the S3 document of a bucket setting. Return empty bytes if the bucket has no policy or lifecycle
    configuration."""
    with S3Client(target.access) as client, suppress_refused("NoSuchBucketPolicy", "NoSuchLifecycleConfiguration"):
        return client.call("GET", s3_path(target.bucket), query={setting: ""}).body()
    return b""


def _put_bucket_setting(target: RemotePath, setting: str, document: bytes) -> None:
    with S3Client(target.access) as client:
        put_object_subresource(client, s3_path(target.bucket_without_key), {setting: ""}, document)


def _add_setting_element(
    target: RemotePath, setting: str, root: str, name: str, fields: dict[str, Any], id_name: str
) -> None:
    """Add an element, such as a rule, to a bucket setting. The element's id is a hash of its content, so running the
    same command twice adds no duplicate."""
    own_id = hashlib.sha256(json.dumps(fields).encode()).hexdigest()[:20]
    current = xml.parse(document, root).children if (document := _get_bucket_setting(target, setting)) else []
    kept = [_serialize_node(node) for node in current if node.value(id_name) != own_id]
    _put_bucket_setting(target, setting, xml.document(root, [*kept, _json_to_xml(name, {id_name: own_id} | fields)]))


def _serialize_node(node: xml.Node) -> str:
    return (
        xml.group(node.name, *map(_serialize_node, node.children))
        if node.children
        else xml.element(node.name, node.text)
    )


def _json_to_xml(name: str, value: object) -> str:
    """Convert a JSON value to XML elements called `name`. A list repeats the element, and None produces nothing.

    Raises Refused (InvalidArgument) if a name is not alphanumeric.
    """
    if not re.fullmatch("[A-Za-z0-9]+", name):
        raise Refused("InvalidArgument", f"{name[:40]!r} is not a valid element name for this setting")
    if isinstance(value, list):
        return "".join(_json_to_xml("Tag" if name == "Tags" else name, one) for one in value)
    if isinstance(value, dict):
        return xml.group(name, *(_json_to_xml(inner, one) for inner, one in value.items()))
    return "" if value is None else xml.element(name, value if isinstance(value, str) else json.dumps(value))


def _add_show_command(group: click.Group, verb: str, setting: str) -> None:
    """Add the subcommand `verb` to `group`. The subcommand prints a bucket setting as the S3 API returns it."""

    @group.command(verb)
    @target_argument
    def show(target: RemotePath) -> None:
        click.echo(_get_bucket_setting(target, setting))


for _group, _verb, _setting in (
    (anonymous, "get-json", "policy"),
    (version, "info", "versioning"),
    (lifecycle, "list", "lifecycle"),
    (rule, "list", "lifecycle"),
    (event, "list", "notification"),
    (tag, "list", "tagging"),
    (encrypt, "info", "encryption"),
):
    _add_show_command(_group, _verb, _setting)


# ---- public access


@anonymous.command("set")
@click.argument("mode", type=click.Choice([*ANONYMOUS_MODES]))
@target_argument
def set_mode(mode: str, target: RemotePath) -> None:
    with S3Client(target.access) as client:
        path, query, current = s3_path(target.bucket), {"policy": ""}, list[Statement]()
        with suppress_refused("NoSuchBucketPolicy"):
            found = json.loads(client.call("GET", path, query=query).body())["Statement"]
            current = [found] if isinstance(found, dict) else found
        if wanted := apply_anonymous_mode(current, target.bucket, target.key.removesuffix("*"), mode):
            policy = json.dumps({"Version": "2012-10-17", "Statement": wanted}).encode()
            client.send_bytes("PUT", path, policy, query).body()
            if not ANONYMOUS_MODES[mode]:
                _require_private(policy, target.bucket, target.key.removesuffix("*"))
        else:
            client.call("DELETE", path, query=query).body()


def _require_private(document: bytes, bucket: str, prefix: str) -> None:
    """Raise Refused (StillPublic) if a bucket policy lets the public access or list some key with this prefix."""
    try:
        policy = parse(document, "bucket", bucket)
    except Refused:  # the server has accepted the document, so it is in MinIO's dialect
        policy = parse(import_bucket_policy(document, bucket)[0], "bucket", bucket)
    if exposures := [one.by for one in find_folder_exposures(Bucket("", "", policy), bucket, prefix) if one.certain]:
        raise Refused(
            "StillPublic",
            f"{bucket}/{prefix} is still public through {' and '.join(exposures)}; run `mc anonymous set none` for "
            "each public prefix, or replace the policy with `mc anonymous set-json`",
        )


@anonymous.command()
@click.argument("file")
@target_argument
def set_json(file: str, target: RemotePath) -> None:
    with S3Client(target.access) as client:
        client.send_bytes("PUT", s3_path(target.bucket_without_key), read_bytes(file), {"policy": ""}).body()


@anonymous.command("get")
@target_argument
def get_mode(target: RemotePath) -> None:
    """Print the anonymous access mode that matches the bucket's policy, or `custom` if none matches."""
    found = json.loads(_get_bucket_setting(target, "policy") or "{}").get("Statement", [])
    current = [{name: one[name] for name in one.keys() - {"Sid"}} for one in as_list(found)]
    modes = (
        mode
        for mode in ANONYMOUS_MODES
        if mode != "none" and apply_anonymous_mode([], target.bucket, target.key, mode) == current
    )
    click.echo(f"access: {next(modes, 'custom')}")


def _add_mode_command(mode: str) -> None:
    @anonymous.command(mode, help=f"The same as `set {mode}`.")
    @target_argument
    def set_this_mode(target: RemotePath) -> None:
        click.get_current_context().invoke(set_mode, mode=mode, target=target)


for _mode in ANONYMOUS_MODES:  # the oldest `mc` releases use `mc policy MODE NAME`
    _add_mode_command(_mode)


# ---- versions, lifecycle rules and events


@version.command()
@target_argument
def enable(target: RemotePath) -> None:
    run_trilith_command("bucket", "set", target.bucket_without_key, "--versioning", on=(target,))


@version.command()
@target_argument
def suspend(target: RemotePath) -> None:
    run_trilith_command("bucket", "set", target.bucket_without_key, "--no-versioning", on=(target,))


@rule.command("import")
@target_argument
def import_rules(target: RemotePath) -> None:
    """Replace the lifecycle rules with the rules in the JSON on standard input."""
    try:
        rules = decode_json(sys.stdin.buffer.read(MIB), dict[str, Any])["Rules"]
        elements = [_json_to_xml("Rule", one if "Prefix" in one else {"Filter": {}} | one) for one in rules]
    except (ValueError, LookupError, TypeError) as error:
        raise Refused(
            "InvalidArgument", f'standard input must be JSON of the form {{"Rules": [...]}}: {error}'
        ) from None
    _put_bucket_setting(target, "lifecycle", xml.document("LifecycleConfiguration", elements))


@rule.command("add")
@target_argument
@click.option("--prefix", default="")
@click.option("--tags", default="")
@click.option("--expire-days", "--expiry-days", "days", type=int)
@click.option("--expire-delete-marker", "--expired-object-delete-marker", "markers", is_flag=True)
@click.option("--noncurrent-expire-days", "--noncurrentversion-expiration-days", "old_days", type=int)
@click.option("--noncurrent-expire-newer", "kept", type=int)
def add_rule(
    target: RemotePath, prefix: str, tags: str, days: int | None, markers: bool, old_days: int | None, kept: int | None
) -> None:
    """Add a lifecycle rule."""
    limits: dict[str, Any] = {"Prefix": prefix or target.key}
    if pairs := parse_qsl(tags, keep_blank_values=True):
        limits = {"And": limits | {"Tags": [{"Key": key, "Value": value} for key, value in pairs]}}
    fields: dict[str, Any] = {"Status": "Enabled", "Filter": limits}
    if days is not None or markers:
        fields["Expiration"] = {"Days": days, "ExpiredObjectDeleteMarker": markers or None}
    if old_days is not None or kept is not None:
        fields["NoncurrentVersionExpiration"] = {"NoncurrentDays": old_days, "NewerNoncurrentVersions": kept}
    _add_setting_element(target._replace(key=""), "lifecycle", "LifecycleConfiguration", "Rule", fields, "ID")


for _command in (rule, import_rules, add_rule):
    lifecycle.add_command(_command)


@event.command("add")
@target_argument
@click.argument("arn")
@click.option("--event", "kinds", default="put,delete,get")
@click.option("--prefix", default="")
@click.option("--suffix", default="")
@click.option("--ignore-existing", "-p", is_flag=True)
def add_event(target: RemotePath, arn: str, kinds: str, prefix: str, suffix: str, ignore_existing: bool) -> None:
    """Send the events of a bucket to a target."""
    if unknown := {*kinds.split(",")} - _EVENTS.keys():
        raise click.UsageError(
            f"--event {min(unknown)!r} is not supported; the mc in this image supports {', '.join(_EVENTS)}"
        )
    limits = [{"Name": name, "Value": value} for name, value in (("prefix", prefix), ("suffix", suffix)) if value]
    fields: dict[str, Any] = {"Queue": arn, "Event": [_EVENTS[kind] for kind in kinds.split(",")]}
    fields |= {"Filter": {"S3Key": {"FilterRule": limits}}} if limits else {}
    try:
        _add_setting_element(target, "notification", "NotificationConfiguration", "QueueConfiguration", fields, "Id")
    except Refused as error:
        if not (ignore_existing and "overlap" in error.message.lower()):
            raise


# ---- other settings


@quota.command("set")
@target_argument
@click.option("--size", required=True)
def set_quota(target: RemotePath, size: str) -> None:
    """Set the quota of a bucket. As in MinIO's client, `GB` uses powers of 1000, and `GiB` powers of 1024."""
    if (found := re.fullmatch(r"([0-9]+(?:\.[0-9]+)?) ?(?:([kmgt])(i?))?b?", size.lower())) is None:
        raise click.UsageError(f"{size!r} is not a size such as 10GiB")
    _set_quota(target, int(float(found[1]) * (1024 if found[3] else 1000) ** " kmgt".index(found[2] or " ")))


@quota.command("clear")
@target_argument
def clear_quota(target: RemotePath) -> None:
    _set_quota(target, 0)


def _set_quota(target: RemotePath, size: int) -> None:
    document = json.dumps({"quota": size, "size": size, "quotatype": "hard"}).encode()
    call_admin(target, "PUT set-bucket-quota", document, bucket=target.bucket_without_key)


@tag.command("set")
@target_argument
@click.argument("tags")
def set_tags(target: RemotePath, tags: str) -> None:
    """Replace the tags of a bucket or an object."""
    document = tagging_document(dict(parse_qsl(tags, keep_blank_values=True)))
    with S3Client(target.access) as client:
        put_object_subresource(client, s3_path(target.bucket, target.key), {"tagging": ""}, document)


@encrypt.command("set")
@click.argument("mode", type=click.Choice(["sse-s3", "sse-kms"], case_sensitive=False))
@click.argument("key", nargs=-1)
@target_argument
def set_encryption(mode: str, key: tuple[str, ...], target: RemotePath) -> None:
    if len(key) != (mode == "sse-kms"):
        raise click.UsageError("give either `sse-s3` or `sse-kms KEY`")
    default = {"SSEAlgorithm": "aws:kms" if key else "AES256", "KMSMasterKeyID": [*key]}
    content = _json_to_xml("Rule", {"ApplyServerSideEncryptionByDefault": default})
    _put_bucket_setting(target, "encryption", xml.document("ServerSideEncryptionConfiguration", [content]))


@retention.command("set")
@click.option("--default", is_flag=True)
@click.argument("mode", type=click.Choice(["GOVERNANCE", "COMPLIANCE"], case_sensitive=False))
@click.argument("period")
@target_argument
def set_retention(default: bool, mode: str, period: str, target: RemotePath) -> None:
    """Set the default retention of a bucket."""
    if not default:
        raise click.UsageError("the mc in this image can only set a bucket's default retention; give --default")
    if (found := re.fullmatch("([0-9]+)([dy])", period.lower())) is None:
        raise click.UsageError(f"{period!r} is not a period such as 30d or 1y")
    fields = {"Mode": mode.upper(), "Days" if found[2] == "d" else "Years": found[1]}
    content = [xml.element("ObjectLockEnabled", "Enabled"), _json_to_xml("Rule", {"DefaultRetention": fields})]
    _put_bucket_setting(target, "object-lock", xml.document("ObjectLockConfiguration", content))


@cors.command("set")
@target_argument
@click.argument("file")
def set_cors(target: RemotePath, file: str) -> None:
    _put_bucket_setting(target, "cors", read_bytes(file))
