"""The values that `trilith.Client` returns. Most are decoded directly from the JSON of the REST API."""

from datetime import datetime
from typing import Any, Literal

import msgspec
from msgspec import Struct


class BucketInfo(Struct, frozen=True):
    """A bucket's settings and its exact usage."""

    name: str
    created: datetime
    versioning: Literal["off", "enabled", "suspended"]
    objects: int
    bytes: int


class Written(Struct, frozen=True):
    """An object that was just stored."""

    key: str
    etag: str
    created: datetime
    version_id: str | None
    """None while versioning is off."""


class Object(Struct, frozen=True):
    """The content of an object, with the ETag and the metadata that belong to exactly this content."""

    key: str
    content: bytes
    etag: str
    version_id: str | None
    content_type: str
    metadata: dict[str, str]

    @property
    def text(self) -> str:
        """The content, decoded as UTF-8."""
        return self.content.decode()

    def json(self) -> Any:
        """Parse the content as JSON."""
        return msgspec.json.decode(self.content)

    def __repr__(self) -> str:
        return f"Object(key={self.key!r}, content=<{len(self.content)} bytes>, etag={self.etag!r})"


class ListedObject(Struct, frozen=True):
    """An object in a listing."""

    key: str
    size: int
    etag: str
    created: datetime


class ObjectInfo(ListedObject, frozen=True):
    """The metadata of an object. It also has the attributes of `ListedObject`."""

    version_id: str | None
    content_type: str
    metadata: dict[str, str]
    """The user metadata, with names in lower case."""
    headers: dict[str, str]
    """The stored HTTP headers, such as `cache-control`."""


class Version(Struct, frozen=True):
    """A version of an object, or a delete marker."""

    key: str
    version_id: str
    latest: bool
    delete_marker: bool
    size: int
    created: datetime
    etag: str | None = None
    """None for a delete marker."""


class Link(Struct, frozen=True):
    """A revocable link to an object or a folder."""

    id: str
    key: str
    expires: datetime | None
    url: str | None = msgspec.field(name="path")
    """None in a listing if another access key has created the link."""


class Snapshot(Struct, frozen=True):
    """A snapshot of a bucket, with the bucket's usage at that time."""

    label: str
    alias: str
    """The name under which any S3 client can read the snapshot as a bucket."""
    created: datetime
    objects: int
    bytes: int


class Difference(Struct, frozen=True):
    """A key whose object differs between two states of a bucket."""

    key: str
    change: Literal["added", "changed", "deleted"]
    old: ListedObject | None
    new: ListedObject | None


class Change(Struct, frozen=True):
    """An event in the change feed of a bucket."""

    cursor: str
    """Pass it to `Bucket.changes` to continue after this event."""
    time: datetime
    kind: str
    """What happened, such as `put`, `copy`, `complete` (an upload in parts) or `delete`."""
    key: str
    version_id: str | None
    delete_marker: bool
    size: int
    etag: str
    user: str = ""
    """Empty for the cluster's own changes, and if the caller may not see who made the change."""
    transaction: str = ""
    """The id of the transaction, if any. The events of one transaction are consecutive."""
    continues: bool = False
    """Whether more events of the same transaction follow."""


class OperationResult(Struct, frozen=True):
    """The result of one operation of a transaction."""

    bucket: str
    key: str
    existed: bool
    """Whether the key had an object before the operation."""
    etag: str | None = None
    """The ETag of the object that was written or checked."""
    version_id: str | None = None


class Finding(Struct, frozen=True):
    """A problem, a recommendation or a fact in the status."""

    severity: Literal["unavailable", "degraded", "unknown", "advice", "fact"]
    text: str
    host: str = ""
    command: str = ""
    """The command that fixes or diagnoses the problem, to be run on `host`."""


class Status(Struct, frozen=True):
    """The state of the cluster, as `trilith status` reports it."""

    state: Literal["ok", "degraded", "unavailable"]
    leader: str | None
    findings: tuple[Finding, ...] = ()
    at_risk: bool | None = None
    """Whether one more failure can lose objects. None if that is not known yet."""
    usable_bytes: int | None = None
    """An estimate of how many more bytes of objects fit."""
