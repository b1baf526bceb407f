"""Copies entire buckets: compares the source's inventory with this cluster's listing, copies what differs, and counts
the result.

Memory use does not grow with the number of keys. The versions of one key are copied in order, and different keys are
copied in parallel. A bucket that fails is added to the report, and the import continues with the next bucket.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import cache, partial
from itertools import takewhile
from typing import NamedTuple

from api.client.s3 import S3Client, path_of
from api.client.s3_writes import why_no_originals
from api.migration.importing.alignment import (
    Difference,
    compare,
    equal_pairs,
    has_id_and_date,
    mark_of_copy,
    mark_of_losses,
)
from api.migration.importing.attempts import FATAL
from api.migration.importing.batches import Batches
from api.migration.importing.behaviour import drops_leading_slashes
from api.migration.importing.changes import Changed
from api.migration.importing.inventory import Addition, Inventory
from api.migration.importing.key_copy import KeyCopier
from api.migration.importing.listing import Versions, keys, list_copies, versions_of
from api.migration.importing.metadata import hidden_parts
from api.migration.importing.record import Record
from api.migration.importing.report import NAMES_MAX, Count, Report
from api.migration.importing.settings import Settings, versioning
from api.migration.importing.source import is_from_source
from api.migration.importing.source_settings import has_object_acls
from api.migration.importing.tally import Tally
from api.migration.importing.workers import Workers
from cluster.errors import Corrupt, Refused, TrilithError

WITHOUT_ORIGINALS = "the copies get new version ids and dates, and trigger event notifications"
NEW_IDS = "the ids or dates of versions, which their copies do not have"

_SMALL_BYTES_MAX = 128 * 1024
_SINGLE_KEYS_MIN = 1000
"""The number of changed keys up to which a pass compares them individually. In a large bucket, the limit is a tenth of
the bucket. Above the limit, a full listing is faster."""


class Compared(NamedTuple):
    """One key with its versions in both stores, and the result of comparing them."""

    key: str
    source: Versions
    target: Versions
    difference: Difference
    counted: Count


class Mover(ABC):
    """Removes copied keys from the source during an import, to free space for the remaining copies.

    The target must contain only imported objects. These include the keys that earlier runs have already removed from
    the source.
    """

    @abstractmethod
    def fits(self, versions: int, size: int) -> bool:
        """Return whether the target has enough free space for a batch of `versions` versions with a total of `size`
        bytes. The import calls `release` before it starts the next batch."""

    @abstractmethod
    def release(self, bucket: str, keys: Sequence[Compared]) -> None:
        """Remove these keys from the source. A fresh listing of the target has confirmed all their versions. An error
        aborts the import."""


def compared(
    inventory: Inventory,
    target: Iterator[tuple[str, Versions]],
    record: Record,
    some: Iterable[tuple[str, Versions]] | None = None,
) -> Iterator[Compared]:
    """Yield a comparison for each key in the source's inventory or in this cluster's listing `target`, in key order. If
    `some` is given, it is used instead of the inventory's keys."""
    copies = record.scan(inventory.bucket) if inventory.only is None else partial(record.copies, inventory.bucket)
    for key, there, here in side_by_side(iter(inventory if some is None else some), target):
        known = copies(key) if here else {}
        difference = compare(there, here, known, versioned=inventory.versioned)
        yield Compared(
            key, there, here, difference, _count_of(there, here, difference, known, versioned=inventory.versioned)
        )


def ends_import(error: TrilithError) -> bool:
    """Return whether an error must abort the entire import, because other buckets would get it too: the credentials are
    rejected, a store is unavailable, or the `Mover` has failed."""
    if isinstance(error, (Refused, Corrupt)):
        return error.code in FATAL or (error.detail or {}).get("store") == "mover"
    return error.code == "CannotConnect" or not is_from_source(error)


def side_by_side(
    source: Iterator[tuple[str, Versions]], target: Iterator[tuple[str, Versions]]
) -> Iterator[tuple[str, Versions, Versions]]:
    """Merge two sorted listings, and yield each key with its versions in both."""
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


class _Findings(NamedTuple):
    """The counts and report lines that the previous passes have collected for one bucket."""

    total: Count
    notes: list[str]


