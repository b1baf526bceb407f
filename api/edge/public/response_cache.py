"""The responses that an edge keeps in memory, and their eviction by cache tags. Does no I/O.

A response reflects every change made before its request was sent, but possibly no later change. The eviction for a
later change may arrive before the response does. So a response is cached only if none of its tags was evicted while its
request was in progress.
"""

from collections import OrderedDict
from collections.abc import Hashable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from api.edge.cache.forwarder import OriginAnswer
from api.runtime.http.cache_control import CacheLifetime
from api.runtime.http.records import record

_ENTRY_BYTES, _HEADER_BYTES, _REFERENCE_BYTES, _FRAMES_BYTES = 1500, 200, 300, 200
"""The approximate memory overhead of a cache entry, a header, a chunk reference and a reference's table of compressed
frames."""


@record
class CachedResponse:
    """A complete cached response. `since` is the time on trio's clock at which its request was sent."""

    answer: OriginAnswer
    tags: tuple[int, ...]
    lifetime: CacheLifetime
    since: float
    memory_bytes: int


@dataclass(eq=False)
class PendingRequest:
    """Records which cache tags are evicted while a request to the origin is in progress. Each entry is one set of
    evicted tags; None stands for all tags."""

    evicted: list[frozenset[int] | None] = field(default_factory=list)


class CachedResponses:
    """An LRU cache of responses, limited to `bytes_max` of memory."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.memory_bytes = 0
        self._entries: OrderedDict[Hashable, CachedResponse] = OrderedDict()
        self._by_tag: dict[int, set[Hashable]] = {}
        self._fills: set[PendingRequest] = set()

    def get(self, key: Hashable) -> CachedResponse | None:
        if (cached := self._entries.get(key)) is not None:
            self._entries.move_to_end(key)
        return cached

    @contextmanager
    def track_evictions(self) -> Iterator[PendingRequest]:
        """Yield a `PendingRequest` that records all evictions while a request to the origin is in progress."""
        fill = PendingRequest()
        self._fills.add(fill)
        try:
            yield fill
        finally:
            self._fills.remove(fill)

    def add_response_unless_evicted(self, key: Hashable, cached: CachedResponse, fill: PendingRequest) -> None:
        """Cache a response, unless one of its tags was evicted during the request. Call it inside `track_evictions`."""
        if any(tags is None or not tags.isdisjoint(cached.tags) for tags in fill.evicted):
            return
        self.drop(key)
        self._entries[key] = cached
        self.memory_bytes += cached.memory_bytes
        for tag in cached.tags:
            self._by_tag.setdefault(tag, set()).add(key)
        while self.memory_bytes > self._bytes_max:
            self.drop(next(iter(self._entries)))

    def drop(self, key: Hashable) -> None:
        if (cached := self._entries.pop(key, None)) is not None:
            self.memory_bytes -= cached.memory_bytes
            for tag in set(cached.tags):
                self._by_tag[tag].remove(key)
                if not self._by_tag[tag]:
                    del self._by_tag[tag]

    def evict(self, tags: Iterable[int] | None) -> None:
        """Evict the responses that have any of these tags, including responses still in flight. None evicts all
        responses."""
        evicted = None if tags is None else frozenset(tags)
        for fill in self._fills:
            fill.evicted.append(evicted)
        keys = self._entries if evicted is None else (key for tag in evicted for key in self._by_tag.get(tag, ()))
        for key in list(keys):
            self.drop(key)


def estimate_memory_bytes(answer: OriginAnswer, key_bytes: int) -> int:
    """Return an estimate of the memory needed to cache a response from the origin."""
    response, chunks = answer.response, () if answer.references is None else answer.references.chunks
    headers = sum(_HEADER_BYTES + len(name) + len(value) for name, value in response.headers)
    references = sum(_REFERENCE_BYTES + len(one.ticket) + _FRAMES_BYTES * bool(one.frames) for one in chunks)
    return _ENTRY_BYTES + key_bytes + headers + references + len(response.body)
