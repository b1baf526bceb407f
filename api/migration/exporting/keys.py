"""Sends, updates and removes the versions of one key at the target. A key that fails is added to the report with the
reason."""

from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial

from api.client.s3 import s3_path
from api.client.s3_writes import put_object_subresource, strengthen_object_lock, tagging_document
from api.migration.exporting.comparison import correct_listed_versions
from api.migration.exporting.conflicts import ConflictFinder, VersionReader
from api.migration.exporting.difference import CopyIdentity, KeyDifference, Placement, compare_key_versions
from api.migration.exporting.encryption import TargetEncryption
from api.migration.exporting.exposure import is_readable_without_key
from api.migration.exporting.features import TargetFeatures
from api.migration.exporting.options import Consent
from api.migration.exporting.provenance import Provenance, date_record_id, tags_record_id, without_rewritten_copies
from api.migration.exporting.results import ExportReport
from api.migration.exporting.stores import VERSION_ID_HEADER, TargetKind, reword_message_for_export
from api.migration.exporting.transfer import ExportTransfer
from api.migration.importing.alignment import copy_record_id, lost_features_record_id, source_record_id
from api.migration.importing.attempts import retry_key_operation
from api.migration.importing.listing import (
    NULL,
    Version,
    Versions,
    encode_tags,
    head_version,
    list_key_versions,
    list_versions,
    list_versions_with_tags,
)
from api.migration.importing.metadata import fetch_active_lock, fetch_tags
from api.migration.importing.record import ImportRecord
from api.migration.importing.transfer import WorkerClients
from api.protocols.s3.formats.locks import BYPASS, write_legal_hold, write_retention
from api.protocols.s3.formats.originals import QUIET
from api.protocols.s3.protocol import xml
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


