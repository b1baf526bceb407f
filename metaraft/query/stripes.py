"""Reads erasure-coded chunks (stripes) with the disks that store their fragments. Only reads rows."""

from collections.abc import Iterable

from metaraft.protocol.model import ChunkRef, ErasureCoded, Scheme, invalid_erasure_scheme_reason, parse_scheme
from metaraft.protocol.queries.stripes import (
    ErasureSchemesFound,
    GetStripes,
    ListedStripe,
    ListErasureSchemes,
    StripesFound,
)
from metaraft.protocol.results import Failed, refused
from metaraft.rows.lookups import (
    RegisteredDisks,
    decode_stripe,
    describe_stripe,
    erasure_schemes_in_use,
    schemes_with_chunk_rows,
)
from metaraft.rows.schema import CHUNK_ID_BYTES, SCHEME_BYTES, Kind, Reader, scheme_bytes, stripe_key

STRIPES_MAX = 200
"""The maximum number of stripes in one response. They need about as many rows as a page of chunks."""

FIRST_STRIPES_MAX = 8
"""The maximum number of stripes in the response to `GetObject`. It covers only 64 MiB, to keep short ranges cheap."""

type PartChunks = list[tuple[Scheme, tuple[ChunkRef, ...]]]


def get_stripes(rows: Reader, space: int, query: GetStripes, _rows_max: int) -> StripesFound | Failed:
    """Return the stripes with the requested chunk ids."""
    if len(query.chunk_ids) > STRIPES_MAX:
        return refused(
            "TooManyChunks",
            f"the query lists {len(query.chunk_ids)} erasure-coded chunks, but at most {STRIPES_MAX} are allowed",
        )
    if query.scheme is None:
        schemes = schemes_with_chunk_rows(rows, space, Kind.STRIPE)
    elif reason := invalid_erasure_scheme_reason(query.scheme):
        return refused("InvalidScheme", reason)
    else:
        schemes = [scheme_bytes(query.scheme)]
    row_ids = (scheme + one for scheme in schemes for one in query.chunk_ids if len(one) == CHUNK_ID_BYTES)
    return StripesFound(_read_stripes(rows, space, row_ids, RegisteredDisks(rows)))


def list_erasure_schemes(rows: Reader, space: int, _query: ListErasureSchemes, rows_max: int) -> ErasureSchemesFound:
    """Return the erasure coding schemes that stored objects may be using."""
    return ErasureSchemesFound(erasure_schemes_in_use(rows, space, rows_max))


def first_stripes_of_parts(rows: Reader, space: int, parts: PartChunks) -> tuple[ListedStripe, ...]:
    """Return the first `FIRST_STRIPES_MAX` erasure-coded chunks of these parts, with their fragments."""
    row_ids: dict[bytes, None] = {}
    for scheme, refs in parts:
        for ref in refs if isinstance(scheme, ErasureCoded) else ():
            if len(row_ids) == FIRST_STRIPES_MAX:
                break
            row_ids[scheme_bytes(scheme) + ref.chunk_id] = None
    return _read_stripes(rows, space, row_ids, RegisteredDisks(rows)) if row_ids else ()


def _read_stripes(
    rows: Reader, space: int, row_ids: Iterable[bytes], registered: RegisteredDisks
) -> tuple[ListedStripe, ...]:
    """Read the stripes that `row_ids` identifies, and skip those without a row. Each identifier is an encoded scheme
    followed by a chunk id, as in a row key."""
    found = []
    for row_id in row_ids:
        scheme, chunk_id = parse_scheme(row_id[:SCHEME_BYTES]), row_id[SCHEME_BYTES:]
        row = rows.get(stripe_key(space, row_id[:SCHEME_BYTES], chunk_id))
        if row is not None:
            assert isinstance(scheme, ErasureCoded), "a stripe must have an erasure-coded scheme"
            found.append(describe_stripe(rows, space, scheme, chunk_id, decode_stripe(row), registered))
    return tuple(found)
