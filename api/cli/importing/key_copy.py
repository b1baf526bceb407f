"""Makes the versions of one key equal to the source's, or enters the key in the report with the reason.

A version is gone at the source only if HEAD says so. An error ends the bucket's import only if it is not about this key
alone.
"""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from api.cli.importing.alignment import Difference, compare, mark_of_copy, mark_of_source, version_id_in
from api.cli.importing.inventory import UNLISTED, Inventory
from api.cli.importing.listing import NULL, Version, Versions, list_copies, versions_of
from api.cli.importing.locks import copy_lock
from api.cli.importing.metadata import copy_tags
from api.cli.importing.record import Record
from api.cli.importing.report import Report
from api.cli.importing.source import is_from_source
from api.cli.importing.transfer import Stores, Transfer
from api.client.http import status_of
from api.client.s3 import path_of
from cluster.backoff import Backoff
from cluster.errors import Corrupt, Refused, TrilithError, suppress_refused

ATTEMPTS = 6
"""Attempts per key. Each attempt includes the client's own retries, so a store may be unavailable for some minutes."""

FATAL = frozenset(
    {
        "CannotRecord",
        "ExpiredToken",
        "InvalidAccessKeyId",
        "InvalidToken",
        "InvalidTokenId",
        "RequestTimeTooSkewed",
        "SignatureDoesNotMatch",
    }
)
"""Refusals that all further buckets would get too."""

_ATTEMPTS_IF_ALONE = 3
"""Attempts for a key that gets errors from a source that serves other requests."""
_BACKOFF = Backoff(1.0, 30.0)
_CHANGED = frozenset({"PreconditionFailed", "NoSuchKey", "NoSuchVersion", "MethodNotAllowed", "Http404", "Http412"})
"""Errors for a version that differs from its listing, at the source or here."""


