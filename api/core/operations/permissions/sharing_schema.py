"""The JSON types that describe a removal of names, and what it does to their sharing. Does no I/O."""

from typing import Annotated, Literal

import msgspec

NAMES_MAX = 1000
"""The maximum number of keys, and of prefixes, in one removal."""


class Removal(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The names that a person deletes or renames: the objects `keys`, and all keys that begin with one of `prefixes`.
    `to_prefix` is the new name of the only prefix, if that is renamed within the bucket."""

    keys: Annotated[tuple[str, ...], msgspec.Meta(max_length=NAMES_MAX)] = ()
    prefixes: Annotated[tuple[str, ...], msgspec.Meta(max_length=NAMES_MAX)] = ()
    to_prefix: str | None = None


class SharingChange(msgspec.Struct, frozen=True):
    """What a removal does to one public folder, share link or permission. `text` says that as a sentence."""

    kind: Literal["public", "link", "permissions"]
    name: str
    outcome: Literal["ends", "moves", "stays"]
    text: str


class SharingChanges(msgspec.Struct, frozen=True):
    """The effects of a removal on sharing."""

    changes: list[SharingChange]
