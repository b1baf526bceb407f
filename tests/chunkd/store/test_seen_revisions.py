"""The upper bound of `seen` per chunk, which garbage collection must not overtake."""

from random import Random

import pytest

from chunkd.store import seen_revisions
from chunkd.store.seen_revisions import SeenRevisions
from cluster.errors import Refused, Unavailable

A, B = (1, b"a" * 32), (1, b"b" * 32)


def test_no_chunk_has_a_bound_until_the_current_revision_is_set() -> None:
    seen = SeenRevisions(b"boot")
    seen.record(A, 1000)
    with pytest.raises(Unavailable, match="current revision") as raised:
        seen.upper_bound(A)
    assert raised.value.code == "RevisionUnknown"
    seen.set_current_revision(1, b"boot", 500)
    assert seen.upper_bound(A) == 1000
    assert seen.upper_bound(B) == 500


def test_a_revision_read_before_this_start_is_refused() -> None:
    with pytest.raises(Refused) as raised:
        SeenRevisions(b"new boot").set_current_revision(1, b"old boot", 500)
    assert raised.value.code == "StaleBoot"


def test_each_space_needs_its_own_revision() -> None:
    seen = SeenRevisions(b"boot")
    seen.set_current_revision(1, b"boot", 5)
    with pytest.raises(Unavailable):
        seen.upper_bound((2, bytes(32)))


def test_a_lower_seen_and_a_second_current_revision_change_nothing() -> None:
    seen = SeenRevisions(b"boot")
    seen.record(A, 900)
    seen.record(A, 800)
    seen.set_current_revision(1, b"boot", 100)
    seen.set_current_revision(1, b"boot", 5000)
    assert seen.upper_bound(A) == 900
    assert seen.upper_bound(B) == 100


def started():
    seen = SeenRevisions(b"boot")
    seen.set_current_revision(1, b"boot", 1)
    return seen


def test_over_its_limit_it_forgets_only_the_oldest_puts(monkeypatch):
    monkeypatch.setattr(seen_revisions, "ENTRIES_MAX", 10)
    seen, names = started(), [(1, number.to_bytes(8) + bytes(24)) for number in range(50)]
    for number, name in enumerate(names):
        seen.record(name, number)
    assert [seen.upper_bound(name) for name in names] == [39] * 40 + [*range(40, 50)]
    assert (seen.count(), seen.upper_bound(A)) == (10, 1)


def test_entries_below_the_previous_horizon_are_replaced_by_a_floor():
    seen = started()
    seen.record(A, 9)
    seen.record(B, 10)
    for horizon, entries in ((10, 2), (10, 2), (20, 1), (5, 1), (21, 0)):
        seen.record_gc_horizon(1, horizon)
        assert (seen.count(), seen.upper_bound(A), seen.upper_bound(B)) == (entries, 9, 10)


@pytest.mark.parametrize("seed", range(5))
def test_the_bound_is_never_too_low_and_is_exact_above_the_horizon(seed):
    """Ids of two different bytes have equal prefixes, and prefixes that span two entries."""
    random, seen, highest = Random(seed), started(), {}
    for now in range(100, 1000):
        chunk_id, revision = bytes(random.choices(b"ab", k=32)), now - random.randrange(100)
        seen.record((1, chunk_id), revision)
        highest[chunk_id[:8]] = max(revision, highest.get(chunk_id[:8], 0))
        seen.record_gc_horizon(1, now - 50 - random.randrange(20))
        for prefix in (chunk_id[:8], random.choice([*highest])):
            assert highest[prefix] <= seen.upper_bound((1, prefix + bytes(24))) <= max(highest[prefix], now - 51)