@dataclass(frozen=True, slots=True)
class KeyCopier:
    """Copies keys of one bucket. Thread-safe.

    With `deletes`, a copy is deleted when the source has deleted its original. `has_acls`, `opaque_etags` and
    `has_lock` are passed to `Transfer`.
    """

    inventory: Inventory
    record: Record
    report: Report
    deletes: bool
    has_acls: bool
    opaque_etags: bool
    has_lock: bool

    def copy(self, key: str, source: Versions, target: Versions, stores: Stores) -> None:
        """Copy a key that was listed with these versions. Raises the errors that further keys would get too."""
        bucket = self.inventory.bucket
        is_unlisted = any(version.version_id == UNLISTED for version in source)

        def attempt(is_repeated: bool) -> None:
            here = versions_of(stores.target, bucket, key, list_copies) if is_repeated else target
            copies = self.record.copies(bucket, key) if here else {}
            difference = compare(source, here, copies, versioned=self.inventory.versioned)
            there = source
            if is_repeated or is_unlisted or difference.stale or difference.conflict:
                there = self.inventory.look_up(stores.source, key, source, set(copies.values()))
                difference = compare(there, here, copies, versioned=self.inventory.versioned)
                self.record.add(bucket, key, difference.found)
            if difference.conflict:
                reason = "this cluster has another object of that name, which was not imported"
                self.report.add_conflict(f"{bucket}/{key}", reason)
                return
            self._store(key, difference, stores, {} if self.inventory.versioned else _unchanged(here))
            self._drop_stale(key, difference, {each.version_id for each in there}, copies, stores)
            if is_unlisted and there and not versions_of(stores.source, bucket, key):
                raise Corrupt("BadListing", "the source does not list its versions; only the current one is copied")

        self._retry(key, stores, attempt)

    def copy_tags(self, source: Version, copy: Version, stores: Stores) -> None:
        """Make the tags of a copy equal to the source's, and its lock as strong. Raises the same errors as `copy`."""
        bucket, versioned = self.inventory.bucket, self.inventory.versioned

        def attempt(_: bool) -> None:
            with suppress_refused("NoSuchKey", "NoSuchVersion", "Http404"):  # deleted after it was listed
                changed = copy_tags(stores.source, stores.target, bucket, source, copy, versioned=versioned)
                if (self.has_lock and copy_lock(stores.source, stores.target, bucket, source, copy)) or changed:
                    self.report.add_retagged()

        self._retry(source.key, stores, attempt, "its tags or lock: " if self.has_lock else "its tags: ")

    def _retry(self, key: str, stores: Stores, attempt: Callable[[bool], None], about: str = "") -> None:
        for number in range(1, ATTEMPTS + 1):
            try:
                return attempt(number > 1)
            except TrilithError as error:
                if self._is_final(error, number, stores):
                    return self.report.add_failed(
                        f"{self.inventory.bucket}/{key}", f"{error.code}: {about}{error.message}"
                    )
        raise AssertionError("the last error is final")

    def _is_final(self, error: TrilithError, attempt: int, stores: Stores) -> bool:
        """Whether the key has failed. Otherwise, pause for the next attempt. Raises an error that is not the key's."""
        if isinstance(error, (Refused, Corrupt)):
            is_general = error.code in FATAL or error.code == "NoSuchBucket"
            if is_general and not (is_from_source(error) and self._source_works(stores)):
                raise error
            return error.code not in _CHANGED or attempt == ATTEMPTS
        if attempt >= _ATTEMPTS_IF_ALONE and is_from_source(error) and self._source_works(stores):
            return True
        if attempt == ATTEMPTS or (status_of(error) == "507" and not is_from_source(error)):
            raise error
        asked_s = error.retry_after_s
        time.sleep(_BACKOFF.after(attempt + 1) if asked_s is None else min(asked_s, _BACKOFF.longest_s))
        return False

    def _source_works(self, stores: Stores) -> bool:
        stores.source.close()  # a response may be unread
        try:
            stores.source.call("GET", path_of(self.inventory.bucket), query={"list-type": "2", "max-keys": "1"}).body()
        except TrilithError:
            return False
        return True

    def _store(self, key: str, difference: Difference, stores: Stores, condition: Mapping[str, str]) -> None:
        for version in difference.missing:
            transfer = Transfer(
                stores,
                self.record,
                self.inventory.bucket,
                version,
                versioned=self.inventory.versioned,
                condition=condition,
                on_bytes=self.report.transferred,
                opaque_etags=self.opaque_etags,
                has_acls=self.has_acls,
                has_lock=self.has_lock,
            )
            copied = transfer.run()
            self.record.add(self.inventory.bucket, key, [(copied.mark, mark_of_source(version))])
            self.report.add_copied(version.size, copied.lost, read_twice=copied.read_twice)

    def _drop_stale(
        self, key: str, difference: Difference, listed: set[str], copies: Mapping[str, str], stores: Stores
    ) -> None:
        """Delete or count the copies whose originals are gone or were copied again. `listed` has the version ids at the
        source. Raises Corrupt (BadListing) for an original that exists but is not listed."""
        bucket = self.inventory.bucket
        for version in difference.stale:
            mark = mark_of_copy(version.version_id, version.etag)
            original = version_id_in(copies[mark])
            if original not in listed and self.inventory.head(stores.source, key, original) is not None:
                raise Corrupt("BadListing", f"the source has the version {original}, but does not list it")
            is_replaced = bool(difference.missing) and not self.inventory.versioned
            if is_replaced and version.unreadable:
                continue  # the new copy may have the same record
            if not self.deletes:
                if not is_replaced:
                    self.report.add_outdated()
                continue
            if not is_replaced:
                path, query = path_of(bucket, key), {"versionId": version.version_id}
                headers = _unchanged((version,)) if version.version_id == NULL and version.etag else {}
                try:
                    stores.target.call("DELETE", path, query=query, headers=headers).body()
                except Refused as error:
                    if (lock := (error.detail or {}).get("lock")) is None:
                        raise
                    reason = f"ObjectLocked: it is gone at the source, but stays here{lock}"
                    self.report.add_failed(f"{bucket}/{key} version {version.version_id}", reason)
                    continue
                self.report.add_deleted()
            self.record.remove(bucket, key, mark, copies[mark])


def _unchanged(versions: Versions) -> dict[str, str]:
    """The conditional header that makes a write fail if a client has stored another object meanwhile."""
    return {"If-Match": f'"{versions[-1].etag}"'} if versions else {"If-None-Match": "*"}
