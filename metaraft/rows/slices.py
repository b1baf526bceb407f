"""The rows that `metaraft.state.slices` writes. Pure reads."""

import msgspec

from metaraft.protocol.slices import ALL_SLICES, NO_SHARE, SLICES_LEVEL, HeldShare, Share
from metaraft.rows.lookups import feature_level
from metaraft.rows.schema import Kind, Reader, prefix

SHARES_KEY = prefix(Kind.SHARES)
RESERVATIONS_KEY = prefix(Kind.RESERVATIONS)

LEASE_EPOCH_MAX = 1 << 32
"""The epochs of shares lie above this number, so that none equals an epoch of the steward's lease."""


class Shares(msgspec.Struct, frozen=True, array_like=True):
    """The stewards in the order of their arrival, and the highest epoch that a share has had."""

    held: tuple[HeldShare, ...] = ()
    epoch: int = LEASE_EPOCH_MAX


_decode = msgspec.msgpack.Decoder(Shares).decode


def shares_of(rows: Reader) -> Shares:
    row = rows.get(SHARES_KEY)
    return Shares() if row is None else _decode(row)


def slices_of(rows: Reader, epoch: int) -> int:
    """The slices that a command works on, once `fenced_by_share` has accepted its epoch. The epoch 0 and the epoch of
    the lease stand for all slices, and a share that has ended has none."""
    if epoch <= LEASE_EPOCH_MAX:
        return ALL_SLICES
    return next((one.share.slices for one in shares_of(rows).held if one.share.epoch == epoch), 0)


def share_to_list(rows: Reader, epoch: int | None) -> Share:
    """The share whose work a query with this epoch lists. None comes from a release that knows no slices. From level 4
    on, such a steward finds no work, and neither does one that holds only the lease."""
    lacks_share = epoch is None or 0 < epoch <= LEASE_EPOCH_MAX
    if lacks_share and feature_level(rows) >= SLICES_LEVEL:
        return NO_SHARE
    return Share(epoch or 0, slices_of(rows, epoch or 0))
