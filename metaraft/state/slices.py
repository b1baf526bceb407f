"""Divides the background work among the stewards, fences their commands, and coordinates their shared rate limits. Does
no I/O.

Each chunk and each key belongs to a **slice**. The slices that one steward holds are its **share**.

Rules:
* One row has all shares, and no two shares have a slice in common. A steward renews its share and the lease of
  `metaraft.state.lease` with one command. A share that was not renewed for `STEWARD_LEASE_MS` is removed by the next
  renewal of another steward.
* A share that is being renewed changes only after its steward has stopped its work. So during a handover, two stewards
  never work on the same key.
* Each change gives the share a new epoch. A command with a previous epoch has no effect, however late it arrives.
* Fair shares differ in size by at most one slice. A steward with too few slices waits until enough are free, so that it
  interrupts its work only once.
* A steward that holds the lease without a share may still work on all slices, as it did below feature level 4. No slice
  is assigned until that steward has stopped, or its lease has expired.
* An idle steward may **rest**: its renewal is dated in the future. The next renewal of an active steward ends all
  rests, which wakes all processes. Each steward then has as much time left as when a normal renewal is due.

A replication target checks no epoch. Requests to it are conditional instead, and a steward that cannot read the
metadata stops its transfers, because not every target checks the conditions.
"""

from collections.abc import Callable, Sequence

import msgspec
from msgspec.structs import replace

from metaraft.protocol.commands.steward import RenewShare, ReserveRateLimitTime
from metaraft.protocol.model import STEWARD_LEASE_MS
from metaraft.protocol.results import LeaseGranted, Result, ShareGranted, TimeReserved, refused
from metaraft.protocol.slices import (
    ALL_SLICES,
    NO_SHARE,
    SLICES,
    SLICES_LEVEL,
    STEWARD_REST_LEVEL,
    STEWARD_REST_MS_MAX,
    BlockingReasons,
    HeldShare,
    Share,
)
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import LEASE_KEY
from metaraft.rows.slices import (
    LEASE_EPOCH_MAX,
    RESERVATIONS_KEY,
    SHARES_KEY,
    StewardShares,
    read_steward_shares,
    slices_of_epoch,
)
from metaraft.state.counters import Counters
from metaraft.state.lease import (
    CommandWithLeaseEpoch,
    fenced_by_lease,
    grant_lease,
    invalid_steward_name,
    is_lease_unexpired,
    read_lease,
)

_RATE_CHARACTERS_MAX = 255
_RESERVED_MS_MAX = 1 << 40
"""How far ahead a rate limit can be reserved: over thirty years. The limit keeps the sum of reservations within the
integer range of a row."""

_decode_reservations = msgspec.msgpack.Decoder(dict[str, int]).decode


def renew_lease_and_work_share(counters: Counters, _space: int, command: RenewShare) -> Result:
    """Acquire or renew the steward lease and the steward's share of the background work."""
    if (failed := invalid_steward_name(command.holder)) is not None:
        return failed
    if not 0 <= (rest_ms := command.rest_ms or 0) <= STEWARD_REST_MS_MAX:
        return refused("BadCommand", f"a rest lasts 0 to {STEWARD_REST_MS_MAX} ms, this one {rest_ms}")
    counters.has_woken_stewards = (
        command.rest_ms is None and counters.state.level >= STEWARD_REST_LEVEL and _wake_idle_stewards(counters)
    )
    granted = grant_lease(counters, command.holder, command.lease_epoch, rest_ms)
    lease_epoch = granted.epoch if isinstance(granted, LeaseGranted) else 0
    # The feature level was raised while the steward was doing all work under its lease. It must stop before it gets a
    # share of the work.
    if command.is_working and 0 < command.epoch == lease_epoch:
        return ShareGranted(lease_epoch, Share(lease_epoch), must_stop=True)
    shares, now_ms = read_steward_shares(counters.rows), counters.state.state_time_ms
    held = {
        one.holder: one
        for one in shares.held
        if _is_share_owned_by_sender(one, command) or is_lease_unexpired(counters, one.renewed_ms)
    }
    own, epoch = held.get(command.holder), shares.epoch
    # The renewal command is delayed, or comes from another process with the same steward name, so its sender gets no
    # share of the background work.
    if own is not None and not _is_share_owned_by_sender(own, command):
        return ShareGranted(lease_epoch, NO_SHARE)
    if own is None and not lease_epoch and read_lease(counters).holder == command.holder:
        # The steward has restarted. It gets no work yet, because requests of its previous process may still be in
        # flight.
        return ShareGranted(0, NO_SHARE)
    share = Share(epoch + 1, 0) if own is None else own.share
    held[command.holder] = own = HeldShare(command.holder, share, now_ms + rest_ms)
    fair = (
        share.slices
        if _must_wait_for_lease_holder(counters, [*held])
        else _compute_fair_slice_assignment([*held.values()], own)
    )
    if (fair or share.slices) and not command.is_working:
        share = Share(epoch + 1, fair)
        held[command.holder] = HeldShare(command.holder, share, now_ms)
    counters.rows.put(SHARES_KEY, encode_row(StewardShares(tuple(held.values()), max(epoch, share.epoch))))
    return ShareGranted(lease_epoch, share, must_stop=fair != share.slices)


