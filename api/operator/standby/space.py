"""Frees space on a full standby, so that it needs no more space than its primary.

A standby that replays the log needs space for each state that the primary has had. While it is full, it asks the
primary which chunks are still referenced there, and takes these steps. The second follows if the first frees nothing.

1. It deletes the files that neither the primary nor its own database references.
2. It also deletes, and no longer fetches, the chunks that only its own database references. That database is then
   incomplete until it has applied the deletions (`Progress.incomplete_until`).

A primary that has gone back in its history would call the newer chunks unreferenced. So an answer counts only after a
later poll has confirmed the history.
"""

import math
from collections.abc import Iterable, Sequence
from itertools import batched
from typing import Protocol

import trio

from api.operator.admin.action import Admin
from api.operator.standby.content import StandbyContent
from api.operator.standby.link import PrimaryLink
from api.operator.standby.protocol import LOOKED_UP_IDS_MAX, FindReferenced
from api.operator.standby.replica import Progress, ReplicaFiles
from cluster.errors import Unavailable, suppress_refused
from cluster.limits import MIB
from cluster.log import get_logger
from cluster.tasks import in_thread
from metaraft.protocol.queries.chunks import ListedChunk
from trilith._backoff import Backoff

PAUSE_S_MIN = 10.0
"""The minimum time between two passes over all files. A long pass is followed by a pause of four times its length."""

_RETRY = Backoff(5.0, 300.0)
"""How long chunks that did not fit are not fetched again, unless the free space grows. The first wait is short, because
the disks do not report a shortage that begins and ends between two of their reports."""

_log = get_logger("standby")


class Replica(Protocol):
    """The parts of the follower that `SpaceReclaimer` and `ContentUpkeep` use."""

    admin: Admin
    link: PrimaryLink
    files: ReplicaFiles
    progress: Progress
    is_copying: bool

    @property
    def open_index(self) -> int | None: ...

    async def save_progress(self) -> None: ...

    async def find_own_chunks(self, ids: list[bytes]) -> list[ListedChunk]: ...

    async def wait_for_new_poll(self) -> int: ...


class SpaceReclaimer:
    """Stores chunks, and frees space for them if the disks are full."""

    def __init__(self, replica: Replica, content: StandbyContent) -> None:
        self._replica = replica
        self._content = content
        self._next_pass_at = -math.inf
        self._needs_space = False  # whether step 1 has not helped, and nothing was stored since
        self._skips_until = self._refusals = 0
        self._refused, self._least_free, self._retry_at = set[bytes](), math.inf, -math.inf

    async def ensure(self, chunks: Sequence[ListedChunk], *, renews: bool = False) -> dict[bytes, str]:
        """Call `StandbyContent.ensure`. Raises Unavailable (StandbyFull) if the disks are full. Repeat the call then,
        because it may have freed space."""
        replica, index = self._replica, self._replica.open_index or 0
        if chunks and (self._needs_space or index < min(self._skips_until, replica.progress.incomplete_until)):
            chunks = await self._without_deleted(chunks)
        ids = {one.chunk_id for one in chunks}
        if not self._would_fail_again(ids):
            try:
                faults = await self._content.ensure(chunks, renews=renews)
            except Unavailable as error:
                if not self._is_full(error):
                    raise
                self._refused, self._least_free, self._refusals = ids, self._free_bytes(), self._refusals + 1
                self._retry_at = trio.current_time() + _RETRY.delay_after_failures(self._refusals)
            else:
                self._needs_space, self._retry_at, self._refusals = False, -math.inf, 0
                return faults
        await self.free_space(chunks)
        raise Unavailable("StandbyFull", "its drives are full; add a drive, or delete data at the primary")

    def _is_full(self, error: Unavailable) -> bool:
        has_full_disk = any(one.status and one.status.state == "full" for one in self._replica.admin.nodes.status())
        return error.code == "TooFewDisks" and bool(has_full_disk or (error.detail or {}).get("is_full"))

    def _free_bytes(self) -> int:
        return sum(one.status.bytes_free for one in self._replica.admin.nodes.status() if one.status)

    def _would_fail_again(self, ids: set[bytes]) -> bool:
        free = self._free_bytes()
        self._least_free = min(self._least_free, free)
        return trio.current_time() < self._retry_at and self._refused <= ids and free < self._least_free + MIB

    async def free_space(self, wanted: Sequence[ListedChunk] = ()) -> None:
        """Take the next step, if it is due. `wanted` has the chunks that are being stored.

        Raises the errors of the link, and OSError.
        """
        if (began := trio.current_time()) < self._next_pass_at:
            return
        try:
            if not await self._delete_unreferenced({file.chunk_id for one in wanted for file in one.files}):
                self._needs_space = True
                await self._delete_unreferenced(None)
        finally:
            self._next_pass_at = (now := trio.current_time()) + max(PAUSE_S_MIN, 4 * (now - began))

    async def _without_deleted(self, chunks: Sequence[ListedChunk]) -> list[ListedChunk]:
        referenced = await self._find_referenced(one.chunk_id for one in chunks)
        if len(kept := [one for one in chunks if one.chunk_id in referenced]) < len(chunks):
            await self._record_incomplete(await self._replica.wait_for_new_poll())
        return kept

    async def _delete_unreferenced(self, spared: set[bytes] | None) -> int:
        """Delete the files that the primary does not reference, and return their number. Unless `spared` is None, keep
        those files and the files that the current database references."""
        replica, count = self._replica, 0
        cursor: bytes | None = b""
        while cursor is not None and not await in_thread(replica.files.has_running_drill):
            ids, cursor = await self._content.list_files(cursor)
            own = await replica.find_own_chunks(ids)
            if spared is not None:
                ids, own = sorted({*ids} - spared - {file.chunk_id for one in own for file in one.files}), []
            referenced = await self._find_referenced([*ids, *(one.chunk_id for one in own)])
            # The primary may have stored a chunk in other files since.
            referenced |= {file.chunk_id for one in own if one.chunk_id in referenced for file in one.files}
            if unreferenced := [one for one in ids if one not in referenced]:
                head = await replica.wait_for_new_poll()
                if spared is None or replica.is_copying or replica.open_index is None:
                    await self._record_incomplete(head)
                self._content.seen += 1  # the files of an unfinished batch have the current value
                count += await self._content.delete(unreferenced)
                self._retry_at = -math.inf
        if count:
            _log.warning("standby_space_freed", files=count, is_incomplete=bool(replica.progress.incomplete_until))
        return count

    async def _find_referenced(self, ids: Iterable[bytes]) -> set[bytes]:
        found = set[bytes]()
        for some in batched(dict.fromkeys(ids), LOOKED_UP_IDS_MAX, strict=False):
            answers = [True] * len(some)
            with suppress_refused("InvalidArgument"):  # a primary of version 0.5.0 does not know the call
                answers = await self._replica.link.call(FindReferenced(some), list[bool])
            found.update(one for one, is_referenced in zip(some, answers, strict=True) if is_referenced)
        return found

    async def _record_incomplete(self, head: int) -> None:
        if self._needs_space:
            self._skips_until = head
        self._replica.progress.incomplete_until = max(head, self._replica.progress.incomplete_until)
        await self._replica.save_progress()
