"""The values by which the stewards divide repair, rewrites and replication. Pure.

Each chunk and each key belongs to one of 64 **slices**. The slices that one steward holds are its **share**. A set of
slices is an integer with one bit for each slice. `metaraft.state.slices` has the rules.
"""

from typing import NamedTuple

import msgspec
from blake3 import blake3

SLICES = 64
ALL_SLICES = (1 << SLICES) - 1

SLICES_LEVEL = 4
"""Below this level the holder of the steward's lease has all slices, under the epoch of that lease."""

REST_LEVEL = 5
"""Below this level several stewards renew their shares every few seconds, also while they are idle."""

REST_MS_MAX = 900_000
"""The longest rest (three intervals of an idle steward, because state time may run twice as fast)."""

SKIPPED_MAX = 1000
"""Rows of other slices that one query of a queue skips (a few milliseconds)."""


def slice_of_chunk(chunk_id: bytes) -> int:
    """The chunks of a slice are a range of ids."""
    return chunk_id[0] * SLICES >> 8


def slice_of_key(bucket_id: int, key: bytes) -> int:
    """All versions of a key are in one slice, so that one steward keeps their order."""
    return blake3(bucket_id.to_bytes(8) + key).digest(1)[0] % SLICES


class Share(msgspec.Struct, frozen=True, array_like=True):
    """The slices that a steward holds under one epoch."""

    epoch: int
    slices: int = ALL_SLICES

    def has(self, number: int) -> bool:
        return bool(self.slices >> number & 1)

    def has_key(self, bucket_id: int, key: bytes) -> bool:
        return self.slices == ALL_SLICES or self.has(slice_of_key(bucket_id, key))

    @property
    def numbers(self) -> list[int]:
        return [number for number in range(SLICES) if self.has(number)]

    @property
    def fraction(self) -> float:
        """The share's part of all work."""
        return self.slices.bit_count() / SLICES


NO_SHARE = Share(0, 0)


class HeldShare(msgspec.Struct, frozen=True, array_like=True):
    """A steward, its share, and the state time of its last renewal, or of the end of its rest."""

    holder: str
    share: Share
    renewed_ms: int


class Obstacles(NamedTuple):
    """Why some work waits. The reasons of two stewards may differ, for example if only one host reaches a target.

    `summary` is for the operator, and is empty if nothing waits. `slices` has the slices that wait for each reason. It
    is empty if the summary applies to all slices.
    """

    summary: str
    slices: dict[str, int]

    @property
    def by_text(self) -> dict[str, int]:
        return self.slices or ({self.summary: ALL_SLICES} if self.summary else {})

    def of(self, share: Share) -> str | None:
        """The reason of a share, which is empty if the share does not wait. None if its slices differ in that."""
        for text, slices in self.by_text.items():
            if slices & share.slices:
                return None if share.slices & ~slices else text
        return ""
