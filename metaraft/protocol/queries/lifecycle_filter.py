"""The filter that lets a version listing omit the keys for which no lifecycle rule can be due."""

from typing import Annotated, Literal

import msgspec

FILTER_CONDITIONS_MAX = 16
"""The maximum number of conditions in a lifecycle filter. Every key that is old enough is compared with each
condition."""

ALWAYS_MS = 2**63 - 1
"""A timestamp later than every real date, so that a condition with it matches versions of any age."""


class FilterCondition(msgspec.Struct, frozen=True, array_like=True):
    """One condition of a lifecycle filter, for the keys that begin with `prefix`. `of` selects what a key must have:

    * `current`: its newest version is not a delete marker, and was created before `before_ms`.
    * `marker`: its only version is a delete marker that was created before `before_ms`.
    * `noncurrent`: a version whose successor was created before `before_ms`, and a version that is older than the
      `newer` newest noncurrent versions.

    Unless the version is a delete marker, it must have the `tag` and a size between `above` and `below`. If
    `storage_class` is given, the version must be in a warmer class.
    """

    of: Literal["current", "noncurrent", "marker"]
    before_ms: int
    prefix: str = ""
    newer: Annotated[int, msgspec.Meta(ge=0)] = 0
    tag: tuple[str, str] | None = None
    above: int = -1
    below: int | None = None
    storage_class: str = ""


class LifecycleFilter(msgspec.Struct, frozen=True, array_like=True):
    """A filter for version listings. A key passes with all its versions if it meets one of the `conditions`, but other
    keys may pass too. A page ends once about `skipped_max` rows have been filtered out."""

    conditions: Annotated[tuple[FilterCondition, ...], msgspec.Meta(max_length=FILTER_CONDITIONS_MAX)]
    skipped_max: int
