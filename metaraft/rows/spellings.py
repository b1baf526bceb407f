"""Finds the rows whose names differ from a given name only in letter case. Only reads rows.

Names are stored as they were written, so the case variants of one name are scattered among other names. The search
seeks from each row that it finds to the next possible variant. So it usually reads only a few rows, and never reads a
row twice. IAM names contain only ASCII letters.
"""

from metaraft.protocol.iam.model import CASE_INSENSITIVE_LEVEL
from metaraft.rows.schema import Reader, prefix_range_end


def find_case_variants(rows: Reader, start: bytes, name: str, level: int) -> list[str]:
    """Return the stored names under the key prefix `start` that equal `name`, ignoring case if the feature `level` does
    so."""
    wanted = name.encode()
    if level < CASE_INSENSITIVE_LEVEL:
        return [] if rows.get(start + wanted) is None else [name]
    found: list[str] = []
    position: bytes | None = wanted.upper()
    while position is not None and (row := rows.first(start + position, prefix_range_end(start))) is not None:
        stored = row[0][len(start) :]
        if stored.lower() == wanted.lower():
            found.append(stored.decode())
        position = _next_case_variant(wanted, stored)
    return found


def resolve_stored_name(rows: Reader, start: bytes, name: str, level: int) -> str:
    """Return the stored name that equals `name` except for letter case, or `name` itself if there is none.

    Several case variants may exist from an earlier feature level. Each of them is then found only by its exact
    spelling.
    """
    if rows.get(start + name.encode()) is not None:
        return name
    found = find_case_variants(rows, start, name, level)
    return found[0] if len(found) == 1 else name


def _next_case_variant(name: bytes, other: bytes) -> bytes | None:
    """Return the lowest case variant of `name` that sorts after `other`, or None if there is none."""
    upper, lower = name.upper(), name.lower()
    for at in reversed(range(len(name))):
        if other[:at].lower() == lower[:at]:
            for letter in (upper[at : at + 1], lower[at : at + 1]):
                if letter > other[at : at + 1]:
                    return other[:at] + letter + upper[at + 1 :]
    return None
