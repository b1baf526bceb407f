"""The report of an import (counters, and the names of objects that were not copied), and its progress line.

The progress line shows the rate and the remaining time. To estimate that time, another thread lists the source and
counts all objects. No time is shown until that thread has finished.
"""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from api.client.s3 import S3Client
from api.migration.importing.listing import list_objects, list_versions
from cluster.errors import Refused, TrilithError
from cluster.tasks import repeat_in_thread
from cluster.text import human_bytes, human_seconds, plural_with_commas

NAMES_MAX = 1000
"""The maximum number of object names that a report lists. Additional objects are only counted."""

LOST_LOCKS = "retention and legal holds of objects"
LOST_ACLS = "access control lists of objects"
LOST_ENCRYPTION = "server-side encryption of objects"
"""Only the record of an import by release 0.5.0 or earlier can list this loss."""

_RATE_WINDOW_S = 30.0
"""The approximate time window over which the transfer rate is averaged."""


def add_kms_advice(message: str) -> str:
    """Return an error message, with additional advice if it suggests `trilith kms add`.

    By default only root may use an encryption key that this command creates, so other users could not read the objects.
    """
    more = "; add `--for '*'` so that all users may use the key, as in MinIO" if "trilith kms add" in message else ""
    return message + more


class Remark(str):
    """A line among a report's settings that does not show that anything is missing, and so does not fail an import."""

    __slots__ = ()


@dataclass(slots=True)
class ReportedItems:
    """A list of object names, each with the reason why it is reported. `first` keeps the first `NAMES_MAX` names, and
    `count` counts all of them."""

    count: int = 0
    first: dict[str, str] = field(default_factory=dict)

    def add(self, name: str, reason: str) -> None:
        """Add an object with its reason. A duplicate name is counted only once, provided that it is among the first
        `NAMES_MAX` names."""
        if name not in self.first:
            self.count += 1
            if len(self.first) < NAMES_MAX:
                self.first[name] = reason

    def extend(self, other: ReportedItems) -> None:
        for name, reason in other.first.items():
            self.add(name, reason)
        self.count += other.count - len(other.first)


@dataclass(slots=True)
class ObjectCounts:
    """The object counts after an import pass.

    * `source` counts the objects at the source, and `present` those that have a copy in this cluster.
    * `surplus` counts the objects that exist only in this cluster.
    * `altered` counts the copies that lack a feature of their originals, and `lost` counts them by feature.
    """

    source: int = 0
    present: int = 0
    surplus: int = 0
    altered: int = 0
    lost: dict[str, int] = field(default_factory=dict)

    def add(self, other: ObjectCounts, times: int = 1) -> None:
        """Add the counts of a bucket or a key, multiplied by `times`."""
        self.source += times * other.source
        self.present += times * other.present
        self.surplus += times * other.surplus
        self.altered += times * other.altered
        for what, count in other.lost.items():
            self.lost[what] = self.lost.get(what, 0) + times * count


_PER_PASS_ATTRIBUTES = (
    "equal",
    "equal_bytes",
    "unequal",
    "uncompared",
    "outdated",
    "failed",
    "conflicts",
    "settings",
    "count",
    "hides_versions",
    "is_partial",
)