@dataclass(frozen=True, slots=True)
class ObjectKeyExporter:
    """Applies an export's changes to the keys of one bucket. Thread-safe.

    The methods report errors that affect a single key, and raise errors that would affect other keys too.

    * `versioned` means that the bucket in this cluster has or had versioning, and `target_is_versioned` means the
      same for the target's bucket.
    * `has_lock` means that the bucket has object lock in both stores, and `target_has_lock` that the target's has.
    * With `checks_exposure`, an anonymous request checks each copy as soon as it is written.
    """

    consent: Consent
    kind: TargetKind
    placement: Placement
    provenance: Provenance
    report: ExportReport
    features: TargetFeatures
    encryption: TargetEncryption
    _: KW_ONLY
    versioned: bool = False
    has_lock: bool = False
    target_is_versioned: bool
    target_has_lock: bool
    has_acls: bool = False
    checks_exposure: bool = False

    @property
    def bucket(self) -> str:
        """The bucket's name at the target."""
        return self.consent.bucket

    @property
    def record(self) -> ImportRecord:
        """The record of the exported versions."""
        return self.provenance.record

    def send_missing_versions(self, key: str, listed: KeyDifference, stores: WorkerClients) -> None:
        """Send the missing versions of a key, oldest first. If a version fails, the newer versions are not sent.

        Raises Refused (PublicAtTarget) if the target serves a private object to anonymous requests.
        """
        exposed: list[Version] = []

        def attempt(is_repeated: bool) -> None:
            if why := self.features.why_key_unsupported(stores.target, key):
                raise Refused("TargetLacks", why)
            with self.features.claim_key(stores.target, key):
                send(self._relist_and_compare_key(key, stores) if is_repeated else listed)

        def send(difference: KeyDifference) -> None:
            for version, identity in difference.missing.items():
                if (before := difference.replaced.get(identity.version_id)) is not None:
                    self._delete_to_reuse_version_id(version, identity, before, stores)
                copy = self._send_version(version, identity, stores)
                if self.checks_exposure and self._is_exposed(version, copy, stores):
                    exposed.append(copy)
                    self._delete(copy, stores)
                    return

        is_removed = self._run_with_retries(key, stores, attempt)
        if exposed:
            outcome = "has removed that copy" if is_removed else "could not remove that copy"
            raise Refused(
                "PublicAtTarget",
                f"the target served {key!r} without a key, so the export {outcome} and stopped; "
                "revoke anonymous access at the target",
            )

    def _is_exposed(self, version: Version, copy: Version, stores: WorkerClients) -> bool:
        return (
            not version.marker
            and is_readable_without_key(stores.target, self.bucket, copy, by_id=False)
            and not is_readable_without_key(stores.source, self.bucket, version, by_id=False)
        )

    def remove(self, copies: Versions, replaced: Versions, stores: WorkerClients) -> None:
        """Remove versions of one key from the target. The oldest is removed first, so that no deleted object
        reappears. Those in `replaced` make way for a new version, and do not count as deleted."""

        def attempt(copy: Version, _: bool) -> None:
            with suppress_refused("NoSuchKey", "NoSuchVersion", "Http404"):
                self._delete(copy, stores)
                if copy not in replaced:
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

        def attempt(_: bool) -> None:
            with suppress_refused("NoSuchKey", "NoSuchVersion", "Http404"):  # the version was deleted after the listing
                change()

        def change() -> None:
            is_retagged = tags and self._update_tags(version, copy, stores)
            if (self.has_lock and self._update_object_lock(version, copy, stores)) or is_retagged:
                self.report.count_updated_tags_or_lock()

        self._run_with_retries(copy.key, stores, attempt, "cannot update its tags or object lock: ")

    def _update_tags(self, version: Version, copy: Version, stores: WorkerClients) -> bool:
        """Give a copy the tags of its original, and return whether they have changed. Foreign tags are reported."""
        if self.features.why_no_tags(stores.target):
            return False
        path, which = s3_path(self.bucket, copy.key), self._version_query(copy)
        wanted = fetch_tags(stores.source, path, {"versionId": version.version_id} if self.versioned else {})
        current, copied = fetch_tags(stores.target, path, which), self.record.get_copies(self.bucket, copy.key)
        if why := self._make_conflict_finder(copied, stores).why_tags_stay(copy, {*current.items()}, {*wanted.items()}):
            self.report.add_conflict(f"{self.bucket}/{copy.key}", why)
            return False
        if wanted != current:
            document, quiet = tagging_document(wanted), _NO_EVENT_HEADERS[self.kind]
            put_object_subresource(stores.target, path, which | {"tagging": ""}, document, quiet)
        if copied.get(tags_record_id(copy)) != encode_tags(wanted):
            self.record.add(self.bucket, copy.key, [(tags_record_id(copy), encode_tags(wanted))])
        return wanted != current

    def _update_object_lock(self, version: Version, copy: Version, stores: WorkerClients) -> bool:
        target, quiet = stores.target, _NO_EVENT_HEADERS[self.kind]
        path, which = s3_path(self.bucket, copy.key), {"versionId": copy.version_id}
        wanted, current = (
            fetch_active_lock(stores.source, self.bucket, version),
            fetch_active_lock(target, self.bucket, copy),
        )
        if _round_lock_to_seconds(wanted) == _round_lock_to_seconds(current):
            return False
        hold = wanted.hold or (False if self.consent.bypasses_locks else None)  # None keeps the target's legal hold
        strengthen_object_lock(target, path, which, current, Lock(wanted.retention, hold), quiet)
        current = fetch_active_lock(target, self.bucket, copy)
        if _round_lock_to_seconds(wanted) == _round_lock_to_seconds(current):
            return True
        if why := why_lock_stays(current, self.consent):
            raise Refused("ObjectLocked", f"version {copy.version_id} has a stronger object lock at the target: {why}")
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
        """Compare a key again before a retry. Raises Refused (OnlyCopy) if it has got a foreign version."""
        source = list_key_versions(stores.source, self.bucket, key, list_versions_with_tags)
        if self.placement == "replace" and self.kind == "plain":
            target = tuple(filter(None, [head_version(stores.target, self.bucket, key)]))
            target = tuple(replace(one, version_id=NULL) for one in target)
        else:
            listing = list_versions if self.kind == "plain" else list_versions_with_tags
            target = list_key_versions(stores.target, self.bucket, key, listing)
            target = correct_listed_versions(stores.target, self.bucket, target) if self.kind == "plain" else target
        copied = without_rewritten_copies(self.record.get_copies(self.bucket, key), target)
        difference = compare_key_versions(source, target, copied, self.kind, self.placement)
        if why := self._make_conflict_finder(copied, stores).why_key_stays(difference, target):
            raise Refused("OnlyCopy", why)
        return difference

    def _make_conflict_finder(self, copied: Mapping[str, str], stores: WorkerClients) -> ConflictFinder:
        reader = VersionReader(stores.source, stores.target, self.bucket, self.placement)
        return ConflictFinder(reader, self.consent, self.provenance, copied)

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
            self._require_removable_lock(before, stores)
            return
        if not version.marker:
            path, which = s3_path(self.bucket, version.key), {"versionId": version.version_id}
            first_byte = {"range": "bytes=0-0"} if version.size else {}
            shown = stores.source.call_for_headers("GET", path, query=which, headers=first_byte)
            self.encryption.choose_encryption_headers(
                stores.target, {name.lower(): value for name, value in shown.items()}
            )
        with suppress_refused("NoSuchKey", "NoSuchVersion", "Http404"):
            self._delete(before, stores)

    def _send_version(self, version: Version, identity: CopyIdentity, stores: WorkerClients) -> Version:
        """Send one version, and return its copy."""
        original, headers = None, _NO_EVENT_HEADERS[self.kind]
        if self.kind == "trilith":
            original = OriginalAttributes(identity.version_id, identity.date_ms, version.etag)
        elif self.kind == "minio":
            headers = headers | _minio_replication_headers(version, identity, versioned=self.versioned)
        transfer = ExportTransfer(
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
            placement=self.placement,
            features=self.features,
            encryption=self.encryption,
            target_has_lock=self.target_has_lock,
            copy_id=identity.version_id,
        )
        copied = transfer.run()
        version_id, _, etag = copied.record_id.partition(" ")
        copy = replace(version, version_id=version_id, etag=etag)
        record_entries = [(copied.record_id, source_record_id(version)), (tags_record_id(copy), transfer.sent_tags)]
        record_entries += [(date_record_id(copy), "")] if version_id == NULL else []
        if copied.lost or lost_features_record_id(copied.record_id) in self.record.get_copies(self.bucket, version.key):
            record_entries.append((lost_features_record_id(copied.record_id), "\n".join(copied.lost)))
        self.record.add(self.bucket, version.key, record_entries)
        self.report.count_copied_object(version.size, read_twice=False)
        return copy

    def _require_removable_lock(self, copy: Version, stores: WorkerClients) -> Lock:
        """Return the active lock of a version at the target. Raises Refused (ObjectLocked) if the lock must stay."""
        lock = (
            fetch_active_lock(stores.target, self.bucket, copy) if self.target_has_lock and not copy.marker else Lock()
        )
        if why := why_lock_stays(lock, self.consent):
            raise Refused("ObjectLocked", why)
        return lock

    def _delete(self, copy: Version, stores: WorkerClients) -> None:
        """Delete a version at the target. Raises Refused (ObjectLocked) if it has a lock that must stay, and Refused
        (OnlyCopy) if somebody has replaced it since the listing."""
        path, which, quiet = s3_path(self.bucket, copy.key), self._version_query(copy), _NO_EVENT_HEADERS[self.kind]
        if copy.version_id == NULL and not copy.marker and not self.consent.covers_foreign:
            shown = head_version(stores.target, self.bucket, copy.key, which.get("versionId"))
            if shown is not None and shown.etag != copy.etag:
                raise Refused("OnlyCopy", "somebody has replaced the object during the export")
        lock = self._require_removable_lock(copy, stores)
        if lock.hold:
            put_object_subresource(stores.target, path, which | {"legal-hold": ""}, write_legal_hold(hold=False), quiet)
        # The last minute of a retention does not count as active, but the target still enforces it.
        bypass = {BYPASS: "true"} if self.target_has_lock and self.consent.bypasses_locks else {}
        stores.target.call_for_headers("DELETE", path, query=which, headers=quiet | bypass)
        record_id = copy_record_id(copy.version_id, copy.etag)
        if (source := self.record.get_copies(self.bucket, copy.key).get(record_id)) is not None:
            self.record.remove(self.bucket, copy.key, record_id, source)

    def _version_query(self, copy: Version) -> dict[str, str]:
        """Return the query parameters that select a version at the target. They are empty for an unversioned generic S3
        store, which may not accept the id `null`."""
        is_current = self.kind == "plain" and not self.target_is_versioned
        return {} if is_current else {"versionId": copy.version_id}


