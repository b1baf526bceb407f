"""Sends, updates and removes the versions of one key at the target. A key that fails is added to the report with the
reason."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from functools import partial

from api.client.s3 import path_of
from api.client.s3_writes import lock_in, put_document, raise_lock, tagging_document
from api.migration.exporting.difference import Identity, KeyDifference, differ
from api.migration.exporting.encryption import Encryption
from api.migration.exporting.stores import VERSION_ID, Kind, seen_from_here
from api.migration.exporting.takeover_losses import TakeoverLosses
from api.migration.exporting.transfer import Sending
from api.migration.importing.alignment import mark_of_copy, mark_of_losses, mark_of_source
from api.migration.importing.attempts import final_error
from api.migration.importing.listing import NULL, Version, Versions, list_details, list_versions, versions_of
from api.migration.importing.metadata import differing_tags, lock_of
from api.migration.importing.record import Record
from api.migration.importing.report import Report
from api.migration.importing.transfer import Stores
from api.protocols.s3.formats.locks import BYPASS, write_hold, write_retention
from api.protocols.s3.formats.originals import QUIET
from api.protocols.s3.protocol import xml
from api.runtime.http.storage_classes import STORAGE_CLASS
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.locks import Lock
from metaraft.protocol.originals import Original

_QUIET: dict[Kind, dict[str, str]] = {
    "minio": {"x-minio-source-replication-request": "true"},
    "trilith": {QUIET: "true"},
    "plain": {},
}
"""The headers that suppress the target's event notification for a change. This cluster has already sent that event."""

_LOCAL_CLASSES = ("STANDARD", "REDUCED_REDUNDANCY")
"""The storage classes that MinIO keeps on its own drives. Any other class is a remote tier."""


