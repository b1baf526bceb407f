"""The query that shows what a command would do, and stores nothing."""

import msgspec

from metaraft.protocol.command_and_query import Query

type RowChanges = dict[bytes, bytes | None]
"""The new value of each changed row, or None for a deleted row. Only members can read these keys and values."""


class Rehearsed(msgspec.Struct, frozen=True, tag="rehearsed"):
    """The encoded `result`, the rows that were `written`, and the ranges [start, stop) of keys that were `read`."""

    result: bytes
    written: RowChanges
    read: tuple[tuple[bytes, bytes], ...]


class Rehearse(Query[Rehearsed], frozen=True, tag="rehearse"):
    """Run an encoded `command`, or else an encoded `query`, as if the rows had these `changes`.

    The result is Unavailable (ChangedMeanwhile) if the changes do not fit the rows. Members below level 4 lack it.
    """

    changes: RowChanges
    command: bytes = b""
    query: bytes = b""
