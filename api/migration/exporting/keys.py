"""Sends, updates and removes the versions of one key at the target. A key that fails is added to the report with the
reason."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from functools import partial

from api.client.s3 import s3_path
from api.client.s3_writes import lock_from_headers, put_object_subresource, strengthen_object_lock, tagging_document
from api.migration.exporting.difference import CopyIdentity, KeyDifference, compare_key_versions
from api.migration.exporting.encryption import TargetEncryption
from api.migration.exporting.stores import VERSION_ID_HEADER, TargetKind, reword_message_for_export
from api.migration.exporting.takeover_losses import ItemsNotTakenOver
from api.migration.exporting.transfer import ExportTransfer
from api.migration.importing.alignment import copy_record_id, lost_features_record_id, source_record_id
from api.migration.importing.attempts import retry_key_operation
from api.migration.importing.listing import (
    NULL,
    Version,
    Versions,
    list_key_versions,
    list_versions,
    list_versions_with_tags,
)
from api.migration.importing.metadata import fetch_active_lock, fetch_tags_if_different
from api.migration.importing.record import ImportRecord
from api.migration.importing.report import Report
from api.migration.importing.transfer import WorkerClients
from api.protocols.s3.formats.locks import BYPASS, write_legal_hold, write_retention
from api.protocols.s3.formats.originals import QUIET
from api.protocols.s3.protocol import xml
from api.runtime.http.storage_classes import STORAGE_CLASS
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.locks import Lock
from metaraft.protocol.originals import OriginalAttributes

_NO_EVENT_HEADERS: dict[TargetKind, dict[str, str]] = {
    "minio": {"x-minio-source-replication-request": "true"},
    "trilith": {QUIET: "true"},
    "plain": {},
}
"""The headers that suppress the target's event notification for a change. This cluster has already sent that event."""

_LOCAL_CLASSES = ("STANDARD", "REDUCED_REDUNDANCY")
"""The storage classes that MinIO keeps on its own drives. Any other class is a remote tier."""


