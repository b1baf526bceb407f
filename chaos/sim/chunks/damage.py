"""Destroys replicas, but never the last good one that the product relies on.

An upload relies on W replicas, which may be 2, so it loses one of them at most. A chunk that is referenced keeps at
least one good holder. A replica that was verified a moment ago may be the reason why another one is being dropped, so
it is left alone for a while. Likewise, a stripe keeps k good fragments, and its upload loses those of one disk at most.
"""

import math
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager

import trio

from chaos.sim.chunks.daemon import Disk
from chaos.sim.chunks.invariants import InvariantChecker

COMMIT_S_MAX = 5.0
"""A command that was sent is applied within this time, or refused as too late."""

RELIED_ON_S = 30.0
"""How long such a replica stays good (longer than the steward works on a page of chunks)."""


class _Upload:
    """The chunks of an upload, and those of which a replica was destroyed since it began."""

    def __init__(self, chunk_ids: Iterable[bytes]) -> None:
        self.chunk_ids = frozenset(chunk_ids)
        self.hurt: set[bytes] = set()
        self.until = math.inf


class Damage:
    """Decides which replicas may be destroyed, and destroys them. `stripe_of` maps fragments to their chunks."""

    def __init__(self, checker: InvariantChecker, stripe_of: Mapping[bytes, bytes]) -> None:
        self._stripe_of = stripe_of
        self._checker = checker
        self._uploads: deque[_Upload] = deque()

    @contextmanager
    def uploading(self, chunk_ids: Sequence[bytes]) -> Iterator[None]:
        """An upload is in progress. Its command may be applied a little later."""
        upload = _Upload(chunk_ids)
        self._uploads.append(upload)
        try:
            yield
        finally:
            upload.until = trio.current_time() + COMMIT_S_MAX
            while self._uploads and self._uploads[0].until < trio.current_time():
                self._uploads.popleft()

    def corrupt(self, disk: Disk, chunk_id: bytes) -> bool:
        """Corrupt a replica, unnoticed. Returns whether that was allowed."""
        if not self._may_destroy(disk, chunk_id):
            return False
        self._note(disk, chunk_id)
        disk.replicas[chunk_id] = False
        return True

    def lose(self, disk: Disk, chunk_id: bytes) -> bool:
        """Remove a replica, unnoticed. Returns whether that was allowed."""
        if not self._may_destroy(disk, chunk_id):
            return False
        self._note(disk, chunk_id)
        del disk.replicas[chunk_id]
        return True

    def lose_all(self, disk: Disk) -> bool:
        """Destroy a disk. Returns whether that was allowed."""
        if not all(self._may_destroy(disk, chunk_id) for chunk_id in disk.replicas):
            return False
        for chunk_id in disk.replicas:
            self._note(disk, chunk_id)
        disk.lost = True
        return True

    def _note(self, disk: Disk, chunk_id: bytes) -> None:
        disk.damaged.add(chunk_id)
        chunk_id = self._stripe_of.get(chunk_id, chunk_id)
        for upload in self._uploads:
            if chunk_id in upload.chunk_ids:
                upload.hurt.add(chunk_id)

    def _may_destroy(self, disk: Disk, chunk_id: bytes) -> bool:
        if not disk.replicas[chunk_id]:
            return True
        if disk.relied_on.get(chunk_id, -math.inf) > trio.current_time() - RELIED_ON_S:
            return False
        if any(self._stripe_of.get(chunk_id, chunk_id) in upload.hurt for upload in self._uploads):
            return False
        return not self._checker.is_needed(disk.disk_id, chunk_id)