def why_lock_stays(lock: Lock, consent: Consent) -> str:
    """Return why an active lock at the target must not be lifted, or an empty string."""
    if lock.retention and lock.retention.mode == "COMPLIANCE":
        return "it has a compliance retention, which nobody can lift"
    if (lock.retention or lock.hold) and not consent.bypasses_locks:
        what = "legal hold" if lock.hold else "governance retention"
        return f"it has a {what}; pass {consent.add_delete_option('--bypass')} to lift it"
    return ""


def _minio_replication_headers(version: Version, identity: CopyIdentity, *, versioned: bool) -> dict[str, str]:
    """Return the headers that set a version's id, date and ETag in MinIO. MinIO's own replication uses the same
    headers."""
    headers = {"x-minio-source-mtime": f"{iso_time(identity.date_ms)[:-1]}{identity.nanoseconds:06}Z"}
    if versioned or "-" in version.etag:  # old MinIO releases need an id to start an upload with a given ETag
        headers[VERSION_ID_HEADER] = identity.version_id
    if version.marker:
        return headers | {"x-minio-source-deletemarker": "true"}
    return headers | {"x-minio-source-etag": version.etag, "x-minio-replication-actual-object-size": str(version.size)}


def _round_lock_to_seconds(lock: Lock) -> object:
    """Return a comparable form of a lock, with the retention rounded down to whole seconds. Some stores keep only whole
    seconds."""
    return lock.hold, lock.retention and (lock.retention.mode, lock.retention.until_ms // 1000)
