"""Decides whether this cluster once had something that the target has. An export deletes or replaces nothing else,
unless the owner names the bucket.

There are three kinds of evidence, and each is tied to the id of this cluster:

* The export's own record lists what an export has sent, or has found equal in both stores.
* The record of an import from the target lists what that import has copied.
* After a takeover, MinIO's files show what was copied from them (`api.migration.exporting.takeover`).

Without evidence the answer is no. So a lost record or an empty cluster never causes a deletion.
"""

from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from functools import cached_property

from api.client.s3 import S3Client
from api.migration.exporting.takeover import TakenOverData
from api.migration.importing.alignment import copy_record_id, source_record_id
from api.migration.importing.listing import Version, list_buckets_with_dates
from api.migration.importing.record import CopiedSetting, ImportRecord, import_record_path
from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Refused, suppress_refused

_BUCKET = "exported from"
"""The name of the record's entry that has a bucket's name in this cluster, and whether an export created the bucket."""

_CREATED = "created"

_PROVISIONAL = "provisional"
"""Replaces this cluster's value in the record's entry for a setting that nobody has chosen: the default of a bucket
that the export has created, or a value that the export has set for the duration of the copy."""

_STORE_DEFAULT = "default of the target"
"""Replaces `_PROVISIONAL` for a default that has remained after the first export, and so protects the bucket."""


def open_import_records(
    stack: ExitStack, sources: Iterable[str], cluster_endpoint: str, cluster_id: str
) -> list[ImportRecord]:
    """Open the records of this cluster's imports from `sources`, and add them to `stack`. A record that is damaged, or
    locked by a running import, is skipped."""
    found = []
    for source in (one for one in sources if import_record_path(one, cluster_endpoint).exists()):
        with suppress_refused("ImportRunning", "CannotRecord"):
            found.append(stack.enter_context(ImportRecord(source, cluster_endpoint)))
    return [one for one in found if cluster_id and one.cluster_id == cluster_id]


class Provenance:
    """The evidence of what this cluster once had. Buckets have their names at the target.

    `takeover` is None unless the target is the MinIO deployment that this cluster has taken over.
    """

    def __init__(
        self, target: S3Client, record: ImportRecord, imports: list[ImportRecord], takeover: TakenOverData | None
    ) -> None:
        self._target, self.record, self._imports, self._takeover = target, record, imports, takeover

    def had_version(self, bucket: str, version: Version, copied: Mapping[str, str]) -> bool:
        """Return whether this cluster once had a version of the target. `copied` contains the key's entries in the
        export's record. Thread-safe."""
        return (
            copy_record_id(version.version_id, version.etag) in copied
            or any(source_record_id(version) in one.get_copies(bucket, version.key).values() for one in self._imports)
            or (self._takeover is not None and self._takeover.has_version(bucket, version))
        )

    def had_bucket(self, bucket: str) -> bool:
        """Return whether an export has created the target's bucket, or this cluster has copied the bucket."""
        entry = self.record.get_setting(bucket, _BUCKET)
        return (
            (entry is not None and entry.copy == _CREATED)
            or any(one.has_copies(bucket) for one in self._imports)
            or self._is_taken_over(bucket)
        )

    def had_setting(self, bucket: str, name: str, value: str, imported_value: str | None = None) -> bool:
        """Return whether a setting's normalized `value` came from this cluster, or was copied into it.
        `imported_value` is the form in which an import records the value, if that differs."""
        exported = self.record.get_setting(bucket, name)
        if exported is not None:
            return exported.copy == value
        imported = (one.get_setting(bucket, name) for one in self._imports)
        return any(one and one.source == (imported_value or value) for one in imported) or self._is_taken_over(bucket)

    def is_provisional(self, bucket: str, name: str, value: str) -> bool:
        """Return whether a setting has a value that `record_provisional` has recorded, and so protects nobody."""
        return self.record.get_setting(bucket, name) == CopiedSetting(_PROVISIONAL, value)

    def is_store_default(self, bucket: str, name: str, value: str) -> bool:
        """Return whether a setting still has the value with which the target has created the bucket for an export."""
        entries = (CopiedSetting(_PROVISIONAL, value), CopiedSetting(_STORE_DEFAULT, value))
        return self.record.get_setting(bucket, name) in entries

    def had_iam_item(self, kind: str, name: str) -> bool:
        """Return whether this cluster once had a user, a group, a policy or a key of MinIO."""
        return self.record.get_setting("", f"{kind} {name}") is not None or (
            self._takeover is not None and self._takeover.has_iam_item(kind, name)
        )

    def exported_from(self, bucket: str) -> str:
        """Return the name of the bucket that was last exported into the target's `bucket`, or an empty string."""
        return entry.source if (entry := self.record.get_setting(bucket, _BUCKET)) else ""

    def record_bucket(self, bucket: str, name_here: str, *, is_new: bool) -> None:
        """Record that this cluster's bucket `name_here` is exported into `bucket`. With `is_new`, the export has just
        created that bucket, so all earlier entries are obsolete."""
        if is_new:
            self.record.forget_bucket(bucket)
        entry = CopiedSetting(name_here, _CREATED if is_new else "")
        if (before := self.record.get_setting(bucket, _BUCKET)) is not None:
            entry = CopiedSetting(name_here, before.copy)
        self.record.set_setting(bucket, _BUCKET, entry)

    def record_provisional(self, bucket: str, name: str, value: str) -> None:
        """Record a setting's value that the export may change again without the owner's consent."""
        self.record.set_setting(bucket, name, CopiedSetting(_PROVISIONAL, value))

    def record_remaining_default(self, bucket: str, name: str, value: str) -> None:
        """Record that a provisional value has remained after an export, so that weakening it needs consent."""
        if self.is_provisional(bucket, name, value):
            self.record.set_setting(bucket, name, CopiedSetting(_STORE_DEFAULT, value))

    def record_iam_item(self, kind: str, name: str, *, exists: bool) -> None:
        """Record that an item of this cluster is exported to MinIO, or has been removed from MinIO."""
        self.record.set_setting("", f"{kind} {name}", CopiedSetting("", "") if exists else None)

    def _is_taken_over(self, bucket: str) -> bool:
        return self._takeover is not None and self._takeover.has_bucket(bucket, self._creation_dates_ms.get(bucket))

    @cached_property
    def _creation_dates_ms(self) -> dict[str, int | None]:
        with suppress(Refused):  # the access key may not be allowed to list buckets
            return {name: parse_iso_ms(date) for name, date in list_buckets_with_dates(self._target)}
        return {}