@dataclass
class Import:
    """Imports buckets, in one or more passes.

    With `deletes`, a copy is deleted when the source has deleted its original.

    Each pass compares the locks of earlier copies, and also their tags if the source's listing includes tags. With
    `tags`, the pass also requests the tags that are not listed. Tags and locks that differ are updated if `tags` or
    `deletes` is set, and are otherwise reported.

    `opaque_etags` is passed to `Transfer`. A pass that compares only the changed keys requires a `tally`.
    """

    source: S3Client
    target: S3Client
    workers: Workers
    record: Record
    report: Report
    _: KW_ONLY
    tally: Tally | None = None
    deletes: bool = False
    tags: bool = False
    opaque_etags: bool = False
    mover: Mover | None = None

    def __post_init__(self) -> None:
        self._settings = Settings(self.source, self.target, self.record)
        self._known: dict[str, _Findings] = {}
        self._unsettled: set[str] = set()  # keys of the mover's batch that failed or conflict
        self.finished = 0
        """The number of completed passes."""

    def run(self, names: Iterable[str], changed: Changed | None = None) -> None:
        """Run one pass over the buckets.

        `changed` lists all changes at the source since the previous pass began. If it is None, all keys are compared.
        Raises the errors for which `ends_import` is true.
        """
        known, self._known = self._known, {}
        self.workers.reset()
        self.report.begin_pass()
        for name in names:
            try:
                only = self._due(name, known.get(name), None if changed is None else changed.get(name, {}))
                with Inventory(self.source, name, only) as inventory:
                    try:
                        inventory.read_keys(self.source, self.workers)
                        self._copy(inventory, _Findings(Count(), []) if only is None else known[name])
                    except TrilithError:
                        self.workers.reset()  # wait for running jobs, which still use the inventory
                        raise
            except TrilithError as error:
                if ends_import(error):
                    raise
                self.source.close()  # the connection may have an unread response
                self.report.add_failed(name, f"{error.code}: {error.message}")
        self.report.settings += self._settings.finish_pass()
        self.report.differences = [*self._settings.differences]
        self.finished += 1

    def _due(
        self, name: str, known: _Findings | None, changed: Mapping[str, str] | None
    ) -> dict[str, Addition | None] | None:
        """Return the keys that this pass must compare, or None if it must compare the entire bucket."""
        if self.tally is None or known is None or changed is None or versioning(self.target, name) is None:
            return None
        return self.tally.take_due(name, changed, max(_SINGLE_KEYS_MIN, known.total.source // 10))

    def _copy(self, inventory: Inventory, findings: _Findings) -> None:
        name, state = inventory.bucket, inventory.state
        present = versioning(self.target, name)
        if present is None:
            self.record.forget(name)
            self.target.call("PUT", path_of(name)).body()
        self.report.failed.extend(inventory.damaged)
        kept = self._settings.versioning_to_keep(name, state, present or "")
        switch = partial(self._settings.switch_versioning, name, is_copy=kept == state)
        if kept != (present or ""):
            switch(kept)
        if state and kept != state:
            self.report.settings.append(
                f"{name}: versioning: it is {state} at the source, but remains {kept} in this cluster"
            )
        has_lock = kept == "Enabled" and self._settings.enable_lock(name)
        if obstacle := why_no_originals(self.target, name):
            self.report.settings.append(f"{name}: {WITHOUT_ORIGINALS}: {obstacle}")
        is_enabled = False

        @cache
        def copier() -> KeyCopier:
            return KeyCopier(
                inventory,
                self.record,
                self.report,
                deletes=self.deletes,
                updates=self.tags or self.deletes,
                has_acls=has_object_acls(self.source, name),
                opaque_etags=self.opaque_etags,
                has_lock=has_lock,
                retains_by_default=has_lock and self._settings.retains_by_default(name),
                keeps_originals=not obstacle,
                versioned_here=bool(kept),
                unsettle=partial(self._unsettle, name),
            )

        def before_change(difference: Difference) -> None:
            # A copy that gets a new version id needs versioning. Enable versioning as late as possible, so that Ctrl-C
            # during a pass without changes leaves it suspended.
            nonlocal is_enabled
            if state and kept == "Suspended" and not is_enabled and not copier().keeps_ids(difference):
                switch("Enabled")
                is_enabled = True

        self._copy_objects(inventory, findings, copier, before_change, has_lock=has_lock)
        if is_enabled:
            switch("Suspended")
        self.report.hides_versions |= inventory.hides_versions
        self.report.is_partial |= inventory.is_partial
        self.report.settings += inventory.notes + findings.notes
        self.report.settings += self._settings.copy(name, partial(self._foreign_key, inventory))
        if not inventory.notes and not inventory.damaged.count:
            self._known[name] = findings

    def _copy_objects(
        self,
        inventory: Inventory,
        findings: _Findings,
        copier: Callable[[], KeyCopier],
        before_change: Callable[[Difference], None],
        *,
        has_lock: bool,
    ) -> None:
        """Copy the keys that differ, and add the bucket's count to `findings` and to the report."""
        name, report, total = inventory.bucket, self.report, findings.total
        equal_before, others_before = report.equal, report.copied + report.unequal
        is_spared = inventory.is_empty and self.deletes
        if self.tally is not None:
            total.add(self.tally.take(name, inventory.only), -1)
        drops_slashes = cache(partial(drops_leading_slashes, self.target, name))
        count, is_changed, asks_rights = Count(), False, not findings.notes
        batches = Batches(lambda versions: self.workers.submit_large(partial(copier().copy_batch, versions)))
        for each in self._in_moved_batches(inventory, self._compared(inventory, tags=True), batches):
            key, there, here, difference, _ = each
            if asks_rights and (sample := next((one for one in there if not one.marker), None)) is not None:
                findings.notes.extend(hidden_parts(self.source, name, sample, has_lock=has_lock))
                asks_rights = False
            count.add(each.counted)
            if difference.found:
                self.record.add(name, key, difference.found)
            report.equal += each.counted.present
            report.equal_bytes += sum(version.size for version in there[: each.counted.present])
            self._compare_details(inventory, each, copier, has_lock=has_lock)
            if difference.missing and key.startswith("/") and drops_slashes():
                report.add_failed(
                    f"{name}/{key}",
                    "this cluster does not accept keys with a leading slash while the setting s3.like_minio is on",
                )
                self._unsettle(name, key)
            elif difference.missing or (difference.stale and not is_spared):
                before_change(difference)
                is_changed = True
                if not here and not copier().retains_by_default and batches.offer(there):
                    continue
                is_large = any(version.size > _SMALL_BYTES_MAX for version in difference.missing)
                submit = self.workers.submit_large if is_large else self.workers.submit
                submit(partial(copier().copy, key, there, here))
            elif difference.stale:
                self._unsettle(name, key)
        batches.flush()
        self.workers.wait()
        altered = total.altered + count.altered
        total.add(self._count(inventory) if is_changed else count)
        report.equal = equal_before + max(0, total.present - altered - (report.copied + report.unequal - others_before))
        if is_spared and count.surplus:
            report.settings.append(
                f"{name}: the bucket is empty at the source, so as a precaution nothing is deleted in this cluster"
            )
        report.count.add(total)

    def _in_moved_batches(
        self, inventory: Inventory, found: Iterator[Compared], batches: Batches
    ) -> Iterator[Compared]:
        """Yield the keys to copy. With a `Mover`, pause after each batch until its copies are stored, and then remove
        the batch from the source."""
        if self.mover is None:
            yield from found
            return
        waiting, versions, size, after = list[tuple[str, Versions]](), 0, 0, ""
        for each in (each for each in found if each.source):
            more = len(each.source), sum(version.size for version in each.source)
            if waiting and not self.mover.fits(versions + more[0], size + more[1]):
                self._release(self.mover, inventory, waiting, after, batches)
                waiting, versions, size, after = [], 0, 0, waiting[-1][0]
            waiting.append((each.key, each.source))
            versions, size = versions + more[0], size + more[1]
            yield each
        if waiting:
            self._release(self.mover, inventory, waiting, after, batches)

    def _release(
        self, mover: Mover, inventory: Inventory, batch: list[tuple[str, Versions]], after: str, batches: Batches
    ) -> None:
        """Wait for the copies of a batch, and pass the completely copied keys to the mover for removal. The batch
        starts after the key `after`."""
        batches.flush()
        self.workers.wait()
        here = takewhile(lambda one: one[0] <= batch[-1][0], keys(self.target, inventory.bucket, after=after))
        found = (each for each in compared(inventory, here, self.record, batch) if each.source)
        whole = [each for each in found if not each.difference.missing and each.key not in self._unsettled]
        self._unsettled.clear()
        try:
            mover.release(inventory.bucket, whole)
        except (Refused, Corrupt) as error:
            error.detail = {**(error.detail or {}), "store": "mover"}
            raise

    def _compare_details(
        self, inventory: Inventory, key: Compared, copier: Callable[[], KeyCopier], *, has_lock: bool
    ) -> None:
        """Submit a comparison job for each existing copy whose tags or object lock may differ from its original."""
        for version, copy in equal_pairs(key.source, key.target, key.difference) if key.target else ():
            if version.marker:
                continue
            if version.tags is not None and copy.tags is not None:
                tags = version.tags != copy.tags
            elif not (tags := self.tags or inventory.is_minio):
                self.report.uncompared += 1
            if (lock := has_lock and version.locked is not False) or tags:
                self.workers.submit(partial(copier().compare_details, version, copy, tags=tags, lock=lock))

    def _compared(self, inventory: Inventory, *, tags: bool = False) -> Iterator[Compared]:
        """Compare the inventory with a fresh listing of this cluster. Yield the result for each key, and store its
        counts in the tally."""
        name = inventory.bucket
        if inventory.only is None:
            here = keys(self.target, name, tags=tags)
        else:
            listing = partial(list_copies, tags=tags)
            listed = self.workers.map(
                lambda stores, key: versions_of(stores.target, name, key, listing), inventory.only
            )
            here = ((key, versions) for key, versions in listed if versions)
        for each in compared(inventory, here, self.record):
            if self.tally is not None:
                self.tally.put(name, each.key, each.counted, each.source)
            yield each

    def _unsettle(self, name: str, key: str) -> None:
        if self.mover is not None:
            self._unsettled.add(key)
        if self.tally is not None:
            self.tally.unsettle(name, key)

    def _count(self, inventory: Inventory) -> Count:
        """List the bucket in this cluster again, and return the final counts. Each key that still lacks a source
        version is reported as failed."""
        count, report = Count(), self.report
        if self.tally is not None:
            self.tally.take(inventory.bucket, inventory.only)
        for each in self._compared(inventory):
            count.add(each.counted)
            if each.difference.missing:
                self._unsettle(inventory.bucket, each.key)
                name = f"{inventory.bucket}/{each.key}"
                if max(report.failed.count, report.conflicts.count) < NAMES_MAX and name not in report.conflicts.first:
                    report.add_failed(name, "the object is still missing in this cluster after the import")
        return count

    def _foreign_key(self, inventory: Inventory) -> str | None:
        """Return the first key in this cluster that has content from outside the import, or None. Such a version is
        neither a recorded copy nor present at the source."""
        if self.mover is not None:
            return None
        copies = self.record.scan(inventory.bucket)
        for key, there, here in side_by_side(iter(inventory), keys(self.target, inventory.bucket)):
            known = copies(key)
            etags = {each.etag for each in here if mark_of_copy(each.version_id, each.etag) not in known} - {""}
            if not etags <= {each.etag for each in there}:
                return key
        return None


def _count_of(
    source: Versions, target: Versions, difference: Difference, copies: Mapping[str, str], *, versioned: bool
) -> Count:
    """Return the version counts for one key. If the source is unversioned, only the current version in this cluster is
    counted."""
    missing, others = difference.missing, (*difference.stale, *difference.foreign)
    surplus = len(others) if versioned else int(bool(others) and not missing and target[-1] in others)
    count = Count(len(source), len(source) - len(missing), surplus)
    for version, copy in equal_pairs(source, target, difference) if target else ():
        lost = copies.get(mark_of_losses(mark_of_copy(copy.version_id, copy.etag)), "").splitlines()
        if not has_id_and_date(version, copy):
            lost.append(NEW_IDS)
        if lost:
            count.add(Count(altered=1, lost=dict.fromkeys(lost, 1)))
    return count
