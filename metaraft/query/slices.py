"""Answers the query for the slices that each steward owns. Only reads rows."""

from metaraft.protocol.model import STEWARD_LEASE_MS
from metaraft.protocol.queries.slices import ListShares, SharesFound
from metaraft.protocol.slices import SLICES_LEVEL
from metaraft.rows.lookups import state_of
from metaraft.rows.schema import Reader
from metaraft.rows.slices import shares_of


def list_shares(rows: Reader, _space: int, _query: ListShares, _rows_max: int) -> SharesFound:
    """Return the unexpired share of each steward. If there is only one steward, its share never counts as expired,
    because an idle steward rarely renews it."""
    state, held = state_of(rows), shares_of(rows).held
    current = [one for one in held if len(held) == 1 or state.state_time_ms - one.renewed_ms < STEWARD_LEASE_MS]
    return SharesFound({one.holder: one.share for one in current} if state.level >= SLICES_LEVEL else None)
