"""Makes the commits of a sole voter wait for its mirror on another drive.

* The mirror gets each entry while the journal syncs it, and the commit index passes the entry only after both syncs. So
  no client gets a response or reads a change that only one drive has.
* Only a sole voter may write uncommitted entries to a mirror, because no other leader can replace them.
* Reads never wait: they are served at the commit index.
* A mirror that fails, or that hangs for `WAIT_S_MAX`, is no longer awaited, unless it `is_required`
  (`metaraft.mirror.pair`).
* Routine entries are written only to a required mirror. Any other mirror's drive may spin down before the member's.
"""

from collections.abc import Callable
from math import inf
from typing import Protocol

import trio

from cluster.errors import TrilithError
from metaraft.journal.journal import Journal
from metaraft.mirror.writer import MirrorWriter
from metaraft.raft.core import CoreStatus

WAIT_S_MAX = 30.0
"""How long commits wait for a mirror that is not required. This lets its drive spin up, and ends before the requests
time out."""

_WATCH_INTERVAL_S = 0.5


class CommitLoop(Protocol):
    """The part of `metaraft.server.ready_loop.ReadyLoop` that a synchronous mirror needs."""

    @property
    def status(self) -> CoreStatus: ...

    def limit_commit_index(self, index: float) -> None: ...

    def remember_slow_sync(self, waited_s: float) -> None: ...


class SynchronousMirror:
    """Writes a sole voter's new entries to the mirror that `choose` returns, and limits the commit index to them.

    `on_failure` is called if a write fails, and must stop the use of that mirror.
    """

    def __init__(
        self,
        journal: Journal,
        *,
        choose: Callable[[], MirrorWriter | None],
        is_required: Callable[[], bool],
        on_failure: Callable[[MirrorWriter, Exception], None],
    ) -> None:
        self._journal = journal
        self._choose = choose
        self._is_required = is_required
        self._on_failure = on_failure
        self._loop: CommitLoop | None = None
        self.awaited: MirrorWriter | None = None
        self._stored_index = 0
        self._began_at = inf  # when the running write began
        self._is_late = False
        self._has_entries, self._has_begun = trio.Event(), trio.Event()
        self._write: tuple[MirrorWriter | None, trio.CancelScope] = None, trio.CancelScope()

    @property
    def waited_s(self) -> float:
        """How long commits have been waiting for the running write, or 0."""
        return 0.0 if self._is_late else max(0.0, trio.current_time() - self._began_at)

    @property
    def stored_index(self) -> int:
        """The last index that the awaited mirror has stored, or 0."""
        return self._stored_index

    def attach(self, loop: CommitLoop) -> None:
        """Limit the commit index of `loop`. Call this before its first step."""
        self._loop = loop
        self.update()

    def update(self) -> None:
        """Follow a change of the chosen mirror, of `is_required`, or of the member's role."""
        if (loop := self._loop) is None:
            return
        status = loop.status
        mirror = self._choose() if status.state == "leader" and status.membership.majority == 1 else None
        if mirror is not self.awaited:
            self.awaited, self._stored_index, self._is_late = mirror, 0, False
            self._has_entries.set()
        is_limited = self._is_required() or (mirror is not None and not self._is_late)
        loop.limit_commit_index(self._stored_index if is_limited else inf)

    def write_new_entries(self) -> bool:
        """Start writing the journal's new entries to the mirror, and return whether commits wait for that write."""
        self.update()
        if self.awaited is not None:
            self._has_entries.set()
        return self.awaited is not None

    def abandon_write(self, mirror: MirrorWriter) -> None:
        """Stop waiting for a write to a mirror that is no longer used."""
        if self._write[0] is mirror:
            self._write[1].cancel()

    async def run(self) -> None:
        """Write entries until cancelled. Raises DiskFailed if the journal cannot be read."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_slow_writes)
            while True:
                await self._has_entries.wait()
                self._has_entries = trio.Event()
                if self.awaited is not None:
                    await self._write_entries(self.awaited)

    async def _write_entries(self, mirror: MirrorWriter) -> None:
        index, self._began_at = self._journal.last_index, trio.current_time()
        self._write = mirror, trio.CancelScope()
        self._has_begun.set()
        try:
            with self._write[1]:
                await mirror.catch_up(index, b"", flush=self._is_required())
                if mirror is self.awaited and not mirror.is_sealed:
                    self._stored_index = index
        except (TrilithError, OSError) as error:
            self._on_failure(mirror, error)
        self._began_at, self._is_late = inf, False
        self.update()

    async def _watch_slow_writes(self) -> None:
        while True:
            await self._has_begun.wait()
            await trio.sleep(_WATCH_INTERVAL_S)
            if self._began_at == inf:
                self._has_begun = trio.Event()
            elif (waited_s := self.waited_s) >= WAIT_S_MAX and not self._is_required():
                self._is_late = True
                self.update()
            elif waited_s >= _WATCH_INTERVAL_S and self._loop is not None:
                self._loop.remember_slow_sync(waited_s)  # makes the clients extend their deadlines
