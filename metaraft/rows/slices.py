"""Reads the rows that assign slices (partitions of the background work) to the stewards. `metaraft.state.slices` writes
these rows."""

import msgspec

from metaraft.protocol.slices import ALL_SLICES, NO_SHARE, SLICES_LEVEL, HeldShare, Share
from metaraft.rows.lookups import feature_level
from metaraft.rows.schema import Kind, Reader, kind_prefix

SHARES_KEY = kind_prefix(Kind.SHARES)
RESERVATIONS_KEY = kind_prefix(Kind.RESERVATIONS)

LEASE_EPOCH_MAX = 1 << 32
"""The highest epoch of the steward lease. The epochs of work shares are above this number, so they never equal an epoch
of the lease."""


class StewardShares(msgspec.Struct, frozen=True, array_like=True):
    """The work shares of all stewards in the order in which the stewards joined, and the highest epoch that any share
    has had."""

    held: tuple[HeldShare, ...] = ()
    epoch: int = LEASE_EPOCH_MAX


_decode = msgspec.msgpack.Decoder(StewardShares).decode


def read_steward_shares(rows: Reader) -> StewardShares:
    row = rows.get(SHARES_KEY)
    return StewardShares() if row is None else _decode(row)


def slices_of_epoch(rows: Reader, epoch: int) -> int:
    """Return the slices (partitions of the background work) that a steward's command with this epoch may work on, as a
    bit mask.

    `fenced_by_work_share` must have accepted the epoch. The epoch 0 and the epoch of the lease cover all slices, and
    the epoch of a share that has ended covers none.
    """
    if epoch <= LEASE_EPOCH_MAX:
        return ALL_SLICES
    return next((one.share.slices for one in read_steward_shares(rows).held if one.share.epoch == epoch), 0)


def work_share_for_query(rows: Reader, epoch: int | None) -> Share:
    """Return the share of the background work that a query with this epoch may list.

    `epoch` is None for a steward of a release that does not divide the work. From feature level 4 on, such a steward
    gets no work, and neither does a steward that holds only the lease.
    """
    lacks_share = epoch is None or 0 < epoch <= LEASE_EPOCH_MAX
    if lacks_share and feature_level(rows) >= SLICES_LEVEL:
        return NO_SHARE
    return Share(epoch or 0, slices_of_epoch(rows, epoch or 0))
