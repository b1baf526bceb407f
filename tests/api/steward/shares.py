"""The shares of the stewards of a whole cluster, and the parts of some work that they have done."""

import sys

import trio

from metaraft.protocol.queries.slices import ListStewardShares
from metaraft.protocol.slices import SLICES
from tests.polling import TIMEOUT_S, until


async def read(cluster, query):
    return await cluster.apps.meta.read(query, deadline=trio.current_time() + TIMEOUT_S)


def is_fair(sizes, stewards):
    return len(sizes) == stewards and sum(sizes) == SLICES and max(sizes) - min(sizes) <= 1


async def fair_shares(cluster, stewards):
    """Wait until that number of stewards has divided the slices, and return their shares by name."""
    found = await until(
        lambda: read(cluster, ListStewardShares()),
        lambda found: is_fair([share.slices.bit_count() for share in found.shares.values()], stewards),
    )
    return found.shares


def assert_divided(work, done):
    """Print the parts of three stewards. Each must be between a fifth and a half."""
    total = sum(done.values())
    parts = ", ".join(f"{name} {count / total:.0%}" for name, count in sorted(done.items()))
    sys.stdout.write(f"{work} of {total}: {parts}\n")
    assert [total / 5 <= count <= total / 2 for count in done.values()] == [True] * 3, done
