"""The row that pauses a restored cluster until `trilith resume` is run. Only a restore writes the row, at any feature
level."""

from metaraft.rows.schema import Kind, Reader, kind_prefix

PAUSE_KEY = kind_prefix(Kind.PAUSE)


def is_paused(rows: Reader) -> bool:
    """Return whether the cluster is paused after a restore. While it is, work that contacts other systems or deletes
    data does not run."""
    return rows.get(PAUSE_KEY) is not None
