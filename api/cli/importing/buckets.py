"""Copies whole buckets: reads the listings of both stores side by side, and copies what differs.

Memory use does not grow with the number of keys. The versions of one key are copied in order, and different keys are
copied in parallel.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import chain

from api.cli.importing.alignment import Difference, compare, equal_pairs, mark_of_copy, mark_of_source
from api.cli.importing.listing import NULL, Version, Versions, keys, versions_of
from api.cli.importing.record import Record
from api.cli.importing.report import Report
from api.cli.importing.settings import Settings, versioning
from api.cli.importing.transfer import Stores, Transfer, copy_tags
from api.cli.importing.workers import Workers
from api.client.s3 import S3Client, path_of
from cluster.errors import Corrupt, OutcomeUnknown, Refused, Unavailable

ATTEMPTS = 6
"""Attempts per key. Each attempt includes the client's own retries, so a store may be unavailable for some minutes."""

_PAUSE_S_MAX = 30.0
_CHANGED = frozenset({"PreconditionFailed", "NoSuchKey", "NoSuchVersion", "MethodNotAllowed"})
"""Errors for a version that has changed since it was listed, at the source or here."""
_FATAL = frozenset(
    {"CannotRecord", "InvalidAccessKeyId", "NoSuchBucket", "RequestTimeTooSkewed", "SignatureDoesNotMatch"}
)
"""Refusals that all further objects would get too."""


@dataclass(frozen=True, slots=True)
class Bucket:
    """A bucket that is imported. `versioned`: it has or had versions at the source."""

    name: str
    versioned: bool


def side_by_side(
    source: Iterator[tuple[str, Versions]], target: Iterator[tuple[str, Versions]]
) -> Iterator[tuple[str, Versions, Versions]]:
    """Each key of two listings in order, with its versions in both."""
    ours, theirs = next(source, None), next(target, None)
    while ours is not None or theirs is not None:
        if theirs is None or (ours is not None and ours[0] < theirs[0]):
            assert ours is not None
            yield ours[0], ours[1], ()
            ours = next(source, None)
        elif ours is None or theirs[0] < ours[0]:
            yield theirs[0], (), theirs[1]
            theirs = next(target, None)
        else:
            yield ours[0], ours[1], theirs[1]
            ours, theirs = next(source, None), next(target, None)