def fenced_by_work_share[C: CommandWithLeaseEpoch](
    apply: Callable[[Counters, int, C], Result],
) -> Callable[[Counters, int, C], Result]:
    """Wrap a command handler so that the command fails with StaleSteward unless its epoch is that of a steward's
    current share of the background work.

    A command that carries the epoch of the steward lease, not of a share, fails with NoSlices instead. A steward of an
    earlier release would react to StaleSteward by also stopping its other workers.
    """
    by_lease = fenced_by_lease(apply)

    def apply_fenced(counters: Counters, space: int, command: C) -> Result:
        if counters.state.level < SLICES_LEVEL:
            return by_lease(counters, space, command)
        if not command.epoch or _epoch_has_assigned_work(counters, command.epoch):
            return apply(counters, space, command)
        if command.epoch == read_lease(counters).epoch:
            return refused("NoSlices", "from level 4 on this work needs slices, and the steward holds none")
        return refused("StaleSteward", f"no steward holds slices in the epoch {command.epoch}")

    return apply_fenced


def fenced_by_lease_or_share[C: CommandWithLeaseEpoch](
    apply: Callable[[Counters, int, C], Result],
) -> Callable[[Counters, int, C], Result]:
    """Wrap a command handler so that the command fails unless its epoch belongs to the steward lease or to a current
    share of the work."""
    by_lease, by_share = fenced_by_lease(apply), fenced_by_work_share(apply)

    def apply_fenced(counters: Counters, space: int, command: C) -> Result:
        return (by_lease if command.epoch == read_lease(counters).epoch else by_share)(counters, space, command)

    return apply_fenced


def reserve_rate_limit_time(counters: Counters, _space: int, command: ReserveRateLimitTime) -> Result:
    """Reserve the next free time span of a rate limit that all stewards share, and return how long the steward must
    wait for it.

    One row stores the end of the last reserved span for each rate limit in use.
    """
    now_ms, row = counters.state.state_time_ms, counters.rows.get(RESERVATIONS_KEY)
    ends = {} if row is None else {rate: end for rate, end in _decode_reservations(row).items() if end > now_ms}
    wait_ms = ends.get(command.rate, now_ms) - now_ms
    if len(command.rate) > _RATE_CHARACTERS_MAX or not 0 < command.span_ms <= _RESERVED_MS_MAX - wait_ms:
        return refused("BadCommand", "the name of the rate is too long, or the span is out of range")
    counters.rows.put(RESERVATIONS_KEY, encode_row(ends | {command.rate: now_ms + wait_ms + command.span_ms}))
    return TimeReserved(wait_ms)


def replace_blocking_reason(counters: Counters, obstacles: BlockingReasons, epoch: int, text: str) -> BlockingReasons:
    """Return `obstacles` with `text` as the reason why the work of the steward with this epoch is blocked.

    An empty `text` clears the reason. The reasons for the slices of other stewards are kept.
    """
    if not text and not obstacles.summary:
        return obstacles
    own = slices_of_epoch(counters.rows, epoch)
    slices = {other: some & ~own for other, some in obstacles.slices_by_reason.items() if some & ~own}
    if text:
        slices[text] = slices.get(text, 0) | own
    if not slices or slices == {text: ALL_SLICES}:
        return BlockingReasons(text, {})
    first = next(iter(slices))
    names = [one.holder for one in read_steward_shares(counters.rows).held if one.share.slices & slices[first]]
    return BlockingReasons(f"{first} (on {', '.join(names)})" if names else first, slices)


def _wake_idle_stewards(counters: Counters) -> bool:
    """Wake all idle stewards by making the renewals of their work shares due now. Returns whether any steward was
    idle."""
    lease, shares, now_ms = read_lease(counters), read_steward_shares(counters.rows), counters.state.state_time_ms
    due_ms = now_ms - STEWARD_LEASE_MS // 3 - 1
    held = tuple(replace(one, renewed_ms=due_ms) if one.renewed_ms > now_ms else one for one in shares.held)
    if held != shares.held:
        counters.rows.put(SHARES_KEY, encode_row(replace(shares, held=held)))
    if lease.renewed_ms > now_ms:
        counters.rows.put(LEASE_KEY, encode_row(replace(lease, renewed_ms=due_ms)))
    return held != shares.held or lease.renewed_ms > now_ms


def _is_share_owned_by_sender(one: HeldShare, command: RenewShare) -> bool:
    return (one.holder, one.share.epoch) == (command.holder, command.epoch)


def _epoch_has_assigned_work(counters: Counters, epoch: int) -> bool:
    return epoch > LEASE_EPOCH_MAX and slices_of_epoch(counters.rows, epoch) != 0


def _must_wait_for_lease_holder(counters: Counters, stewards: Sequence[str]) -> bool:
    lease = read_lease(counters)
    return lease.holder not in ("", *stewards) and is_lease_unexpired(counters, lease.renewed_ms)


def _compute_fair_slice_assignment(held: Sequence[HeldShare], own: HeldShare) -> int:
    """Return the slices (partitions of the background work) that a steward should be assigned next, as a bit mask. The
    steward keeps as many of its current slices as possible."""
    count = SLICES // len(held) + (held.index(own) < SLICES % len(held))
    numbers = own.share.slice_numbers + _unassigned_slices(held).slice_numbers
    return own.share.slices if len(numbers) < count else sum(1 << number for number in numbers[:count])


def _unassigned_slices(held: Sequence[HeldShare]) -> Share:
    return Share(0, ALL_SLICES - sum(one.share.slices for one in held))
