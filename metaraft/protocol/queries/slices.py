"""The query for the slices that each steward holds."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.slices import Share


class SharesFound(msgspec.Struct, frozen=True, tag="shares_found"):
    """The shares that have not expired, by the name of their steward. None below level 4."""

    shares: dict[str, Share] | None


class ListShares(Query[SharesFound], frozen=True, tag="list_shares"):
    """The shares of all stewards."""
