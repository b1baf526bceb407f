"""The query that lists which slices (partitions of the background work) each steward owns."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.slices import Share


class StewardSharesFound(msgspec.Struct, frozen=True, tag="shares_found"):
    """The part of the background work that is currently assigned to each steward, keyed by steward name."""

    shares: dict[str, Share]


class ListStewardShares(Query[StewardSharesFound], frozen=True, tag="list_shares"):
    """List the slices (partitions of the background work) that each steward owns."""
