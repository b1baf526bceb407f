"""The row that pauses a restored cluster until `trilith resume`. Only a restore writes it, at any level. Pure reads."""

from metaraft.rows.schema import Kind, Reader, prefix

PAUSE_KEY = prefix(Kind.PAUSE)


def is_paused(rows: Reader) -> bool:
    """Whether the work that reaches other systems or deletes data is paused."""
    return rows.get(PAUSE_KEY) is not None
