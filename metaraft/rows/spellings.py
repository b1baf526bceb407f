"""Finds the rows whose names differ from a given name only in letter case. Pure reads.

Names are stored as they were written, so all spellings of one name are scattered among other names. The search seeks
from each row that it finds to the next possible spelling. So it reads a few rows as a rule, and no row twice. IAM's
names have only ASCII letters.
"""

from metaraft.protocol.iam.model import IGNORED_CASE_LEVEL
from metaraft.rows.schema import Reader, successor


def spellings(rows: Reader, start: bytes, name: str, level: int) -> list[str]:
    """The names after the prefix `start` that count as equal to `name` at a feature level."""
    wanted = name.encode()
    if level < IGNORED_CASE_LEVEL:
        return [] if rows.get(start + wanted) is None else [name]
    found: list[str] = []
    position: bytes | None = wanted.upper()
    while position is not None and (row := rows.first(start + position, successor(start))) is not None:
        stored = row[0][len(start) :]
        if stored.lower() == wanted.lower():
            found.append(stored.decode())
        position = _spelling_after(wanted, stored)
    return found


def stored_name(rows: Reader, start: bytes, name: str, level: int) -> str:
    """The spelling in which a name is stored; `name` itself if there is none. Several spellings may exist from an
    earlier level, and then each is found only as it is written."""
    if rows.get(start + name.encode()) is not None:
        return name
    found = spellings(rows, start, name, level)
    return found[0] if len(found) == 1 else name


def _spelling_after(name: bytes, other: bytes) -> bytes | None:
    """The least spelling of `name` that sorts after `other`, None if there is none."""
    upper, lower = name.upper(), name.lower()
    for at in reversed(range(len(name))):
        if other[:at].lower() == lower[:at]:
            for letter in (upper[at : at + 1], lower[at : at + 1]):
                if letter > other[at : at + 1]:
                    return other[:at] + letter + upper[at + 1 :]
    return None
