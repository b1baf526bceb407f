"""Measures the edge's eviction policy without starting processes: its hit rate compared with LRU, and the memory of its
index."""

import gc
import tracemalloc
from collections import OrderedDict
from collections.abc import Callable
from itertools import accumulate
from pathlib import Path
from random import Random

import msgspec

from api.edge.cache.fifo import S3Fifo
from api.edge.cache.files import block_range_mask
from api.edge.cache.store import CacheStore
from chunkd.protocol.chunk_format import block_count
from cluster.limits import GIB


class HitRate(msgspec.Struct):
    """The cache hit rates of one eviction policy for Zipf-distributed requests.

    A scan reads many other objects once each. `steady` is measured before any scan. `after_scan` is measured directly
    after a scan, over as many requests as the cache holds objects. `during_scan` is measured while every second request
    belongs to a scan.
    """

    policy: str
    steady: float
    after_scan: float
    during_scan: float


def simulate_hit_rates(*, objects: int = 100_000, cached: int = 10_000, requests: int = 300_000) -> list[HitRate]:
    """Simulate the S3-FIFO and LRU eviction policies, and return their hit rates.

    The requests for `objects` equally sized objects follow Zipf's law with exponent 1. A scan reads the same number of
    other objects, once each.
    """
    weights = list(accumulate(1 / rank for rank in range(1, objects + 1)))
    names = [b"%d" % rank for rank in range(objects)]

    def measure(policy: str, request: Callable[[bytes], bool]) -> HitRate:
        random = Random(1)

        def measure_hit_rate(count: int, *, is_scanned: bool = False) -> float:
            hits = 0
            for number, name in enumerate(random.choices(names, cum_weights=weights, k=count)):
                hits += request(name)
                if is_scanned:
                    request(b"second scan %d" % number)
            return round(hits / count, 3)

        measure_hit_rate(requests)
        steady = measure_hit_rate(requests)
        for number in range(objects):
            request(b"scan %d" % number)
        return HitRate(policy, steady, measure_hit_rate(cached), measure_hit_rate(requests, is_scanned=True))

    return [measure("S3-FIFO", _make_s3_fifo_cache(cached)), measure("LRU", _make_lru_cache(cached))]


def _make_s3_fifo_cache(capacity: int) -> Callable[[bytes], bool]:
    fifo = S3Fifo()

    def request(name: bytes) -> bool:
        if name in fifo:
            fifo.record_hit(name)
            return True
        fifo.put(name, 1)
        for _ in fifo.evict(capacity):
            pass
        return False

    return request


def _make_lru_cache(capacity: int) -> Callable[[bytes], bool]:
    cached: OrderedDict[bytes, bool] = OrderedDict()

    def request(name: bytes) -> bool:
        is_hit = cached.pop(name, False)
        cached[name] = True
        if len(cached) > capacity:
            cached.popitem(last=False)
        return is_hit

    return request


async def index_bytes_per_gib(folder: Path, chunk_bytes: int, *, chunks: int = 20_000) -> int:
    """Return the index memory per GiB of cached data, for a full cache that has already evicted its capacity once.

    `folder` must not exist, so that a drive's free space does not limit the cache. The function is async because the
    store reads trio's clock.
    """
    random, count = Random(1), block_count(chunk_bytes)
    gc.collect()
    tracemalloc.start()
    try:
        store = CacheStore(folder, chunks * max(chunk_bytes, 1 << 16))
        for _ in range(2 * chunks):
            chunk = store.hold(random.randbytes(32), chunk_bytes)
            store.set_cached_blocks(chunk, block_range_mask(0, count))
            store.release(chunk)
        return tracemalloc.get_traced_memory()[0] * GIB // store.used_bytes
    finally:
        tracemalloc.stop()
