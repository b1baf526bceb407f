"""Data types by which the stewards divide repair, rewrites and replication among themselves. Does no I/O.

Each chunk and each key belongs to one of 64 **slices**. The slices that one steward owns are its **share**. A set of
slices is an integer with one bit for each slice. `metaraft.state.slices` has the rules.
"""

from typing import NamedTuple

import msgspec
from blake3 import blake3

SLICES = 64
ALL_SLICES = (1 << SLICES) - 1

SLICES_LEVEL = 4
"""The feature level from which background work is divided into slices. Below it, the steward that holds the lease owns
all slices, under the epoch of that lease."""

STEWARD_REST_LEVEL = 5
"""The feature level from which idle stewards may pause their renewals. Below it, they renew their shares every few
seconds even while idle."""

STEWARD_REST_MS_MAX = 900_000
"""The longest time by which an idle steward may extend its lease. It covers three renewal intervals of an idle steward,
because the cluster clock (state time) may run twice as fast as real time."""

SKIPPED_ROWS_MAX = 1000
"""The maximum number of rows assigned to other stewards that one query of a work queue skips. Skipping them takes a few
milliseconds."""


def slice_of_chunk(chunk_id: bytes) -> int:
    """Return the slice (work partition) of a chunk. Each slice is a contiguous range of chunk ids."""
    return chunk_id[0] * SLICES >> 8


def slice_of_key(bucket_id: int, key: bytes) -> int:
    """Return the slice (work partition) of an object key. All versions of a key are in the same slice, so that a single
    steward processes them in order."""
    return blake3(bucket_id.to_bytes(8) + key).digest(1)[0] % SLICES


class Share(msgspec.Struct, frozen=True, array_like=True):
    """The slices (work partitions) that a steward owns, as a bit mask, and the `epoch` that fences this assignment."""

    epoch: int
    slices: int = ALL_SLICES

    def has_slice(self, number: int) -> bool:
        return bool(self.slices >> number & 1)

    def covers_object_key(self, bucket_id: int, key: bytes) -> bool:
        return self.slices == ALL_SLICES or self.has_slice(slice_of_key(bucket_id, key))

    @property
    def slice_numbers(self) -> list[int]:
        return [number for number in range(SLICES) if self.has_slice(number)]

    @property
    def fraction(self) -> float:
        """The fraction of all background work that this steward's share contains."""
        return self.slices.bit_count() / SLICES


NO_SHARE = Share(0, 0)


class HeldShare(msgspec.Struct, frozen=True, array_like=True):
    """A steward (`holder`) and its share of the background work. `renewed_ms` is the time, on the cluster clock, of its
    last renewal or of the end of its idle pause."""

    holder: str
    share: Share
    renewed_ms: int


class BlockingReasons(NamedTuple):
    """The reasons why background work is blocked. They may differ between stewards, for example if only one host can
    reach a target.

    `summary` is for the operator, and is empty if nothing is blocked. `slices` maps each reason to the slices that it
    blocks. It is empty if the summary applies to all slices.
    """

    summary: str
    slices: dict[str, int]

    @property
    def slices_by_reason(self) -> dict[str, int]:
        return self.slices or ({self.summary: ALL_SLICES} if self.summary else {})

    def reason_for_work_share(self, share: Share) -> str | None:
        """Return the reason why the work that is assigned to one steward (`share`) is blocked, or an empty string if it
        is not blocked. Returns None if different parts (slices) of that work have different reasons."""
        for text, slices in self.slices_by_reason.items():
            if slices & share.slices:
                return None if share.slices & ~slices else text
        return ""
