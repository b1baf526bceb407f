"""Measures how fast the drives fill, and which buckets grow.

Each API process compares its latest sample with the oldest one that it has kept, which is about a day old.
"""

import heapq
import math
import time
from contextlib import suppress

import msgspec
import trio

from api.core.operations.bucket_pages import read_all_buckets, usage_by_bucket_name
from api.operator.best_effort_file import BestEffortJsonFile
from api.operator.schema import GrowthFacts, StatusFacts
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.idle import is_avoiding_drive_access
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.queries.buckets import ListBuckets

SAMPLE_S = 300.0
"""The interval between two samples of the space usage."""

RETAINED_SAMPLE_INTERVAL_S = 6 * 3600
RETAINED_SAMPLES_MAX = 5

BUCKETS_MAX = 1000
"""The maximum number of bucket sizes in a sample. Only the largest buckets are recorded."""

REPORTED_BUCKETS_MAX = 5

MEASURED_S_MIN = 6 * 3600
"""The minimum time for which space usage is sampled before a growth rate is reported, because an initial
upload says nothing about the following days."""

FORECAST_RATIO_MAX = 24
"""The longest forecast from less than a day of samples, as a multiple of the time that the samples span."""

FORECAST_S_MAX = 1000 * 86400
"""The longest time ahead for which the status forecasts that a drive will be full. Over a longer time, log files alone
would fill any drive."""


class UsageSample(msgspec.Struct, frozen=True):
    """The total and used bytes of all drives, and the size of each bucket, at the Unix time `at_s`."""

    at_s: float
    total: int
    used: int
    buckets: dict[str, int]


class GrowthTracker:
    """Samples the space usage for the API process `name`, stores the samples, and computes the growth rate."""

    def __init__(self, config: Config, name: str, meta: MetaCalls) -> None:
        self._meta = meta
        self._file = BestEffortJsonFile(config, f"{name}.growth.json", list[UsageSample])
        self._kept: list[UsageSample] = []
        self._latest: UsageSample | None = None
        self._due_at = -math.inf

    async def sample_space_usage_if_due(self, facts: StatusFacts) -> None:
        """Sample the cluster's space usage if a sample is due and all disks have reported their space. Never raises."""
        space, is_complete = facts.capacity, facts.leader and all(one.bytes_total for one in facts.chunkds)
        if space is None or not is_complete or trio.current_time() < self._due_at:
            return
        with suppress(TrilithError):
            if self._latest and is_avoiding_drive_access():
                sizes = self._latest.buckets
            else:
                usages = usage_by_bucket_name(await read_all_buckets(self._meta.read, ListBuckets(with_usage=True)))
                sizes = {name: usage.bytes for name, usage in usages.items()}
            self._due_at = trio.current_time() + SAMPLE_S
            largest = dict(heapq.nlargest(BUCKETS_MAX, sizes.items(), key=lambda pair: pair[1]))
            sample = UsageSample(time.time(), space.bytes_total, space.bytes_total - space.bytes_free, largest)
            self._kept, self._latest = samples_to_retain(self._kept or await self._file.read() or [], sample), sample
            if sample is not self._kept[0] and not is_avoiding_drive_access():
                await self._file.write(self._kept)

    def facts(self, free_bytes: int | None) -> GrowthFacts | None:
        """Return the growth rate of the used space and the forecast of when the drives will be full, or None until
        the samples span `MEASURED_S_MIN`."""
        return None if self._latest is None else growth_between_samples(self._kept[0], self._latest, free_bytes)


def samples_to_retain(kept: list[UsageSample], new: UsageSample) -> list[UsageSample]:
    """Return the samples to retain after the sample `new` was taken.

    The measurement starts over if the total size of the drives has changed, or if the clock was set back.
    """
    kept = [one for one in kept if one.at_s < new.at_s and math.isclose(one.total, new.total, rel_tol=0.01)]
    return (
        kept if kept and new.at_s < kept[-1].at_s + RETAINED_SAMPLE_INTERVAL_S else [*kept, new][-RETAINED_SAMPLES_MAX:]
    )


def growth_between_samples(old: UsageSample, new: UsageSample, free_bytes: int | None) -> GrowthFacts | None:
    """Return the growth of the used space between two samples, or None if they are too close to give a rate."""
    if (span_s := new.at_s - old.at_s) < MEASURED_S_MIN:
        return None
    unlisted = min(old.buckets.values()) if len(old.buckets) == BUCKETS_MAX else 0
    grown = {name: size - old.buckets.get(name, unlisted) for name, size in new.buckets.items()}
    fastest = heapq.nlargest(REPORTED_BUCKETS_MAX, (name for name in grown if grown[name] > 0), key=grown.__getitem__)
    per_s = (new.used - old.used) / span_s
    full_in_s, forecast_s_max = None, FORECAST_S_MAX if span_s >= 86400 else FORECAST_RATIO_MAX * span_s
    if free_bytes is not None and free_bytes < per_s * forecast_s_max:
        full_in_s = int(free_bytes / per_s)
    buckets = {name: int(86400 * grown[name] / span_s) for name in fastest}
    return GrowthFacts(int(span_s), int(86400 * per_s), full_in_s, buckets)
