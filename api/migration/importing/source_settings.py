"""Defines the settings that a source bucket can have, and reads them.

To add a setting, add one entry to `SETTINGS`. The setting then appears in reports, and is copied once this cluster
implements its PUT operation.
"""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from api.client.s3 import S3Client, guess_root_element, s3_path
from api.core.access.policies.minio_imports import import_bucket_policy
from api.migration.importing import lifecycle, notifications
from api.migration.importing.behaviour import allows_every_origin
from api.migration.importing.direct import DirectClient
from api.migration.importing.listing import is_minio
from api.protocols.s3.formats.headers import HAS_HISTORY_HEADER
from api.protocols.s3.protocol import xml
from cluster.errors import UNDECODABLE, Refused, TrilithError, Unavailable
from trilith._client.http import http_status_of


class Setting(NamedTuple):
    """A kind of bucket setting.

    `title` is its name in reports. `default` is its value in a new bucket of a cluster with default settings.
    `is_removed_with_source` means that the import deletes the setting when the source no longer has it.
    """

    title: str
    default: str = ""
    is_removed_with_source: bool = False


PUBLIC_ACCESS_BLOCK = "publicAccessBlock"
OWNERSHIP = "ownershipControls"
LOCK = "object-lock"

SETTINGS = {
    # The import never deletes the object ownership or the public access block, because that could make the bucket
    # public.
    OWNERSHIP: Setting("object ownership", "Rule(ObjectOwnership(BucketOwnerEnforced))"),
    PUBLIC_ACCESS_BLOCK: Setting("the public access block", "BlockPublicAcls IgnorePublicAcls"),
    "tagging": Setting("tags", is_removed_with_source=True),
    "cors": Setting("CORS rules", is_removed_with_source=True),
    "requestPayment": Setting("requester pays", "Payer(BucketOwner)"),
    "lifecycle": Setting("lifecycle rules", is_removed_with_source=True),
    "encryption": Setting("default encryption"),
    LOCK: Setting("object lock"),
    "notification": Setting("notifications"),
    "replication": Setting("replication"),
    "website": Setting("the website configuration", is_removed_with_source=True),
    "logging": Setting("access logging"),
    "accelerate": Setting("transfer acceleration"),
    "inventory": Setting("inventory reports"),
    "analytics": Setting("storage class analysis"),
    "metrics": Setting("request metrics"),
    "intelligent-tiering": Setting("intelligent tiering"),
    "policy": Setting("the policy", is_removed_with_source=True),
}
"""All bucket settings by S3 query parameter, in the order in which they are copied. The policy is last, because it may
deny changes to the other settings."""

DEFAULTS_WITH_ACLS = {OWNERSHIP: "Rule(ObjectOwnership(ObjectWriter))", PUBLIC_ACCESS_BLOCK: ""}
"""The default values that replace those in `SETTINGS` if a cluster has `new_buckets = "acls"`."""

GROUP_URI_PREFIX = "http://acs.amazonaws.com/groups/"


def report_replication_rules(document: bytes) -> tuple[bytes, list[str]]:
    """Return an empty document, and a report line for each replication destination.

    Replication cannot be copied, because a destination's address and access key cannot be read through S3.
    """
    try:
        rules = xml.parse(document, "ReplicationConfiguration").all("Rule")
    except Refused as error:
        return b"", [f"replication: {error.message}"]
    arns = {one.value("Bucket") or "": None for rule in rules for one in rule.all("Destination")}
    return b"", [
        f"replication to {arn} cannot be copied; set it up with `trilith target add` and `trilith replication add`"
        for arn in arns
    ]


_SETTING_FILTERS = {
    "lifecycle": lifecycle.filter_supported_rules,
    "notification": notifications.filter_supported_rules,
    "replication": report_replication_rules,
}
"""The filter functions for the settings that this cluster may support only in part, by S3 query parameter."""

_NOT_SET_STATUSES = ("404", "405", "501")
"""The HTTP statuses that mean that a setting is not set, or that the source does not support it."""

type Grant = tuple[str, str]
"""An ACL grant: the grantee (a group URI or a user id) and the permission."""


class Acl(NamedTuple):
    """An access control list. `grants` omits the owner's full control."""

    owner: str
    grants: list[Grant]


@dataclass(slots=True)
class SourceSettings:
    """The settings of one bucket at the source.

    * `documents` contains the settings that are set, by S3 query parameter.
    * `acl` is None if the source returns no ACL.
    * `unreadable` maps the title of each setting that could not be read to the error code.
    * `left_out` describes the parts of rules that were removed from `documents`.
    * `differences` describes where a setting has a different effect in this cluster than at the source.
    * `is_open` means that the source allows every origin without a CORS rule.
    """

    documents: dict[str, bytes] = field(default_factory=dict)
    acl: Acl | None = None
    quota_bytes: int = 0
    is_open: bool = False
    unreadable: dict[str, str] = field(default_factory=dict)
    left_out: list[str] = field(default_factory=list)
    differences: list[str] = field(default_factory=list)