@dataclass(frozen=True, slots=True)
class KeySender:
    """Applies an export's changes to the keys of one bucket. Thread-safe.

    The methods report errors that affect a single key, and raise errors that would affect other keys too.

    `versioned` means that the bucket in this cluster has or had versioning. `has_lock` means that the bucket has object
    lock in both stores. With `deletes`, a lock at the target is weakened if the lock in this cluster is weaker.
    """

    bucket: str
    kind: Kind
    record: Record
    report: Report
    encryption: Encryption
    _: KW_ONLY
    versioned: bool
    has_lock: bool
    has_acls: bool
    deletes: bool
    losses: TakeoverLosses

    def send(self, key: str, listed: KeyDifference, stores: Stores) -> None:
        """Send the missing versions of a key, oldest first. If a version fails, the newer versions are not sent."""

        def attempt(is_repeated: bool) -> None:
            difference = self._look_again(key, stores) if is_repeated else listed
            for version, identity in difference.missing.items():
                if (before := difference.replaced.get(identity.version_id)) is not None:
                    self._make_room(version, identity, before, stores)
                self._write(version, identity, stores)

        self._retry(key, stores, attempt)

    def remove(self, copies: Versions, stores: Stores) -> None:
        """Remove versions that exist only at the target. The oldest is removed first, so that no deleted object
        reappears.

        A version is kept if a takeover or import cannot have copied it, because the target then has the only copy.
        """

        def attempt(copy: Version, _: bool) -> None:
            with suppress_refused("NoSuchKey", "NoSuchVersion", "Http404"):
                if not copy.marker:
                    if self.losses.may_have(self.bucket, copy.key, copy.modified_ms or 0):
                        raise Refused(
                            "OnlyCopy",
                            "the takeover may not have copied this version; remove it manually if you do not need it",
                        )
                    self._release(copy, stores)
                self._delete(copy, stores)
                self.report.add_deleted()

        stays = False
        for copy in copies:
            if not (stays and copy.marker):  # keep a delete marker that hides a kept version
                name = f"{copy.key} version {copy.version_id}"
                stays |= not self._retry(name, stores, partial(attempt, copy), "not removed from the target: ")

    def update(self, version: Version, copy: Version, stores: Stores, *, tags: bool) -> None:
        """Update the retention and legal hold of a copy to match its original. With `tags`, also update its tags."""
        source, target = stores.source, stores.target
        path, which = path_of(self.bucket, copy.key), {"versionId": copy.version_id}

        def attempt(_: bool) -> None:
            with suppress_refused("NoSuchKey", "NoSuchVersion", "Http404"):  # the version was deleted after the listing
                change()

        def change() -> None:
            other = None
            if tags:
                other = differing_tags(source, target, self.bucket, version, copy, versioned=self.versioned)
            if other is not None:
                query = {"tagging": ""} | (which if self.versioned else {})
                put_document(target, path, query, tagging_document(other), _QUIET[self.kind])
            if (self.has_lock and self._update_lock(version, copy, stores)) or other is not None:
                self.report.add_retagged()

        self._retry(copy.key, stores, attempt, "cannot update its tags or object lock: ")

    def _update_lock(self, version: Version, copy: Version, stores: Stores) -> bool:
        target, quiet = stores.target, _QUIET[self.kind]
        path, which = path_of(self.bucket, copy.key), {"versionId": copy.version_id}
        wanted, present = lock_of(stores.source, self.bucket, version), lock_of(target, self.bucket, copy)
        if _in_seconds(wanted) == _in_seconds(present):
            return False
        raise_lock(target, path, which, present, Lock(wanted.retention, wanted.hold or _lifted(self.deletes)), quiet)
        present = lock_of(target, self.bucket, copy)
        if _in_seconds(wanted) == _in_seconds(present):
            return True
        if not self.deletes:
            raise Refused(
                "ObjectLocked",
                f"version {copy.version_id} has a stronger object lock at the target; pass --delete to weaken it",
            )
        document = write_retention(wanted.retention) if wanted.retention else xml.document("Retention", [])
        put_document(target, path, which | {"retention": ""}, document, quiet | {BYPASS: "true"})
        return True

    def _retry(self, name: str, stores: Stores, attempt: Callable[[bool], None], about: str = "") -> bool:
        """Call `attempt` with retries, and return whether it succeeded. A failure is added to the report."""
        if (error := final_error(self.bucket, stores, attempt)) is not None:
            message = seen_from_here(error.message) if error.code == "ChecksumMismatch" else error.message
            self.report.add_failed(f"{self.bucket}/{name}", f"{error.code}: {about}{message}")
        return error is None

    def _look_again(self, key: str, stores: Stores) -> KeyDifference:
        source = versions_of(stores.source, self.bucket, key, list_details)
        listing = list_versions if self.kind == "plain" else list_details
        target = versions_of(stores.target, self.bucket, key, listing) if self.versioned else ()
        return differ(source, target, self.record.copies(self.bucket, key), self.kind, versioned=self.versioned)

    def _make_room(self, version: Version, identity: Identity, before: Version, stores: Stores) -> None:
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
            path, which = path_of(self.bucket, version.key), {"versionId": version.version_id}
            first_byte = {"range": "bytes=0-0"} if version.size else {}
            shown = stores.source.headers("GET", path, query=which, headers=first_byte)
            self.encryption.choose(stores.target, {name.lower(): value for name, value in shown.items()})
        with suppress_refused("NoSuchKey", "NoSuchVersion"):
            self._delete(before, stores)

    def _write(self, version: Version, identity: Identity, stores: Stores) -> None:
        original, headers = None, _QUIET[self.kind]
        if self.kind == "trilith":
            original = Original(identity.version_id, identity.date_ms, version.etag)
        elif self.kind == "minio":
            headers = headers | _minio_headers(version, identity, versioned=self.versioned)
        copied = Sending(
            stores,
            self.record,
            self.bucket,
            version,
            versioned=self.versioned,
            condition=headers,
            on_bytes=self.report.transferred,
            original=original,
            has_acls=self.has_acls,
            has_lock=self.has_lock,
            kind=self.kind,
            encryption=self.encryption,
            copy_id=identity.version_id,
        ).run()
        marks = [(copied.mark, mark_of_source(version))]
        if copied.lost or mark_of_losses(copied.mark) in self.record.copies(self.bucket, version.key):
            marks.append((mark_of_losses(copied.mark), "\n".join(copied.lost)))
        self.record.add(self.bucket, version.key, marks)
        self.report.add_copied(version.size, read_twice=False)

    def _release(self, copy: Version, stores: Stores) -> None:
        """Prepare a version at the target for removal, by lifting its legal hold.

        Raises Refused (OnlyCopy) if no import can have copied the version, and Refused (ObjectLocked) if the hold
        cannot be lifted.
        """
        path, which = path_of(self.bucket, copy.key), self._which(copy)
        try:
            shown = stores.target.headers("HEAD", path, query=which)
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
        if lock_in(shown).hold:
            put_document(stores.target, path, which | {"legal-hold": ""}, write_hold(hold=False), _QUIET[self.kind])

    def _delete(self, copy: Version, stores: Stores) -> None:
        path, quiet = path_of(self.bucket, copy.key), _QUIET[self.kind]
        delete = partial(stores.target.headers, "DELETE", path, query=self._which(copy))
        try:
            delete(headers=quiet)
        except Refused as error:
            if not self.deletes or error.code not in ("AccessDenied", "InvalidRequest"):
                raise
            delete(headers=quiet | {BYPASS: "true"})  # some stores refuse this header in a bucket without object lock
        mark = mark_of_copy(copy.version_id, copy.etag)
        if (source := self.record.copies(self.bucket, copy.key).get(mark)) is not None:
            self.record.remove(self.bucket, copy.key, mark, source)

    def _which(self, copy: Version) -> dict[str, str]:
        """Return the query parameters that select a version at the target. They are empty for an unversioned generic S3
        store, which may not accept the id `null`."""
        is_current = self.kind == "plain" and not self.versioned and copy.version_id == NULL
        return {} if is_current else {"versionId": copy.version_id}


def _minio_headers(version: Version, identity: Identity, *, versioned: bool) -> dict[str, str]:
    """Return the headers that set a version's id, date and ETag in MinIO. MinIO's own replication uses the same
    headers."""
    headers = {"x-minio-source-mtime": f"{iso_time(identity.date_ms)[:-1]}{identity.nanoseconds:06}Z"}
    if versioned or "-" in version.etag:  # old MinIO releases need an id to start an upload with a given ETag
        headers[VERSION_ID] = identity.version_id
    if version.marker:
        return headers | {"x-minio-source-deletemarker": "true"}
    return headers | {"x-minio-source-etag": version.etag, "x-minio-replication-actual-object-size": str(version.size)}


def _lifted(deletes: bool) -> bool | None:
    """Return the `hold` value for `raise_lock`: False (lift the legal hold) with `deletes`, otherwise None (keep
    it)."""
    return False if deletes else None


def _in_seconds(lock: Lock) -> object:
    """Return a comparable form of a lock, with the retention rounded down to whole seconds. Some stores keep only whole
    seconds."""
    return lock.hold, lock.retention and (lock.retention.mode, lock.retention.until_ms // 1000)
