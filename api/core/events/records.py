"""Converts changes to event records in the formats of S3 and MinIO. Does no I/O.

Source: S3 User Guide, 'Event message structure' and 'Event notification types and destinations'.
"""

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote_plus

from api.runtime.http.timestamps import iso_time
from metaraft.protocol.feed import Change, ChangeKind
from metaraft.protocol.model import Version

EVENTS: dict[ChangeKind, str] = {
    "put": "ObjectCreated:Put",
    "post": "ObjectCreated:Post",
    "copy": "ObjectCreated:Copy",
    "complete": "ObjectCreated:CompleteMultipartUpload",
    "delete": "ObjectRemoved:Delete",
    "marker": "ObjectRemoved:DeleteMarkerCreated",
    "expire": "LifecycleExpiration:Delete",
    "expire_marker": "LifecycleExpiration:DeleteMarkerCreated",
    "tags_put": "ObjectTagging:Put",
    "tags_deleted": "ObjectTagging:Delete",
    "acl": "ObjectAcl:Put",
    "retention": "ObjectRetention:Put",
    "transition": "LifecycleTransition",
    "restore": "ObjectRestore:Post",
    "restored": "ObjectRestore:Completed",
}
"""The S3 event name for each kind of change. S3 has no event for a legal hold."""

MINIO_EVENTS: dict[ChangeKind, str] = EVENTS | {
    "expire": "ObjectRemoved:Delete",
    "expire_marker": "ObjectRemoved:DeleteMarkerCreated",
    "tags_put": "ObjectCreated:PutTagging",
    "tags_deleted": "ObjectCreated:DeleteTagging",
    "retention": "ObjectCreated:PutRetention",
    "transition": "ObjectTransition:Complete",
}
"""The MinIO event name for each kind of change."""

REMOVAL_KINDS = frozenset({"delete", "marker", "expire", "expire_marker"})

_S3_SERVICE_PRINCIPAL = "s3.amazonaws.com"
"""The principal and source address that S3 reports for its own actions, such as lifecycle expiration.

AWS's parsers accept no other text in place of an IP address.
"""


class EventSource(NamedTuple):
    """The bucket of an event, the canonical id of its owner, and its region."""

    bucket: str
    owner: str
    region: str


def event_type_matches(event_type: str, name: str) -> bool:
    """Return whether an event type such as `s3:ObjectCreated:*` includes the event `name`."""
    return event_type == name or (event_type.endswith(":*") and name.startswith(event_type[:-1]))


def change_kinds_of_event_types(
    event_types: Iterable[str], names: Mapping[ChangeKind, str] = EVENTS
) -> frozenset[ChangeKind]:
    """Return the kinds of changes that these event types select."""
    return frozenset(
        kind for one in event_types for kind, name in names.items() if event_type_matches(one, f"s3:{name}")
    )


def event_record(change: Change, source: EventSource, configuration_id: str) -> dict[str, Any]:
    """Return the S3 event record for a change, ready for JSON encoding. The change's kind must be in `EVENTS`."""
    name, origin = EVENTS[change.kind], change.origin
    changed: dict[str, str | int] = {"key": quote_plus(change.key, safe="/")}
    if change.kind not in REMOVAL_KINDS:
        changed |= {"size": change.size, "eTag": change.etag.strip('"')}
    if change.versioned:
        changed["versionId"] = change.version_id
    changed["sequencer"] = f"{change.revision:016X}"  # fixed width, so that sequencers can be compared as strings
    return {
        "eventVersion": "2.1" if name.startswith(("ObjectCreated", "ObjectRemoved", "ObjectRestore")) else "2.3",
        "eventSource": "aws:s3",
        "awsRegion": source.region,
        "eventTime": iso_time(change.time_ms),
        "eventName": name,
        "userIdentity": {
            "principalId": origin.principal or ("Anonymous" if origin.request_id else _S3_SERVICE_PRINCIPAL)
        },
        "requestParameters": {"sourceIPAddress": origin.address or _S3_SERVICE_PRINCIPAL},
        "responseElements": {"x-amz-request-id": origin.request_id, "x-amz-id-2": ""},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": configuration_id,
            "bucket": {
                "name": source.bucket,
                "ownerIdentity": {"principalId": source.owner},
                "arn": f"arn:aws:s3:::{source.bucket}",
            },
            "object": changed,
        },
        **_extra_event_data(change),
    }


def minio_event_record(
    change: Change, source: EventSource, configuration_id: str, version: Version | None
) -> dict[str, Any]:
    """Return the event record for a change in MinIO's format. `version` is the changed version, if it still exists."""
    record, address = event_record(change, source, configuration_id), change.origin.address
    record["s3"]["object"] |= {"key": quote_plus(change.key)} | minio_metadata(version)
    return record | {
        "eventVersion": "2.0",
        "eventSource": "minio:s3",
        "eventName": f"s3:{MINIO_EVENTS[change.kind]}",
        "requestParameters": record["userIdentity"] | {"region": source.region, "sourceIPAddress": address},
        "source": {"host": address, "port": "", "userAgent": ""},  # no user agent keeps stored events small
    }


def minio_metadata(version: Version | None) -> dict[str, Any]:
    """Return the fields that MinIO adds to the `object` of an event record: content type and user metadata."""
    if version is None:
        return {}
    own = {_capitalize_header(f"x-amz-meta-{name}"): value for name, value in version.user_metadata.items()}
    headers = own | version.headers | {"content-type": version.content_type}
    return {"contentType": version.content_type, "userMetadata": headers}


def _capitalize_header(header: str) -> str:
    return "-".join(word.capitalize() for word in header.split("-"))


def _extra_event_data(change: Change) -> dict[str, Any]:
    if change.kind == "transition":
        return {"lifecycleEventData": {"transitionEventData": {"destinationStorageClass": change.storage_class}}}
    if change.kind == "restored":
        data = {
            "lifecycleRestorationExpiryTime": iso_time(change.restored_until_ms),
            "lifecycleRestoreStorageClass": change.storage_class,
        }
        return {"glacierEventData": {"restoreEventData": data}}
    return {}
