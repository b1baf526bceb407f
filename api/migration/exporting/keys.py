"""Changes the versions of one key at the target, or enters the key in the report with the reason."""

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
"""The headers that suppress the event of a change, because this cluster has sent that event already."""

_LOCAL_CLASSES = ("STANDARD", "REDUCED_REDUNDANCY")
"""Any other storage class of MinIO is a remote tier."""


@dataclass(frozen=True, slots=True)
class KeySender:
    """Works on the keys of one bucket. Thread-safe. Its methods raise the errors that additional keys would get too.

    `versioned` means that the bucket in this cluster has or had versioning. `has_lock` means that both stores have
    object lock in the bucket. With `deletes`, a lock at the target is weakened if this cluster has a weaker one.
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
        """Send the missing versions of a key in their order. After a failure, no newer version is sent."""

        def attempt(is_repeated: bool) -> None:
            difference = self._look_again(key, stores) if is_repeated else listed
            for version, identity in difference.missing.items():
                if (before := difference.replaced.get(identity.version_id)) is not None:
                    self._make_room(version, identity, before, stores)
                self._write(version, identity, stores)

        self._retry(key, stores, attempt)

    def remove(self, copies: Versions, stores: Stores) -> None:
        """Remove versions that this cluster does not have, the oldest first, so that no deleted object reappears.

        A version stays if no takeover or import can have copied it, because the target then has the only copy.
        """

        def attempt(copy: Version, _: bool) -> None:
            with suppress_refused("NoSuchKey", "NoSuchVersion", "Http404"):
                if not copy.marker:
                    if self.losses.may_have(self.bucket, copy.key, copy.modified_ms or 0):
                        raise Refused("OnlyCopy", "the takeover may have left it out, so only you can remove it")
                    self._release(copy, stores)
                self._delete(copy, stores)
                self.report.add_deleted()

        stays = False
        for copy in copies:
            if not (stays and copy.marker):  # the marker hides a version that stays
                name = f"{copy.key} version {copy.version_id}"
                stays |= not self._retry(name, stores, partial(attempt, copy), "it stays at the target: ")

    def update(self, version: Version, copy: Version, stores: Stores, *, tags: bool) -> None:
        """Give a copy the lock of its original, and with `tags` also the tags."""
        source, target = stores.source, stores.target
        path, which = path_of(self.bucket, copy.key), {"versionId": copy.version_id}

        def attempt(_: bool) -> None:
            with suppress_refused("NoSuchKey", "NoSuchVersion", "Http404"):  # deleted after it was listed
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

        self._retry(copy.key, stores, attempt, "its tags or lock: ")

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
                "ObjectLocked", f"the version {copy.version_id} has a stronger lock at the target; see --delete"
            )
        document = write_retention(wanted.retention) if wanted.retention else xml.document("Retention", [])
        put_document(target, path, which | {"retention": ""}, document, quiet | {BYPASS: "true"})
        return True

    def _retry(self, name: str, stores: Stores, attempt: Callable[[bool], None], about: str = "") -> bool:
        """Returns whether an attempt has succeeded."""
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
        """Delete the version that has the needed id, unless the write replaces it. First make sure that the new version
        can be read and encrypted."""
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
        """Lift the hold of a version that is to be removed. Raises Refused (OnlyCopy, ObjectLocked)."""
        path, which = path_of(self.bucket, copy.key), self._which(copy)
        try:
            shown = stores.target.headers("HEAD", path, query=which)
        except Refused as error:
            if error.code == "Http400":
                raise Refused("OnlyCopy", "it is encrypted with a client's key, so no import has copied it") from error
            raise
        if self.kind == "minio" and shown.get(STORAGE_CLASS, "STANDARD") not in _LOCAL_CLASSES:
            raise Refused("OnlyCopy", "it is in a remote tier, so no takeover has copied it")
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
        """A plain store without versioning may not know the id `null`."""
        is_current = self.kind == "plain" and not self.versioned and copy.version_id == NULL
        return {} if is_current else {"versionId": copy.version_id}


def _minio_headers(version: Version, identity: Identity, *, versioned: bool) -> dict[str, str]:
    """The headers with which MinIO's own replication gives a version its id, date and ETag."""
    headers = {"x-minio-source-mtime": f"{iso_time(identity.date_ms)[:-1]}{identity.nanoseconds:06}Z"}
    if versioned or "-" in version.etag:  # older releases begin an upload with a given ETag only if it names an id
        headers[VERSION_ID] = identity.version_id
    if version.marker:
        return headers | {"x-minio-source-deletemarker": "true"}
    return headers | {"x-minio-source-etag": version.etag, "x-minio-replication-actual-object-size": str(version.size)}


def _lifted(deletes: bool) -> bool | None:
    """The `hold` with which `raise_lock` lifts a hold, or leaves it."""
    return False if deletes else None


def _in_seconds(lock: Lock) -> object:
    """Some stores keep only the whole seconds of a retention."""
    return lock.hold, lock.retention and (lock.retention.mode, lock.retention.until_ms // 1000)
