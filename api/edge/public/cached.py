"""The responses that an edge keeps in memory, and their eviction by tags. No I/O.

A response reflects every change before its request was sent, but perhaps none after that. An eviction may overtake it.
So a response is cached only if none of its tags was evicted while its request was in progress.
"""

from collections import OrderedDict
from collections.abc import Hashable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from api.edge.cache.forwarder import Answer
from api.runtime.http.cache_control import Lifetime
from api.runtime.http.records import record

_ENTRY_BYTES, _HEADER_BYTES, _REFERENCE_BYTES, _FRAMES_BYTES = 1500, 200, 300, 200
"""Roughly the memory of an entry, a header, a reference and its frames, without their texts."""


@record
class CachedResponse:
    """A whole response, whose request was sent at `since` on trio's clock."""

    answer: Answer
    tags: tuple[int, ...]
    lifetime: Lifetime
    since: float
    memory_bytes: int


@dataclass(eq=False)
class Fill:
    """A request in progress, and the sets of tags that were evicted meanwhile. None stands for all tags."""

    evicted: list[frozenset[int] | None] = field(default_factory=list)


class CachedResponses:
    """Keeps responses by key. Above `bytes_max` it drops those that were used least recently."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.memory_bytes = 0
        self._entries: OrderedDict[Hashable, CachedResponse] = OrderedDict()
        self._by_tag: dict[int, set[Hashable]] = {}
        self._fills: set[Fill] = set()

    def get(self, key: Hashable) -> CachedResponse | None:
        if (cached := self._entries.get(key)) is not None:
            self._entries.move_to_end(key)
        return cached

    @contextmanager
    def filling(self) -> Iterator[Fill]:
        """Watch the evictions while a request is in progress."""
        fill = Fill()
        self._fills.add(fill)
        try:
            yield fill
        finally:
            self._fills.remove(fill)

    def maybe_add(self, key: Hashable, cached: CachedResponse, fill: Fill) -> None:
        """Keep the response of a fill that is still open, unless it was evicted on its way."""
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
        """Drop the responses that have one of these tags, or with None all, also those that are on their way."""
        evicted = None if tags is None else frozenset(tags)
        for fill in self._fills:
            fill.evicted.append(evicted)
        keys = self._entries if evicted is None else (key for tag in evicted for key in self._by_tag.get(tag, ()))
        for key in list(keys):
            self.drop(key)


def memory_of(answer: Answer, key_bytes: int) -> int:
    """An estimate of the memory that keeping an answer takes."""
    response, chunks = answer.response, () if answer.references is None else answer.references.chunks
    headers = sum(_HEADER_BYTES + len(name) + len(value) for name, value in response.headers)
    references = sum(_REFERENCE_BYTES + len(one.ticket) + _FRAMES_BYTES * bool(one.frames) for one in chunks)
    return _ENTRY_BYTES + key_bytes + headers + references + len(response.body)
