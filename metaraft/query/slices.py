"""Answers the query for the slices (partitions of the background work) that each steward owns. Only reads rows."""

from metaraft.protocol.model import STEWARD_LEASE_MS
from metaraft.protocol.queries.slices import ListStewardShares, StewardSharesFound
from metaraft.rows.lookups import read_cluster_state
from metaraft.rows.schema import Reader
from metaraft.rows.slices import read_steward_shares


def list_steward_shares(rows: Reader, _space: int, _query: ListStewardShares, _rows_max: int) -> StewardSharesFound:
    """Return each steward's part of the background work, omitting expired assignments. If there is only one steward,
    its assignment never counts as expired, because an idle steward rarely renews it."""
    state, held = read_cluster_state(rows), read_steward_shares(rows).held
    current = [one for one in held if len(held) == 1 or state.state_time_ms - one.renewed_ms < STEWARD_LEASE_MS]
    return StewardSharesFound({one.holder: one.share for one in current})
