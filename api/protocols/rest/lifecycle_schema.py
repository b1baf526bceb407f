"""The JSON types for the lifecycle rules of a bucket."""

import msgspec

from api.core.operations.lifecycle.configuration import Configuration
from metaraft.protocol.commands.lifecycle import Action


class LastScan(msgspec.Struct):
    """The latest lifecycle scan of the bucket. `examined` counts versions and uploads. `skipped` counts those that were
    due, but were locked or had changed."""

    began: str
    complete: bool
    examined: int
    expired: int
    skipped: int
    moved: int = 0


class BucketLifecycle(msgspec.Struct):
    """The lifecycle rules of a bucket. `revision` changes whenever the rules change; send it in `If-Match` for a
    conditional update."""

    config: Configuration
    revision: int
    scan: LastScan


class Planned(msgspec.Struct):
    """A version or upload that a lifecycle rule would delete, or move to the storage class `to`. `id` is the version id
    or the upload id."""

    action: Action
    key: str
    id: str
    size: int
    rule: str
    to: str | None = None


class PlanPage(msgspec.Struct):
    """One page of a lifecycle plan, which lists what the rules would delete or move. More pages may follow even if this
    page is empty. `locked` counts the versions that are due but protected by object lock."""

    due: list[Planned]
    examined: int
    locked: int
    next_cursor: str | None


class ObjectRestored(msgspec.Struct):
    """The result of restoring an archived version, which is readable until `restored_until`."""

    restored_until: str
