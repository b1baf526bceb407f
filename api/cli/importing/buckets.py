"""Copies whole buckets: compares the source's inventory with this cluster's listing, copies what differs, and counts.

Memory use does not grow with the number of keys. The versions of one key are copied in order, and different keys are
copied in parallel. A bucket that fails is named in the report, and the next bucket is copied.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import KW_ONLY, dataclass
from functools import cache, partial
from typing import NamedTuple

from api.cli.importing.alignment import Difference, compare, equal_pairs, mark_of_copy
from api.cli.importing.behaviour import drops_leading_slashes
from api.cli.importing.inventory import Inventory
from api.cli.importing.key_copy import FATAL, KeyCopier
from api.cli.importing.listing import Versions, keys
from api.cli.importing.locks import hidden_parts
from api.cli.importing.record import Record
from api.cli.importing.report import NAMES_MAX, Count, Report
from api.cli.importing.settings import Settings, versioning
from api.cli.importing.source import is_from_source
from api.cli.importing.source_settings import has_object_acls
from api.cli.importing.workers import Workers
from api.client.s3 import S3Client, path_of
from cluster.errors import Corrupt, Refused, TrilithError


class Compared(NamedTuple):
    """A key with its versions in both stores."""

    key: str
    source: Versions
    target: Versions
    difference: Difference


def compared(inventory: Inventory, target: Iterator[tuple[str, Versions]], record: Record) -> Iterator[Compared]:
    """Each key of the source and of this cluster's listing `target`, in order."""
    copies = record.scan(inventory.bucket)
    for key, there, here in _side_by_side(iter(inventory), target):
        known = copies(key) if here else {}
        yield Compared(key, there, here, compare(there, here, known, versioned=inventory.versioned))


def ends_import(error: TrilithError) -> bool:
    """Whether the other buckets would get this error too: the keys are refused, or a store is unavailable."""
    if isinstance(error, (Refused, Corrupt)):
        return error.code in FATAL
    return error.code == "CannotConnect" or not is_from_source(error)


