"""Destroys simulated replicas, but never the last intact replica that the product relies on.

An upload relies on its write quorum of W replicas, which may be 2, so it loses at most one of them. A referenced chunk
keeps at least one intact replica on a disk that the metadata lists. A recently verified replica may be the reason why
the steward is dropping another one, so it is spared for a while. Likewise, a stripe keeps k intact fragments, and its
upload loses the fragments of at most one disk.
"""

import math
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager

import trio

from chaos.sim.chunks.daemon import Disk
from chaos.sim.chunks.invariants import InvariantChecker

COMMIT_S_MAX = 5.0
"""The time within which a metadata command that was sent is either applied or refused as too late."""

RELIED_ON_S = 30.0
"""How long a replica is spared from injected damage after the steward has verified it. This is longer than the steward
needs to process one page of a chunk listing."""


class _Upload:
    """An upload in progress: its chunks, and which of them have lost a replica since the upload began."""

    def __init__(self, chunk_ids: Iterable[bytes]) -> None:
        self.chunk_ids = frozenset(chunk_ids)
        self.damaged_chunks: set[bytes] = set()
        self.until = math.inf


class DamageInjector:
    """Decides which replicas may be destroyed, and destroys them. `stripe_of` maps fragments to their chunks."""

    def __init__(self, checker: InvariantChecker, stripe_of: Mapping[bytes, bytes]) -> None:
        self._stripe_of = stripe_of
        self._checker = checker
        self._uploads: deque[_Upload] = deque()

    @contextmanager
    def protect_upload(self, chunk_ids: Sequence[bytes]) -> Iterator[None]:
        """Protect the chunks of an upload from injected damage during the context and a little longer, because the
        upload's commit may be applied late."""
        upload = _Upload(chunk_ids)
        self._uploads.append(upload)
        try:
            yield
        finally:
            upload.until = trio.current_time() + COMMIT_S_MAX
            while self._uploads and self._uploads[0].until < trio.current_time():
                self._uploads.popleft()

    def corrupt_replica(self, disk: Disk, chunk_id: bytes) -> bool:
        """Silently corrupt a replica, unless the product relies on it to keep the chunk safe. Return whether the
        replica was corrupted."""
        if not self._may_destroy_replica(disk, chunk_id):
            return False
        self._record_damage(disk, chunk_id)
        disk.replicas[chunk_id] = False
        return True

    def lose_replica(self, disk: Disk, chunk_id: bytes) -> bool:
        """Silently delete a replica, unless the product relies on it to keep the chunk safe. Return whether the replica
        was deleted."""
        if not self._may_destroy_replica(disk, chunk_id):
            return False
        self._record_damage(disk, chunk_id)
        del disk.replicas[chunk_id]
        return True

    def lose_disk(self, disk: Disk) -> bool:
        """Destroy an entire disk, unless the product relies on one of its replicas to keep a chunk safe. Return whether
        the disk was destroyed."""
        if not all(self._may_destroy_replica(disk, chunk_id) for chunk_id in disk.replicas):
            return False
        for chunk_id in disk.replicas:
            self._record_damage(disk, chunk_id)
        disk.lost = True
        return True

    def _record_damage(self, disk: Disk, chunk_id: bytes) -> None:
        disk.damaged.add(chunk_id)
        chunk_id = self._stripe_of.get(chunk_id, chunk_id)
        for upload in self._uploads:
            if chunk_id in upload.chunk_ids:
                upload.damaged_chunks.add(chunk_id)

    def _may_destroy_replica(self, disk: Disk, chunk_id: bytes) -> bool:
        if not disk.replicas[chunk_id]:
            return True
        if disk.relied_on.get(chunk_id, -math.inf) > trio.current_time() - RELIED_ON_S:
            return False
        if any(self._stripe_of.get(chunk_id, chunk_id) in upload.damaged_chunks for upload in self._uploads):
            return False
        return not self._checker.is_needed(disk.disk_id, chunk_id)
