"""The dry-run query, which reports what a command would do without storing anything."""

import msgspec

from metaraft.protocol.command_and_query import Query

type RowChanges = dict[bytes, bytes | None]
"""The new value of each changed row, or None for a deleted row. The keys and values are opaque to clients."""


class DryRunOutcome(msgspec.Struct, frozen=True, tag="rehearsed"):
    """The result of a dry run: the encoded `result`, the rows that would be `written`, and the key ranges [start, stop)
    that were `read`."""

    result: bytes
    written: RowChanges
    read: tuple[tuple[bytes, bytes], ...]


class DryRunCommand(Query[DryRunOutcome], frozen=True, tag="rehearse"):
    """Dry-run an encoded `command`, or otherwise run an encoded `query`, as if the row `changes` had been applied.

    Unavailable: ChangedMeanwhile if the changes are inconsistent with the current rows.
    """

    changes: RowChanges
    command: bytes = b""
    query: bytes = b""