class Import:
    """Imports buckets.

    With `deletes`, a copy is deleted when the source has deleted its original. With `tags`, the tags of earlier copies
    are compared too, which takes extra requests because listings do not show tags. `opaque_etags` is passed to
    `Transfer`.
    """

    def __init__(
        self,
        source: S3Client,
        target: S3Client,
        workers: Workers,
        record: Record,
        report: Report,
        *,
        deletes: bool = False,
        tags: bool = False,
        opaque_etags: bool = False,
        pause: Callable[[float], None] = time.sleep,
    ) -> None:
        self._source = source
        self._target = target
        self._workers = workers
        self._record = record
        self._report = report
        self._deletes = deletes
        self._tags = tags
        self._opaque_etags = opaque_etags
        self._pause = pause
        self._settings = Settings(source, target, record)

    def run(self, names: Iterable[str]) -> None:
        """One pass through the buckets. Raises Refused, Unavailable and Corrupt if no further object can be copied."""
        self._workers.reset()
        self._report.begin_pass()
        for name in names:
            self._copy(name)

    def _copy(self, name: str) -> None:
        state = versioning(self._source, name)
        if state is None:
            raise Refused("NoSuchBucket", f"the source has no bucket {name!r}")
        present = versioning(self._target, name)
        if present is None and not self._create(name):
            return
        kept = self._settings.versioning_to_keep(name, state, present or "")
        switch = partial(self._settings.switch_versioning, name, is_copy=kept == state)
        if kept != (present or ""):
            switch(kept)
        if state and kept != state:
            self._report.settings.append(f"{name}: versioning: it is {state} at the source, and stays {kept} here")
        is_suspended = must_suspend = bool(state) and kept == "Suspended"
        bucket = Bucket(name, versioned=bool(state))
        source = keys(self._source, name)
        first = next(source, None)
        if first is None and self._deletes:
            self._report.settings.append(f"{name}: it is empty at the source, so nothing is deleted in this cluster")
        else:
            source = chain(() if first is None else (first,), source)
            copies = self._record.scan(name)
            for key, ours, theirs in side_by_side(source, keys(self._target, name)):
                known = copies(key) if theirs else {}
                difference = compare(ours, theirs, known, versioned=bucket.versioned)
                for version, copy in equal_pairs(ours, theirs, difference) if self._tags else ():
                    self._workers.submit(partial(self._copy_tags, bucket, version, copy))
                if self._differs(bucket, key, ours, difference):
                    # Enable versioning as late as possible: Ctrl-C in a pass without changes must leave it suspended.
                    if is_suspended:
                        switch("Enabled")
                        is_suspended = False
                    self._workers.submit(partial(self._copy_key, bucket, key, ours, theirs))
        self._workers.wait()
        if must_suspend and not is_suspended:
            switch("Suspended")
        self._report.settings += self._settings.copy(name, partial(self._foreign_key, name))

    def _create(self, bucket: str) -> bool:
        """Create a bucket in this cluster. Returns False if the cluster refuses the name."""
        self._record.forget(bucket)
        try:
            self._target.call("PUT", path_of(bucket)).body()
        except Refused as error:
            if error.code != "InvalidBucketName":  # MinIO allows names that S3 reserves
                raise
            self._report.add_failed(bucket, f"{error.code}: {error.message}")
            return False
        return True

    def _foreign_key(self, bucket: str) -> str | None:
        """The first key in this cluster with a version that is neither a recorded copy nor present at the source."""
        copies = self._record.scan(bucket)
        for key, versions in keys(self._target, bucket):
            known = copies(key)
            etags = {each.etag for each in versions if mark_of_copy(each.version_id, each.etag) not in known} - {""}
            if etags and not etags <= {each.etag for each in versions_of(self._source, bucket, key)}:
                return key
        return None

    def _differs(self, bucket: Bucket, key: str, source: Versions, difference: Difference) -> bool:
        """Count the equal versions in the report, and return whether the key has versions to store or to delete."""
        if difference.found:
            self._record.add(bucket.name, key, difference.found)
        equal = source[: len(source) - len(difference.missing)]
        self._report.equal += len(equal)
        self._report.equal_bytes += sum(version.size for version in equal)
        if not self._deletes and (bucket.versioned or not difference.missing):
            self._report.outdated += len(difference.stale)
        return bool(difference.missing or (difference.stale and self._deletes))

    def _difference(self, bucket: Bucket, key: str, source: Versions, target: Versions) -> Difference:
        copies = self._record.copies(bucket.name, key) if target else {}
        return compare(source, target, copies, versioned=bucket.versioned)

    def _copy_key(self, bucket: Bucket, key: str, source: Versions, target: Versions, stores: Stores) -> None:
        """Make the versions of a key equal to the source's. Raises Unavailable, and Refused for the codes in
        `_FATAL`."""
        name = f"{bucket.name}/{key}"
        is_fresh = False
        for attempt in range(1, ATTEMPTS + 1):
            try:
                if attempt > 1:
                    target = versions_of(stores.target, bucket.name, key)
                difference = self._difference(bucket, key, source, target)
                if attempt > 1 or (difference.stale and self._deletes and not is_fresh):
                    # Never delete because of a listing that may be out of date.
                    source, is_fresh = versions_of(stores.source, bucket.name, key), True
                    difference = self._difference(bucket, key, source, target)
                if difference.conflict:
                    self._report.add_conflict(
                        name, "this cluster has another object of that name, which was not imported"
                    )
                    return
                self._store(bucket, key, difference, stores, {} if bucket.versioned else _unchanged(target))
                if self._deletes:
                    self._delete_stale(bucket, key, difference, stores)
                return
            except Refused as error:
                if error.code in _FATAL:
                    raise
                if error.code not in _CHANGED or attempt == ATTEMPTS:
                    self._report.add_failed(name, f"{error.code}: {error.message}")
                    return
            except Corrupt as error:
                self._report.add_failed(name, f"{error.code}: {error.message}")
                return
            except (Unavailable, OutcomeUnknown) as error:
                self._back_off(attempt, error)

    def _copy_tags(self, bucket: Bucket, source: Version, copy: Version, stores: Stores) -> None:
        """Make the tags of a copy equal to the source's. Raises the same errors as `_copy_key`."""
        for attempt in range(1, ATTEMPTS + 1):
            try:
                if copy_tags(stores, bucket.name, source, copy, versioned=bucket.versioned):
                    self._report.add_retagged()
                return
            except (Refused, Corrupt) as error:
                if error.code in _FATAL:
                    raise
                # these two codes mean that the object was deleted after it was listed
                if error.code not in ("NoSuchKey", "NoSuchVersion"):
                    self._report.add_failed(f"{bucket.name}/{source.key}", f"{error.code}: its tags: {error.message}")
                return
            except (Unavailable, OutcomeUnknown) as error:
                self._back_off(attempt, error)

    def _back_off(self, attempt: int, error: Unavailable | OutcomeUnknown) -> None:
        """Pause before the next attempt. Raises `error` after the last attempt, or if a store is full."""
        if attempt == ATTEMPTS or (error.detail or {}).get("status") == "507":
            raise error
        self._pause(min(_PAUSE_S_MAX, 2.0**attempt))

    def _store(
        self, bucket: Bucket, key: str, difference: Difference, stores: Stores, condition: Mapping[str, str]
    ) -> None:
        for version in difference.missing:
            transfer = Transfer(
                stores,
                self._record,
                bucket.name,
                version,
                versioned=bucket.versioned,
                condition=condition,
                on_bytes=self._report.transferred,
                opaque_etags=self._opaque_etags,
            )
            copied = transfer.run()
            if copied.mark is not None:
                self._record.add(bucket.name, key, [(copied.mark, mark_of_source(version))])
            self._report.add_copied(version.size, copied.lost, read_twice=copied.read_twice)

    def _delete_stale(self, bucket: Bucket, key: str, difference: Difference, stores: Stores) -> None:
        for version in difference.stale:
            mark = mark_of_copy(version.version_id, version.etag)
            if bucket.versioned or not difference.missing:  # otherwise the new copy has already replaced this one
                path, query = path_of(bucket.name, key), {"versionId": version.version_id}
                headers = _unchanged((version,)) if version.version_id == NULL and version.etag else {}
                stores.target.call("DELETE", path, query=query, headers=headers).body()
                self._report.add_deleted()
            self._record.remove(bucket.name, key, mark)


def _unchanged(versions: Versions) -> dict[str, str]:
    """The conditional header that makes a write fail if a client has stored another object meanwhile."""
    return {"If-Match": f'"{versions[-1].etag}"'} if versions else {"If-None-Match": "*"}
