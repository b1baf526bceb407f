"""The responses that an edge keeps."""

from api.edge.public.response_cache import CachedResponse, CachedResponses


def keep(cached, key, *tags, evicting=()):
    with cached.track_evictions() as fill:
        cached.evict(evicting)
        cached.add_response_unless_evicted(key, CachedResponse(None, tags, None, 0.0, 10), fill)
    return cached.get(key) is not None


def test_a_response_is_not_kept_if_its_eviction_has_overtaken_it():
    cached = CachedResponses(100)
    assert [keep(cached, "a", 1, 2, evicting=tags) for tags in ([2], None, [3])] == [False, False, True]


def test_memory_is_bounded_and_the_least_recently_used_response_goes_first():
    cached = CachedResponses(30)
    for number in range(1, 100):
        assert keep(cached, number, 0, number, number)
        assert cached.get(1)
    assert ([key for key in range(100) if cached.get(key)], cached.memory_bytes) == ([1, 98, 99], 30)
    cached.evict([0, 98])
    assert (cached.memory_bytes, cached._by_tag) == (0, {})