def _side_by_side(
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


@dataclass
class Import:
    """Imports buckets.

    With `deletes`, a copy is deleted when the source has deleted its original. With `tags`, the tags and locks of
    earlier copies are compared too, which takes extra requests because listings do not show them. `opaque_etags` is
    passed to `Transfer`.
    """

    source: S3Client
    target: S3Client
    workers: Workers
    record: Record
    report: Report
    _: KW_ONLY
    deletes: bool = False
    tags: bool = False
    opaque_etags: bool = False
    prepare_bucket: Callable[[str], None] | None = None

    def __post_init__(self) -> None:
        self._settings = Settings(self.source, self.target, self.record)
        self.finished = 0
        """The number of passes that have run to their end."""

    def run(self, names: Iterable[str]) -> None:
        """One pass through the buckets. Raises the errors for which `ends_import` is true."""
        self.workers.reset()
        self.report.begin_pass()
        for name in names:
            try:
                with Inventory(self.source, name) as inventory:
                    try:
                        self._copy(inventory)
                    except TrilithError:
                        self.workers.reset()  # the jobs use the inventory
                        raise
            except TrilithError as error:
                if ends_import(error):
                    raise
                self.source.close()  # a response may be unread
                self.report.add_failed(name, f"{error.code}: {error.message}")
        self.report.settings += self._settings.finish_pass()
        self.report.differences = [*self._settings.differences]
        self.finished += 1

    def _copy(self, inventory: Inventory) -> None:
        name, state = inventory.bucket, inventory.state
        present = versioning(self.target, name)
        if present is None:
            self.record.forget(name)
            self.target.call("PUT", path_of(name)).body()
        if self.prepare_bucket is not None:
            self.prepare_bucket(name)
        self.report.failed.extend(inventory.damaged)
        kept = self._settings.versioning_to_keep(name, state, present or "")
        switch = partial(self._settings.switch_versioning, name, is_copy=kept == state)
        if kept != (present or ""):
            switch(kept)
        if state and kept != state:
            self.report.settings.append(f"{name}: versioning: it is {state} at the source, and stays {kept} here")
        has_lock = kept == "Enabled" and self._settings.enable_lock(name)
        is_enabled = False

        def before_change() -> None:
            # Enable versioning as late as possible: Ctrl-C in a pass without changes must leave it suspended.
            nonlocal is_enabled
            if state and kept == "Suspended" and not is_enabled:
                switch("Enabled")
                is_enabled = True

        self._copy_objects(inventory, before_change, has_lock=has_lock)
        if is_enabled:
            switch("Suspended")
        self.report.hides_versions |= inventory.hides_versions
        self.report.settings += inventory.notes
        self.report.settings += self._settings.copy(name, partial(self._foreign_key, inventory))

    def _copy_objects(self, inventory: Inventory, before_change: Callable[[], None], *, has_lock: bool) -> None:
        """Copy the keys that differ, and add the bucket's count to the report."""
        name, report = inventory.bucket, self.report
        equal_before, copied_before = report.equal, report.copied
        is_spared = inventory.is_empty and self.deletes

        @cache
        def copier() -> KeyCopier:
            has_acls = has_object_acls(self.source, name)
            return KeyCopier(inventory, self.record, report, self.deletes, has_acls, self.opaque_etags, has_lock)

        drops_slashes = cache(partial(drops_leading_slashes, self.target, name))
        count, is_changed, asks_lock = Count(), False, has_lock
        for each in compared(inventory, keys(self.target, name), self.record):
            key, there, here, difference = each
            if asks_lock and (sample := next((one for one in there if not one.marker), None)) is not None:
                report.settings += hidden_parts(self.source, name, sample)
                asks_lock = False
            count.add(_count_of(each, versioned=inventory.versioned))
            if difference.found:
                self.record.add(name, key, difference.found)
            equal = there[: len(there) - len(difference.missing)]
            report.equal += len(equal)
            report.equal_bytes += sum(version.size for version in equal)
            for version, copy in equal_pairs(there, here, difference) if self.tags else ():
                self.workers.submit(partial(copier().copy_tags, version, copy))
            if difference.missing and key.startswith("/") and drops_slashes():
                report.add_failed(f"{name}/{key}", "with s3.like_minio, this cluster has no keys with a leading slash")
            elif difference.missing or (difference.stale and not is_spared):
                before_change()
                is_changed = True
                self.workers.submit(partial(copier().copy, key, there, here))
        self.workers.wait()
        if is_changed:
            count = self._count(inventory)
            report.equal = equal_before + max(0, count.present - (report.copied - copied_before))
        if is_spared and count.surplus:
            report.settings.append(f"{name}: it is empty at the source, so nothing is deleted in this cluster")
        report.count.add(count)

    def _count(self, inventory: Inventory) -> Count:
        """List the bucket in this cluster again, and name each key that lacks a version of the source."""
        count, report = Count(), self.report
        for each in compared(inventory, keys(self.target, inventory.bucket), self.record):
            count.add(_count_of(each, versioned=inventory.versioned))
            name = f"{inventory.bucket}/{each.key}"
            has_all_names = max(report.failed.count, report.conflicts.count) < NAMES_MAX
            if each.difference.missing and has_all_names and name not in report.conflicts.first:
                report.add_failed(name, "it is missing in this cluster at the final count")
        return count

    def _foreign_key(self, inventory: Inventory) -> str | None:
        """The first key in this cluster with a version that is neither a recorded copy nor present at the source."""
        copies = self.record.scan(inventory.bucket)
        for key, there, here in _side_by_side(iter(inventory), keys(self.target, inventory.bucket)):
            known = copies(key)
            etags = {each.etag for each in here if mark_of_copy(each.version_id, each.etag) not in known} - {""}
            if not etags <= {each.etag for each in there}:
                return key
        return None


def _count_of(key: Compared, *, versioned: bool) -> Count:
    """The count of one key. Without versioning at the source, only the current version in this cluster counts."""
    missing, others = key.difference.missing, (*key.difference.stale, *key.difference.foreign)
    surplus = len(others) if versioned else int(bool(others) and not missing and key.target[-1] in others)
    return Count(len(key.source), len(key.source) - len(missing), surplus)
