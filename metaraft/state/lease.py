"""Grants the steward lease, and fences the commands of previous lease holders. Does no I/O.

The steward that holds the lease does the background work that is not divided among the stewards.

Rules: one row has the holder of the lease and an **epoch**, which rises with each new holder. The holder renews the
lease. If the lease is not renewed for `STEWARD_LEASE_MS` of state time, the next process that requests the lease gets
it, with the next epoch. A command with an epoch other than the current epoch is refused before any other check. So a
steward that was paused or partitioned has no effect after another steward has taken over.

A steward of an earlier release does not acquire a share of the work (`metaraft.state.slices`), and would repair all
chunks. So it can neither acquire nor renew the lease while another steward has a share.

Sources: for leases, Gray and Cheriton, 1989. For fencing by a rising number, Burrows, 'The Chubby lock service', 2.4,
sequencers.
"""

from collections.abc import Callable
from typing import Protocol

import msgspec

from metaraft.protocol.commands.steward import AcquireLease
from metaraft.protocol.model import STEWARD_LEASE_MS
from metaraft.protocol.results import Failed, LeaseGranted, Result, refused
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import LEASE_KEY, LeaseRow
from metaraft.rows.slices import read_steward_shares
from metaraft.state.counters import Counters

HOLDER_BYTES_MAX = 255
"""The maximum length of a lease holder's name in UTF-8. It is far longer than the name of a node."""


class CommandWithLeaseEpoch(Protocol):
    """A steward's command, which carries the epoch of the steward's lease as its fencing token."""

    @property
    def epoch(self) -> int: ...


_decode = msgspec.msgpack.Decoder(LeaseRow).decode


def acquire_lease(counters: Counters, _space: int, command: AcquireLease) -> Result:
    """Acquire or renew the steward lease without requesting a share of the background work, as stewards do below
    feature level 4.

    The command has the epoch 0 to acquire the lease, and the current epoch to renew it.
    """
    if (failed := invalid_steward_name(command.holder)) is not None:
        return failed
    if _has_unexpired_work_assignments(counters):
        message = f"{read_lease(counters).holder} has the latest lease; only a steward that knows level 4 gets the next"
        return refused("StewardshipHeld", message)
    return grant_lease(counters, command.holder, command.epoch)


def grant_lease(counters: Counters, holder: str, epoch: int, rest_ms: int = 0) -> LeaseGranted | Failed:
    """Grant the steward lease to `holder` if `epoch` is 0, or renew the lease if `epoch` is the holder's current epoch.

    Returns the error StewardshipHeld if the lease is held by another steward or under another epoch.
    """
    now_ms = counters.state.state_time_ms
    lease = read_lease(counters)
    if epoch == 0:
        if lease.holder and is_lease_unexpired(counters, lease.renewed_ms):
            return _lease_held_error(lease, now_ms)
        epoch = lease.epoch + 1
    elif (epoch, holder) != (lease.epoch, lease.holder):
        return _lease_held_error(lease, now_ms)
    counters.rows.put(LEASE_KEY, encode_row(LeaseRow(epoch, holder, now_ms + rest_ms)))
    return LeaseGranted(epoch)


def invalid_steward_name(holder: str) -> Failed | None:
    """Return an error if a steward's name is empty or too long, or None."""
    size = len(holder.encode())
    if not 0 < size <= HOLDER_BYTES_MAX:
        return refused("BadCommand", f"a holder's name has 1 to {HOLDER_BYTES_MAX} bytes, this one {size}")
    return None


def is_lease_unexpired(counters: Counters, renewed_ms: int) -> bool:
    """Return whether a steward's lease or work assignment that was last renewed at `renewed_ms` is still valid."""
    return counters.state.state_time_ms - renewed_ms < STEWARD_LEASE_MS


def fenced_by_lease[C: CommandWithLeaseEpoch](
    apply: Callable[[Counters, int, C], Result],
) -> Callable[[Counters, int, C], Result]:
    """Wrap a command handler so that a command with an outdated lease epoch fails with StaleSteward."""

    def apply_fenced(counters: Counters, space: int, command: C) -> Result:
        if command.epoch and command.epoch != (epoch := read_lease(counters).epoch):
            message = f"the command is of the steward of epoch {command.epoch}; the present epoch is {epoch}"
            return refused("StaleSteward", message)
        return apply(counters, space, command)

    return apply_fenced


def read_lease(counters: Counters) -> LeaseRow:
    row = counters.rows.get(LEASE_KEY)
    return LeaseRow() if row is None else _decode(row)


def _has_unexpired_work_assignments(counters: Counters) -> bool:
    return any(is_lease_unexpired(counters, one.renewed_ms) for one in read_steward_shares(counters.rows).held)


def _lease_held_error(lease: LeaseRow, now_ms: int) -> Failed:
    if not lease.holder:
        return refused("StewardshipHeld", "nobody holds the stewardship; it is taken with epoch 0")
    message = f"{lease.holder} holds the stewardship in epoch {lease.epoch}, renewed {now_ms - lease.renewed_ms} ms ago"
    return refused("StewardshipHeld", message)
