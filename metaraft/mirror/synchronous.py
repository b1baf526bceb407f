"""Makes a leader's commits wait for its mirror on another drive, if its own drive has a majority of the voters.

* The commit index passes an entry only after the mirror has synced it. So no change is acknowledged while only one
  drive has it. A new leader's no-op also commits the unacknowledged entries before it, which reads can then see.
* A mirror gets only entries that no other leader can replace. A sole voter therefore writes an entry while its journal
  syncs it, and any other leader once a majority has stored it.
* Reads never wait: they are served at the commit index.
* A mirror that fails, or that hangs for `WAIT_S_MAX`, is no longer awaited, unless it `is_required`
  (`metaraft.mirror.pair`). `metaraft.mirror.second_drive` decides which changes continue without it.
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

    @property
    def replicated_index(self) -> int: ...

    def limit_commit_index(self, index: float) -> None: ...

    def fail_uncommitted_commands(self) -> None: ...

    def remember_slow_sync(self, waited_s: float) -> None: ...


class SynchronousMirror:
    """Writes a leader's new entries to the mirror that `choose` returns, and limits the commit index to them.

    `shares_drive` returns whether the member in a slot is on this member's drive. `refuses_changes` returns whether
    changes must not be acknowledged without a mirror. `on_failure` is called if a write fails, and must stop the use of
    that mirror. `on_late` is called if a write takes `WAIT_S_MAX`.
    """

    def __init__(
        self,
        journal: Journal,
        *,
        choose: Callable[[], MirrorWriter | None],
        shares_drive: Callable[[int], bool],
        is_required: Callable[[], bool],
        refuses_changes: Callable[[], bool],
        on_failure: Callable[[MirrorWriter, Exception], None],
        on_late: Callable[[MirrorWriter], None],
    ) -> None:
        self._journal = journal
        self._choose = choose
        self._is_required = is_required
        self._shares_drive = shares_drive
        self._refuses_changes = refuses_changes
        self._on_failure = on_failure
        self._on_late = on_late
        self._loop: CommitLoop | None = None
        self.awaited: MirrorWriter | None = None
        self._stored_index = 0
        self._began_at = inf  # when the running write began
        self._is_late = self._is_limited = False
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

    @property
    def is_majority_on_one_drive(self) -> bool:
        """Whether the voters on this member's drive could commit an entry without any other voter."""
        if self._loop is None:
            return False
        membership = self._loop.status.membership
        return sum(map(self._shares_drive, membership.voters)) >= membership.majority

    def attach(self, loop: CommitLoop) -> None:
        """Limit the commit index of `loop`. Call this before its first step."""
        self._loop = loop
        self.update()

    def update(self) -> None:
        """Follow a change of the chosen mirror, of `is_required`, or of the member's role."""
        if (loop := self._loop) is None:
            return
        is_leader = loop.status.state == "leader"
        mirror = self._choose() if is_leader else None
        if mirror is not None and not self.is_majority_on_one_drive:
            mirror = None
        if mirror is not self.awaited:
            for one in filter(None, (self.awaited, mirror)):
                one.pads_with_zeros = one is mirror
            self.awaited, self._stored_index, self._is_late = mirror, 0, False
            self._has_entries.set()
        is_limited = self._is_required() or (mirror is not None and not self._is_late)
        was_limited, self._is_limited = self._is_limited, is_limited
        if is_leader and was_limited and not is_limited and self._refuses_changes():
            loop.fail_uncommitted_commands()  # their entries are about to be committed on one drive
        loop.limit_commit_index(self._stored_index if is_limited else inf)

    def write_new_entries(self) -> bool:
        """Start writing the journal's new entries to the mirror, and return whether commits wait for that write."""
        if self._is_limited or self._choose() is not None:
            self.update()
        if self.awaited is not None and self._writable_index > self._stored_index:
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

    @property
    def _writable_index(self) -> int:
        assert self._loop is not None, "a mirror is awaited only once the loop is attached"
        return self._journal.last_index if self._loop.status.membership.majority == 1 else self._loop.replicated_index

    async def _write_entries(self, mirror: MirrorWriter) -> None:
        index, self._began_at = self._writable_index, trio.current_time()
        self._write = mirror, trio.CancelScope()
        self._has_begun.set()
        try:
            with self._write[1]:
                await mirror.catch_up(index, b"", flush=self._is_required())
                if mirror is self.awaited and not mirror.is_sealed:
                    self._stored_index = max(index, self._stored_index)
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
                if self.awaited is not None and not self._is_late:
                    self._on_late(self.awaited)
                self._is_late = self.awaited is not None
                self.update()
            elif waited_s >= _WATCH_INTERVAL_S and self._loop is not None:
                self._loop.remember_slow_sync(waited_s)  # makes the clients extend their deadlines