def read_settings(client: S3Client, bucket: str) -> SourceSettings:
    """Read all settings of a bucket. Raises Unavailable only if the source does not respond."""
    found = SourceSettings()
    for name, setting in SETTINGS.items():
        with _record_setting_if_unreadable(setting.title, found.unreadable):
            document = client.call("GET", s3_path(bucket), query={name: ""}).body()
            if name in _SETTING_FILTERS and has_setting_value(document):
                document, left_out = _SETTING_FILTERS[name](document)
                found.left_out += left_out
            if name == "policy" and (client.is_minio if isinstance(client, DirectClient) else is_minio(client, bucket)):
                document, lines = import_bucket_policy(document, bucket)
                found.differences += [f"{bucket}: the policy: {'; '.join(lines)}"] if lines else []
            if has_setting_value(document):
                found.documents[name] = document
    if "cors" not in found.documents:
        with _record_setting_if_unreadable(SETTINGS["cors"].title, found.unreadable):
            found.is_open = allows_every_origin(client, bucket)
    with contextlib.suppress(TrilithError):  # the bucket's listing step reports an unreadable versioning state
        found.left_out += _describe_versioning_exclusions(client.get_xml(s3_path(bucket), {"versioning": ""}))
    with _record_setting_if_unreadable("its access control list", found.unreadable):
        found.acl = read_acl(client, s3_path(bucket), {})
    with contextlib.suppress(TrilithError):
        if HAS_HISTORY_HEADER in client.call_for_headers("HEAD", s3_path(bucket)):
            found.left_out.append(
                "its snapshots and its history cannot be copied; to keep a snapshot, "
                "clone it into a bucket at the source"
            )
    with _record_setting_if_unreadable("the quota", found.unreadable):
        found.quota_bytes = read_quota(client, bucket)
    return found


def _describe_versioning_exclusions(versioning: xml.Node) -> list[str]:
    """Return a report line if MinIO excludes some keys from versioning."""
    keys = [f"the prefix {one.value('Prefix')!r}" for one in versioning.all("ExcludedPrefixes")]
    keys += ["folders"] if versioning.value("ExcludeFolders") == "true" else []
    remedy = (
        "these keys keep their old versions after the import, unless a rule set with `trilith lifecycle` removes them"
    )
    return [f"the exclusion of {' and '.join(keys)} from versioning is not supported; {remedy}"] if keys else []


class _Quota(msgspec.Struct):
    """MinIO's response to `get-bucket-quota`. Older releases return only `quota`."""

    size: int = 0
    quota: int = 0


def read_quota(client: S3Client, bucket: str) -> int:
    """Return a bucket's quota in bytes from MinIO's admin API, or 0 if there is no quota or the source does not support
    the call.

    A proxy may replace the Server header, so the request is sent to every store except Amazon S3. Errors are raised
    only if the source identifies itself as MinIO.
    """
    server = client.server
    if server == "AmazonS3":
        return 0
    try:
        answer = client.call("GET", "/minio/admin/v3/get-bucket-quota", query={"bucket": bucket}).body()
        found = msgspec.json.decode(answer, type=_Quota)
    except TrilithError:
        if server.startswith("MinIO"):
            raise
        return 0
    except UNDECODABLE:
        return 0
    return found.size or found.quota


def read_acl(client: S3Client, path: str, query: dict[str, str]) -> Acl:
    """Return the access control list of a bucket or an object. Raises the errors of the store."""
    document = client.get_xml(path, query | {"acl": ""})
    owner = next((each.value("ID") or "" for each in document.all("Owner")), "")
    grants = [
        (grantee.value("URI") or grantee.value("ID") or grantee.value("EmailAddress") or "", permission)
        for grants in document.all("AccessControlList")
        for grant in grants.children
        for grantee in grant.all("Grantee")
        if (permission := grant.value("Permission"))
    ]
    # Garage reports no owner, and lists the permissions of the requesting access key as grants, so omit those too.
    return Acl(owner, [grant for grant in grants if grant[0] not in (owner, client.access_key)])


def has_object_acls(client: S3Client, bucket: str) -> bool:
    """Return whether the objects in a bucket can have effective ACLs. MinIO and Garage have no object ACLs, and are
    recognized because they report no bucket owner."""
    with _record_setting_if_unreadable("", {}):
        if b"BucketOwnerEnforced" in client.call("GET", s3_path(bucket), query={OWNERSHIP: ""}).body():
            return False
    with _record_setting_if_unreadable("", {}):
        return bool(read_acl(client, s3_path(bucket), {}).owner)
    return False


@contextlib.contextmanager
def _record_setting_if_unreadable(title: str, unreadable: dict[str, str]) -> Iterator[None]:
    """Catch an error response and add its code to `unreadable`, unless the response only means that the setting does
    not exist."""
    try:
        yield
    except TrilithError as error:
        if error.code == "CannotRead" or (isinstance(error, Unavailable) and not http_status_of(error)):
            raise
        if http_status_of(error) not in _NOT_SET_STATUSES or error.code == "NoSuchBucket":
            unreadable[title] = error.code


def has_setting_value(document: bytes) -> bool:
    """Return whether a response document contains a value for the setting. SeaweedFS responds with a bucket listing if
    it does not support a setting. The lifecycle rule that every bucket of Cloudflare R2 starts with is no value."""
    try:
        root = xml.parse(document, guess_root_element(document))
    except Refused:
        return bool(document.strip())  # not XML, such as a JSON bucket policy
    root.children = [child for child in root.children if not _is_default_rule_of_r2(child)]
    return root.name != "ListBucketResult" and _element_has_value(root)


def _is_default_rule_of_r2(node: xml.Node) -> bool:
    valued = {child.name for child in node.children if _element_has_value(child)} - {"ID", "Status"}
    return node.value("ID") == "Default Multipart Abort Rule" and valued == {"AbortIncompleteMultipartUpload"}


def _element_has_value(node: xml.Node) -> bool:
    is_flag = node.name == "EventBridgeConfiguration"  # the only element that has an effect when it is empty
    return node.name != "IsTruncated" and (
        is_flag or bool(node.text.strip()) or any(map(_element_has_value, node.children))
    )