@dataclass(frozen=True, slots=True)
class ObjectKeyExporter:
    """Applies an export's changes to the keys of one bucket. Thread-safe.

    The methods report errors that affect a single key, and raise errors that would affect other keys too.

    `versioned` means that the bucket in this cluster has or had versioning. `has_lock` means that the bucket has object
    lock in both stores. With `deletes`, a lock at the target is weakened if the lock in this cluster is weaker.
    """

    bucket: str
    kind: TargetKind
    record: ImportRecord
    report: Report
    encryption: TargetEncryption
    _: KW_ONLY
    versioned: bool
    has_lock: bool
    has_acls: bool
    deletes: bool
    losses: ItemsNotTakenOver

    def send_missing_versions(self, key: str, listed: KeyDifference, stores: WorkerClients) -> None:
        """Send the missing versions of a key, oldest first. If a version fails, the newer versions are not sent."""

        def attempt(is_repeated: bool) -> None:
            difference = self._relist_and_compare_key(key, stores) if is_repeated else listed
            for version, identity in difference.missing.items():
                if (before := difference.replaced.get(identity.version_id)) is not None:
                    self._delete_to_reuse_version_id(version, identity, before, stores)
                self._send_version(version, identity, stores)

        self._run_with_retries(key, stores, attempt)

    def remove(self, copies: Versions, stores: WorkerClients) -> None:
        """Remove versions that exist only at the target. The oldest is removed first, so that no deleted object
        reappears.

        A version is kept if the earlier migration from the target to this cluster (a takeover or an import) cannot have
        copied it, because the target then has the only copy.
        """

        def attempt(copy: Version, _: bool) -> None:
            with suppress_refused("NoSuchKey", "NoSuchVersion", "Http404"):
                if not copy.marker:
                    if self.losses.may_include_version(self.bucket, copy.key, copy.modified_ms or 0):
                        raise Refused(
                            "OnlyCopy",
                            "the takeover may not have copied this version; remove it manually if you do not need it",
                        )
                    self._prepare_version_removal(copy, stores)
                self._delete(copy, stores)
                self.report.count_deleted_copy()

        stays = False
        for copy in copies:
            if not (stays and copy.marker):  # keep a delete marker that hides a kept version
                name = f"{copy.key} version {copy.version_id}"
                stays |= not self._run_with_retries(
                    name, stores, partial(attempt, copy), "not removed from the target: "
                )

    def update_tags_and_lock(self, version: Version, copy: Version, stores: WorkerClients, *, tags: bool) -> None:
        """Update the retention and legal hold of a copy to match its original. With `tags`, also update its tags."""
        source, target = stores.source, stores.target
        path, which = s3_path(self.bucket, copy.key), {"versionId": copy.version_id}

        def attempt(_: bool) -> None:
            with suppress_refused("NoSuchKey", "NoSuchVersion", "Http404"):  # the version was deleted after the listing
                change()

        def change() -> None:
            other = None
            if tags:
                other = fetch_tags_if_different(source, target, self.bucket, version, copy, versioned=self.versioned)
            if other is not None:
                query = {"tagging": ""} | (which if self.versioned else {})
                put_object_subresource(target, path, query, tagging_document(other), _NO_EVENT_HEADERS[self.kind])
            if (self.has_lock and self._update_object_lock(version, copy, stores)) or other is not None:
                self.report.count_updated_tags_or_lock()

        self._run_with_retries(copy.key, stores, attempt, "cannot update its tags or object lock: ")

    def _update_object_lock(self, version: Version, copy: Version, stores: WorkerClients) -> bool:
        target, quiet = stores.target, _NO_EVENT_HEADERS[self.kind]
        path, which = s3_path(self.bucket, copy.key), {"versionId": copy.version_id}
        wanted, current = (
            fetch_active_lock(stores.source, self.bucket, version),
            fetch_active_lock(target, self.bucket, copy),
        )
        if _round_lock_to_seconds(wanted) == _round_lock_to_seconds(current):
            return False
        strengthen_object_lock(
            target,
            path,
            which,
            current,
            Lock(wanted.retention, wanted.hold or _legal_hold_fallback_value(self.deletes)),
            quiet,
        )
        current = fetch_active_lock(target, self.bucket, copy)
        if _round_lock_to_seconds(wanted) == _round_lock_to_seconds(current):
            return True
        if not self.deletes:
            raise Refused(
                "ObjectLocked",
                f"version {copy.version_id} has a stronger object lock at the target; pass --delete to weaken it",
            )
        document = write_retention(wanted.retention) if wanted.retention else xml.document("Retention", [])
        put_object_subresource(target, path, which | {"retention": ""}, document, quiet | {BYPASS: "true"})
        return True

    def _run_with_retries(
        self, name: str, stores: WorkerClients, attempt: Callable[[bool], None], message_prefix: str = ""
    ) -> bool:
        """Call `attempt` with retries, and return whether it succeeded. A failure is added to the report."""
        if (error := retry_key_operation(self.bucket, stores, attempt)) is not None:
            message = reword_message_for_export(error.message) if error.code == "ChecksumMismatch" else error.message
            self.report.add_failed_item(f"{self.bucket}/{name}", f"{error.code}: {message_prefix}{message}")
        return error is None

    def _relist_and_compare_key(self, key: str, stores: WorkerClients) -> KeyDifference:
        source = list_key_versions(stores.source, self.bucket, key, list_versions_with_tags)
        listing = list_versions if self.kind == "plain" else list_versions_with_tags
        target = list_key_versions(stores.target, self.bucket, key, listing) if self.versioned else ()
        return compare_key_versions(
            source, target, self.record.get_copies(self.bucket, key), self.kind, versioned=self.versioned
        )

    def _delete_to_reuse_version_id(
        self, version: Version, identity: CopyIdentity, before: Version, stores: WorkerClients
    ) -> None:
        """Delete the target's version `before` so that its id can be reused, unless the write overwrites it anyway.

        Before the deletion, check that the new version can be read and encrypted.
        """
        is_other = (before.modified_ms, before.etag) != (identity.date_ms, version.etag)
        if (
            identity.version_id == NULL
            and not (version.marker or before.marker)
            and (is_other or self.kind != "trilith")
        ):
            return
        if not version.marker:
            path, which = s3_path(self.bucket, version.key), {"versionId": version.version_id}
            first_byte = {"range": "bytes=0-0"} if version.size else {}
            shown = stores.source.call_for_headers("GET", path, query=which, headers=first_byte)
            self.encryption.choose_encryption_headers(
                stores.target, {name.lower(): value for name, value in shown.items()}
            )
        with suppress_refused("NoSuchKey", "NoSuchVersion"):
            self._delete(before, stores)

    def _send_version(self, version: Version, identity: CopyIdentity, stores: WorkerClients) -> None:
        original, headers = None, _NO_EVENT_HEADERS[self.kind]
        if self.kind == "trilith":
            original = OriginalAttributes(identity.version_id, identity.date_ms, version.etag)
        elif self.kind == "minio":
            headers = headers | _minio_replication_headers(version, identity, versioned=self.versioned)
        copied = ExportTransfer(
            stores,
            self.record,
            self.bucket,
            version,
            versioned=self.versioned,
            condition=headers,
            on_bytes=self.report.add_transferred_bytes,
            original=original,
            has_acls=self.has_acls,
            has_lock=self.has_lock,
            kind=self.kind,
            encryption=self.encryption,
            copy_id=identity.version_id,
        ).run()
        record_entries = [(copied.record_id, source_record_id(version))]
        if copied.lost or lost_features_record_id(copied.record_id) in self.record.get_copies(self.bucket, version.key):
            record_entries.append((lost_features_record_id(copied.record_id), "\n".join(copied.lost)))
        self.record.add(self.bucket, version.key, record_entries)
        self.report.count_copied_object(version.size, read_twice=False)

    def _prepare_version_removal(self, copy: Version, stores: WorkerClients) -> None:
        """Prepare a version at the target for removal, by lifting its legal hold.

        Raises Refused (OnlyCopy) if the target may have the only copy of the version because no import can have copied
        it, and Refused (ObjectLocked) if the hold cannot be lifted.
        """
        path, which = s3_path(self.bucket, copy.key), self._version_query(copy)
        try:
            shown = stores.target.call_for_headers("HEAD", path, query=which)
        except Refused as error:
            if error.code == "Http400":
                raise Refused(
                    "OnlyCopy",
                    "this version is encrypted with a client's key (SSE-C), so no import has copied it to Trilith",
                ) from error
            raise
        if self.kind == "minio" and shown.get(STORAGE_CLASS, "STANDARD") not in _LOCAL_CLASSES:
            raise Refused(
                "OnlyCopy", "this version is stored in a remote tier, so the takeover has not copied it to Trilith"
            )
        if lock_from_headers(shown).hold:
            put_object_subresource(
                stores.target,
                path,
                which | {"legal-hold": ""},
                write_legal_hold(hold=False),
                _NO_EVENT_HEADERS[self.kind],
            )

    def _delete(self, copy: Version, stores: WorkerClients) -> None:
        path, quiet = s3_path(self.bucket, copy.key), _NO_EVENT_HEADERS[self.kind]
        delete = partial(stores.target.call_for_headers, "DELETE", path, query=self._version_query(copy))
        try:
            delete(headers=quiet)
        except Refused as error:
            if not self.deletes or error.code not in ("AccessDenied", "InvalidRequest"):
                raise
            delete(headers=quiet | {BYPASS: "true"})  # some stores refuse this header in a bucket without object lock
        record_id = copy_record_id(copy.version_id, copy.etag)
        if (source := self.record.get_copies(self.bucket, copy.key).get(record_id)) is not None:
            self.record.remove(self.bucket, copy.key, record_id, source)

    def _version_query(self, copy: Version) -> dict[str, str]:
        """Return the query parameters that select a version at the target. They are empty for an unversioned generic S3
        store, which may not accept the id `null`."""
        is_current = self.kind == "plain" and not self.versioned and copy.version_id == NULL
        return {} if is_current else {"versionId": copy.version_id}


def _minio_replication_headers(version: Version, identity: CopyIdentity, *, versioned: bool) -> dict[str, str]:
    """Return the headers that set a version's id, date and ETag in MinIO. MinIO's own replication uses the same
    headers."""
    headers = {"x-minio-source-mtime": f"{iso_time(identity.date_ms)[:-1]}{identity.nanoseconds:06}Z"}
    if versioned or "-" in version.etag:  # old MinIO releases need an id to start an upload with a given ETag
        headers[VERSION_ID_HEADER] = identity.version_id
    if version.marker:
        return headers | {"x-minio-source-deletemarker": "true"}
    return headers | {"x-minio-source-etag": version.etag, "x-minio-replication-actual-object-size": str(version.size)}


def _legal_hold_fallback_value(deletes: bool) -> bool | None:
    """Return the `hold` value for `strengthen_object_lock`: False (lift the legal hold) with `deletes`, otherwise None
    (keep it)."""
    return False if deletes else None


def _round_lock_to_seconds(lock: Lock) -> object:
    """Return a comparable form of a lock, with the retention rounded down to whole seconds. Some stores keep only whole
    seconds."""
    return lock.hold, lock.retention and (lock.retention.mode, lock.retention.until_ms // 1000)
