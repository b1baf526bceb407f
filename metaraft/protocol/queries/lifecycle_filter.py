"""The filter by which a listing of versions leaves out the keys for which no lifecycle rule can be due."""

from typing import Annotated, Literal

import msgspec

CONDITIONS_MAX = 16
"""A key that is not too young is compared with each condition."""

ALWAYS_MS = 2**63 - 1
"""Later than every date."""


class Condition(msgspec.Struct, frozen=True, array_like=True):
    """What a key that begins with `prefix` must have.

    * `current`: its newest version is no delete marker, and is dated before `before_ms`.
    * `marker`: its only version is a delete marker that is dated before `before_ms`.
    * `noncurrent`: a version that has a successor of such a date, and a version below the `newer` newest noncurrent
      versions.

    Unless the version is a delete marker, it must have the `tag` and a size between `above` and `below`, and be warmer
    than a given `storage_class`.
    """

    of: Literal["current", "noncurrent", "marker"]
    before_ms: int
    prefix: str = ""
    newer: Annotated[int, msgspec.Meta(ge=0)] = 0
    tag: tuple[str, str] | None = None
    above: int = -1
    below: int | None = None
    storage_class: str = ""


class Sieve(msgspec.Struct, frozen=True, array_like=True):
    """A key passes with all its versions if it meets one of the `conditions`. Additional keys may pass too. A page ends
    when about `skipped_max` rows were left out."""

    conditions: Annotated[tuple[Condition, ...], msgspec.Meta(max_length=CONDITIONS_MAX)]
    skipped_max: int
