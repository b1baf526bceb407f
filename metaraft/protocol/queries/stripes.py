"""Queries on stripes. A stripe is an erasure-coded chunk, stored as k + m fragments."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import ErasureCoded


class ListedFragment(msgspec.Struct, frozen=True, array_like=True):
    """A fragment, and the registered disks that hold it."""

    fragment_id: bytes
    size: int
    holders: tuple[bytes, ...]


class ListedStripe(msgspec.Struct, frozen=True, array_like=True):
    """An erasure-coded chunk with its fragments in order, data fragments first. `count` is its reference count; at 0 it
    will become garbage."""

    scheme: ErasureCoded
    chunk_id: bytes
    size: int
    count: int
    fragments: tuple[ListedFragment, ...]

    @property
    def holders(self) -> list[tuple[bytes, ...]]:
        """The disks that store each fragment."""
        return [fragment.holders for fragment in self.fragments]


class StripesFound(msgspec.Struct, frozen=True, tag="stripes_found"):
    stripes: tuple[ListedStripe, ...]


class GetStripes(Query[StripesFound], frozen=True, tag="get_stripes"):
    """Read the fragments and their locations for at most 200 erasure-coded chunks, under `scheme` or under all schemes.
    Garbage is omitted. Refused: TooManyChunks, InvalidScheme."""

    chunk_ids: tuple[bytes, ...]
    scheme: ErasureCoded | None = None


class ErasureSchemesFound(msgspec.Struct, frozen=True, tag="codings_found"):
    codings: tuple[ErasureCoded, ...]


class ListErasureSchemes(Query[ErasureSchemesFound], frozen=True, tag="list_codings"):
    """List the erasure coding schemes that referenced chunks use. A scheme with too many stripes to search counts as
    being in use."""


type StripeQuery = GetStripes | ListErasureSchemes
type StripeResult = StripesFound | ErasureSchemesFound
