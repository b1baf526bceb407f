"""The responses that an edge keeps."""

from api.edge.public.cached import Kept, KeptResponses


def keep(kept, key, *tags, evicting=()):
    with kept.filling() as fill:
        kept.evict(evicting)
        kept.maybe_keep(key, Kept(None, tags, None, 0.0, 10), fill)
    return kept.get(key) is not None


def test_a_response_is_not_kept_if_its_eviction_has_overtaken_it():
    kept = KeptResponses(100)
    assert [keep(kept, "a", 1, 2, evicting=tags) for tags in ([2], None, [3])] == [False, False, True]


def test_memory_is_bounded_and_the_least_recently_used_response_goes_first():
    kept = KeptResponses(30)
    for number in range(1, 100):
        assert keep(kept, number, 0, number, number)
        assert kept.get(1)
    assert ([key for key in range(100) if kept.get(key)], kept.memory_bytes) == ([1, 98, 99], 30)
    kept.evict([0, 98])
    assert (kept.memory_bytes, kept._by_tag) == (0, {})
