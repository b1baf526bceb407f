"""Whether a chunk is whole, repairable or lost."""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from metaraft.protocol.model import ErasureCoded, Replicated
from metaraft.protocol.redundancy import chunk_redundancy, match_fragments_to_disks


def holders(text):
    """A letter for each disk, and a word for each file; `-` is a file that no disk has."""
    return [{letter.encode() for letter in word if letter != "-"} for word in text.split()]


@pytest.mark.parametrize(
    ("scheme", "disks", "state", "spare", "lacking"),
    [
        (Replicated(3), "abc", "whole", 2, 0),
        (Replicated(3), "abcd", "whole", 3, 0),
        (Replicated(3), "a", "repairable", 0, 2),
        (Replicated(1), "a", "whole", 0, 0),
        (Replicated(3), "-", "lost", -1, 3),
        (ErasureCoded(4, 2), "a b c d e f", "whole", 2, 0),
        (ErasureCoded(4, 2), "ab a c d e f", "whole", 2, 0),
        (ErasureCoded(4, 2), "a b c d ac bd", "repairable", 2, 2),
        (ErasureCoded(4, 2), "a - c d - f", "repairable", 0, 2),
        (ErasureCoded(4, 2), "abcd e f - - -", "lost", -1, 3),
    ],
)
def test_the_verdict_counts_replicas_or_different_fragments(scheme, disks, state, spare, lacking):
    found = chunk_redundancy(scheme, holders(disks))
    assert (found.state, found.tolerable_losses, found.lacking) == (state, spare, lacking)


@given(st.lists(st.sets(st.sampled_from([b"a", b"b", b"c", b"d"]), max_size=3), max_size=4))
def test_no_choice_of_holders_uses_more_disks_or_earlier_ones(disks):
    order = [b"c", b"a", b"d", b"b"]
    assigned = match_fragments_to_disks(disks, order)
    assert all(disk_id in disks[index] for index, disk_id in assigned.items())
    assert len({*assigned.values()}) == len(assigned)
    best = max([one in choice for one in order] for choice in product(*(some or [None] for some in disks)))
    assert [one in assigned.values() for one in order] == best
