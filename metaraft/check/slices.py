"""Compares the shares of the stewards with each other, for `trilith check`. Pure reads."""

from collections.abc import Iterator
from itertools import combinations

from metaraft.rows.schema import Reader
from metaraft.rows.slices import shares_of


def wrong_shares(rows: Reader) -> Iterator[str]:
    """A line for each two stewards that could work on the same key."""
    for one, other in combinations(shares_of(rows).held, 2):
        if one.share.slices & other.share.slices or one.share.epoch == other.share.epoch:
            yield f"{one.holder} and {other.holder} have a slice or an epoch in common"