class Report:
    """The counters of an import. Versions and delete markers are counted as objects. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.begin_pass()
        self.copied = 0
        self.copied_bytes = 0
        self.transferred_bytes = 0
        self.read_twice = 0
        self.retagged = 0
        self.deleted = 0
        self.differences: list[str] = []

    def begin_pass(self) -> None:
        """Reset the counters and lists that each import pass computes again."""
        self.equal = 0
        self.equal_bytes = 0
        self.unequal = 0
        self.uncompared = 0
        self.outdated = 0
        self.failed = ReportedItems()
        self.conflicts = ReportedItems()
        self.settings: list[str] = []
        self.count = ObjectCounts()
        self.hides_versions = self.is_partial = False

    @contextlib.contextmanager
    def restore_results_if_pass_fails(self) -> Iterator[None]:
        """Restore the results of the previous import pass if the pass inside the `with` block does not finish."""
        before = {name: getattr(self, name) for name in _PER_PASS_ATTRIBUTES}
        try:
            yield
        except BaseException:
            vars(self).update(before)
            raise

    def add_transferred_bytes(self, size: int) -> None:
        """Add the size of a sent piece of an object to the transferred bytes."""
        with self._lock:
            self.transferred_bytes += size

    def count_copied_object(self, size: int, *, read_twice: bool) -> None:
        """Count a copied object. `read_twice` means that the copy was verified only by reading the source again."""
        with self._lock:
            self.copied += 1
            self.copied_bytes += size
            self.read_twice += read_twice

    def count_updated_tags_or_lock(self) -> None:
        """Count an existing copy whose tags or object lock were updated to match its source."""
        with self._lock:
            self.retagged += 1

    def count_differing_tags_or_lock(self) -> None:
        """Count an existing copy whose tags or object lock still differ from its source."""
        with self._lock:
            self.unequal += 1

    def count_deleted_copy(self) -> None:
        """Count a copy that was deleted because the source no longer has it."""
        with self._lock:
            self.deleted += 1

    def count_kept_copy_of_deleted_object(self) -> None:
        """Count a copy that is kept although the source has deleted its original."""
        with self._lock:
            self.outdated += 1

    def add_failed_item(self, name: str, reason: str) -> None:
        """Report an object or bucket that could not be copied."""
        with self._lock:
            self.failed.add(name, reason)

    def add_conflict(self, name: str, reason: str) -> None:
        """Report an object that was not copied because this cluster has a different object with the same key."""
        with self._lock:
            self.conflicts.add(name, reason)

    @property
    def not_copied(self) -> list[str]:
        """A report line for each setting and each object feature that was not copied."""
        return [*map(str, self.settings)] + [
            f"{what} ({plural_with_commas(count, 'object')})"
            for what, count in sorted(self.count.lost.items())
            if count
        ]

    @property
    def is_complete(self) -> bool:
        """Whether all objects were copied."""
        return not self.failed.count and not self.conflicts.count and self.count.present == self.count.source

    @property
    def has_omissions(self) -> bool:
        """Whether a setting, or a protection of an object, was not copied."""
        has_lost = any(self.count.lost.get(what) for what in (LOST_LOCKS, LOST_ACLS, LOST_ENCRYPTION))
        return has_lost or not all(isinstance(line, Remark) for line in self.settings)

    def summarize_comparison_with_source(self, *, kept_buckets: int) -> str:
        """Return a phrase that summarizes how this cluster compares with the source after a pass.

        The phrase says "equal" only if no difference is known. `kept_buckets` counts the buckets that the source has
        deleted.
        """
        if not self.is_complete:
            missing = max(self.failed.count + self.conflicts.count, self.count.source - self.count.present)
            return f"{plural_with_commas(missing, 'object or bucket', 'objects or buckets')} not copied"
        if self.hides_versions:
            return "all listed objects copied, but the source may have more versions,"
        if self.count.surplus:
            return f"all objects copied, and {self.count.surplus:,} more are in this cluster,"
        if kept_buckets:
            buckets = plural_with_commas(kept_buckets, "more bucket is", "more buckets are")
            return f"all objects copied, and {buckets} in this cluster,"
        if differing := len(self.not_copied):
            settings = plural_with_commas(differing, "setting or feature differs", "settings or features differ")
            return f"all objects copied, but {settings},"
        if self.uncompared:
            return "equal to the source except possibly for tags, which are compared only with --tags,"
        return "equal to the source"


@dataclass(slots=True)
class SourceTotals:
    """The total number of objects and bytes at the source, for the progress line."""

    objects: int = 0
    bytes: int = 0
    is_known: bool = False

    def count_source_objects(self, client: S3Client, buckets: Sequence[str]) -> None:
        """Count the objects and bytes in the buckets. An error silently stops the counting, because the import itself
        reports that error."""
        with contextlib.suppress(TrilithError, OSError), client:
            for bucket in buckets:
                for listing in (list_versions, list_objects):
                    with contextlib.suppress(Refused):  # the store or the access key may not support listing versions
                        for version in listing(client, bucket):
                            self.objects += 1
                            self.bytes += version.size
                        break
            self.is_known = True


class RateMeter:
    """Computes objects and bytes per second from samples of the counters."""

    def __init__(self) -> None:
        self._samples: list[tuple[float, int, int]] = []

    def add(self, now: float, objects: int, size: int) -> tuple[float, float]:
        """Add a sample, and return the objects and bytes per second since the oldest retained sample."""
        self._samples.append((now, objects, size))
        while len(self._samples) > 2 and now - self._samples[1][0] >= _RATE_WINDOW_S:
            del self._samples[0]
        start, first_objects, first_size = self._samples[0]
        elapsed_s = max(now - start, 0.001)
        return (objects - first_objects) / elapsed_s, (size - first_size) / elapsed_s


def format_progress_line(report: Report, total: SourceTotals, rates: tuple[float, float]) -> str:
    """Return the progress line, with the counts, the rates and the estimated remaining time."""
    done, done_bytes = report.equal + report.copied, report.equal_bytes + report.copied_bytes
    objects_per_s, bytes_per_s = rates
    of_all = f" of {total.objects:,}" if total.is_known and done <= total.objects else ""
    text = (
        f"{done:,}{of_all} objects, {human_bytes(done_bytes)}; {objects_per_s:.0f}/s, {human_bytes(int(bytes_per_s))}/s"
    )
    if report.failed.count or report.conflicts.count:
        text += f"; {report.failed.count + report.conflicts.count} not copied"
    left, left_bytes = total.objects - done, total.bytes - done_bytes
    if not total.is_known or left <= 0 or not objects_per_s:
        return text
    seconds = max(left / objects_per_s, left_bytes / bytes_per_s if bytes_per_s else 0)
    return f"{text}; {human_seconds(seconds)} left"


@contextlib.contextmanager
def show_progress(report: Report, total: SourceTotals, show: Callable[[str], None], every_s: float) -> Iterator[None]:
    """Call `show` with a progress line every `every_s` seconds while the `with` block runs."""
    rate = RateMeter()

    def show_line() -> None:
        show(
            format_progress_line(
                report, total, rate.add(time.monotonic(), report.equal + report.copied, report.transferred_bytes)
            )
        )

    rate.add(time.monotonic(), 0, 0)
    with repeat_in_thread(show_line, every_s):
        yield
