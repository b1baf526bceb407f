"""A dry run on the metadata: shows the state after some commands, without committing any of them.

The leader runs each command and query with the real state machine, on top of the rows that the earlier commands have
changed. This process holds those rows, and sends only the recently used ones. If the leader has read a key whose
changed row was not sent, the call is repeated with that row. So a call costs the same after any number of commands.
"""

import bisect
from collections.abc import Callable
from typing import Any, cast

import msgspec

from cluster.limits import KIB
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.iam.changes import AccessChanges
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.dry_run import DryRunCommand, RowChanges
from metaraft.protocol.results import Failed, Result
from metaraft.protocol.retry import exception_for_failure

_RECENT_ROWS = 24
_RECENT_ROW_BYTES_MAX = 2 * KIB
"""The maximum size of a recently changed metadata row that is sent with each dry-run call in case the leader needs it.
`_RECENT_ROWS` limits the number of such rows."""

_decode_result = msgspec.msgpack.Decoder(Result).decode
_decode_answer = msgspec.msgpack.Decoder(QueryResult).decode


class DryRunMetadata:
    """An `AccessMetadata` that runs commands without committing them. Only one task may use it."""

    access_revision = 0
    access_changes = AccessChanges()

    def __init__(self, meta: AccessMetadata) -> None:
        self._meta = meta
        self._changes: RowChanges = {}
        self._keys: list[bytes] = []
        self._recent: list[bytes] = []

    @property
    def state_time_ms(self) -> int:
        return self._meta.state_time_ms

    async def commit[R](self, command: Command[R], *, deadline: float, **_preconditions: Any) -> R:
        return cast(R, await self._run_on_leader(_decode_result, deadline, command=msgspec.msgpack.encode(command)))

    async def read[A](self, query: Query[A], *, deadline: float, trace_id: str = "") -> A:
        if not self._changes:
            return await self._meta.read(query, deadline=deadline, trace_id=trace_id)
        return cast(A, await self._run_on_leader(_decode_answer, deadline, query=msgspec.msgpack.encode(query)))

    async def _run_on_leader(
        self, decode: Callable[[bytes], object], deadline: float, *, command: bytes = b"", query: bytes = b""
    ) -> object:
        sent = set(self._recent)
        while True:
            rows = {key: self._changes[key] for key in sent}
            done = await self._meta.read(DryRunCommand(rows, command, query), deadline=deadline)
            needed = [key for start, stop in done.read for key in self._keys_between(start, stop)]
            if sent.issuperset(needed):
                break
            sent.update(needed)
        result = decode(done.result)
        if isinstance(result, Failed):
            raise exception_for_failure(result)
        for key in done.written.keys() - self._changes.keys():
            bisect.insort(self._keys, key)
        self._changes |= done.written
        used = dict.fromkeys([*done.written, *needed, *self._recent])
        self._recent = [key for key in used if len(self._changes[key] or b"") <= _RECENT_ROW_BYTES_MAX][:_RECENT_ROWS]
        return result

    def _keys_between(self, start: bytes, stop: bytes) -> list[bytes]:
        return self._keys[bisect.bisect_left(self._keys, start) : bisect.bisect_left(self._keys, stop)]
