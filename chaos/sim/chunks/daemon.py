"""A simulated chunk daemon and its disk, which apply the rules of `chunkd.store.store` to a dict.

The daemon tracks acknowledged revisions with the product's own `SeenRevisions` class. Each method runs when its message
arrives and takes no time, because the real store serializes put, renew, delete and report for each chunk.
"""

import math
from collections.abc import Callable, Sequence

import trio

from chunkd.protocol.messages import ChunkId, CorruptReplica, DiskState, NodeStatus, Verdict
from chunkd.store.seen_revisions import SeenRevisions
from chunkd.store.under_replicated import UnderReplicatedChunks
from cluster.config import ChunkdConfig
from cluster.errors import Corrupt, Refused, Unavailable

NEARLY_FULL = 0.9
"""The fraction of its capacity at which a simulated disk reports that it is nearly full, which makes garbage collection
delete chunks sooner."""


class Disk:
    """A simulated disk, which stores only chunk ids.

    * `replicas` maps each chunk id to whether the replica is intact.
    * `damaged` has the chunks whose replicas an injected fault has destroyed, until they are stored again.
    * `relied_on` has the time at which each replica was last reported to the steward as intact.
    * `lost` is set when the entire disk is gone.
    """

    def __init__(self, disk_id: bytes) -> None:
        self.disk_id = disk_id
        self.replicas: dict[ChunkId, bool] = {}
        self.quarantined: set[ChunkId] = set()
        self.damaged: set[ChunkId] = set()
        self.relied_on: dict[ChunkId, float] = {}
        self.lost = False
        self.capacity = math.inf


class Daemon:
    """A simulated chunk daemon. It calls `on_deleted` for each replica that it deletes."""

    def __init__(self, node: ChunkdConfig, disk: Disk, on_deleted: Callable[[Disk, bytes], None]) -> None:
        self.node = node
        self.name = node.name
        self.disk = disk
        self.paused_until = -math.inf
        self.starts = 0
        self._on_deleted = on_deleted
        self.start()

    def start(self) -> None:
        """Start or restart the daemon. It loses its in-memory records of the metadata revisions at which it
        acknowledged chunks, and of the problems that it has reported."""
        assert not self.disk.lost, (
            "a daemon must not start on a lost disk: it would acknowledge files that the checker considers gone"
        )
        self.starts += 1
        self.running = True
        self.failed = False
        self.seen = SeenRevisions(self.starts.to_bytes(16))
        self._missing: set[bytes] = set()
        self.under_replicated = UnderReplicatedChunks()

    def stop(self) -> None:
        """Stop the daemon."""
        self.running = False

    def restart_if_disk_failed(self) -> None:
        """Restart the process if its disk has failed."""
        if self.failed and self.running:
            self.start()

    # ---- calls

    def put(self, chunk_id: bytes, seen: int, disk_id: bytes) -> None:
        """Store a chunk, or verify its replica if the disk already has one."""
        self._check_writable(disk_id)
        disk = self.disk
        if disk.replicas.get(chunk_id) is False:
            self.verify_reported_replica(chunk_id)
        if chunk_id not in disk.replicas:
            if len(disk.replicas) >= disk.capacity:
                raise Unavailable("DiskFull", "no space left")
            disk.replicas[chunk_id] = True
        self.seen.record((1, chunk_id), seen)
        self._clear_replica_fault(chunk_id)

    def copy(self, chunk_id: bytes, seen: int, disk_id: bytes) -> None:
        """Store a chunk that another daemon or the steward has sent."""
        self.put(chunk_id, seen, disk_id)
        self.disk.relied_on[chunk_id] = trio.current_time()

    def renew(self, ids: Sequence[bytes], seen: int, disk_id: bytes) -> list[bool]:
        """Protect chunks from garbage collection by acknowledging them again at the metadata revision `seen`, without
        reading their data. Return which of the chunks exist."""
        self._check_writable(disk_id)
        there = [chunk_id in self.disk.replicas for chunk_id in ids]
        for chunk_id, has in zip(ids, there, strict=True):
            if has:
                self.seen.record((1, chunk_id), seen)
        return there

    def delete(self, ids: Sequence[bytes], horizon: int, disk_id: bytes) -> list[bool]:
        """Delete each chunk whose writes and renewals were all acknowledged at metadata revisions below `horizon`, and
        return which chunks are gone."""
        self._check_writable(disk_id)
        self.seen.record_gc_horizon(1, horizon)
        return [self._delete(chunk_id, horizon) for chunk_id in ids]

    def _delete(self, chunk_id: bytes, horizon: int) -> bool:
        if self.seen.upper_bound((1, chunk_id)) >= horizon:
            return False
        existed = self.disk.replicas.pop(chunk_id, None) is not None
        self._clear_replica_fault(chunk_id)
        if existed:
            self._on_deleted(self.disk, chunk_id)
        return True

    def have(self, ids: Sequence[bytes], disk_id: bytes) -> list[bool]:
        """Return for each chunk whether the disk has a replica."""
        self._check_disk_id(disk_id)
        return [chunk_id in self.disk.replicas for chunk_id in ids]

    def list_chunks(self, after: bytes, limit: int) -> tuple[tuple[bytes, ...], bool]:
        """Return up to `limit` chunk ids greater than `after`, and whether more follow."""
        found = sorted(chunk_id for chunk_id in self.disk.replicas if chunk_id > after)
        return tuple(found[:limit]), len(found) > limit

    def read(self, chunk_id: bytes) -> None:
        """Simulate reading an entire chunk. Raises an error if the replica is missing or corrupt."""
        good = self.disk.replicas.get(chunk_id, False if chunk_id in self.disk.quarantined else None)
        if good is None:
            raise Refused("NoSuchChunk", "the chunk is not on this disk")
        if not good:
            raise Corrupt("ChunkCorrupt", "a block does not match its hash")

    def verify_reported_replica(self, chunk_id: bytes) -> Verdict:
        """Verify a replica that a reader reported as corrupt, quarantine it if it is corrupt, and return the result of
        the check."""
        good = self.disk.replicas.get(chunk_id)
        if good:
            self.disk.relied_on[chunk_id] = trio.current_time()
            return "good"
        if good is None and chunk_id not in self.disk.quarantined:
            self._missing.add(chunk_id)
            return "missing"
        self.disk.replicas.pop(chunk_id, None)
        self.disk.quarantined.add(chunk_id)
        return "bad"

    def scrub(self) -> None:
        """Verify all replicas."""
        for chunk_id in [chunk_id for chunk_id, good in self.disk.replicas.items() if not good]:
            self.verify_reported_replica(chunk_id)

    def set_current_revision(self, boot: bytes, revision: int) -> None:
        """Set the current metadata revision. A restarted daemon has forgotten at which revisions it acknowledged its
        chunks, and assumes this revision for them."""
        self.seen.set_current_revision(1, boot, revision)

    def status(self) -> NodeStatus:
        """Return the status of the daemon and its disk."""
        disk = self.disk
        used, free = len(disk.replicas), disk.capacity - len(disk.replicas)
        state: DiskState = "failed" if self.failed else "full" if free <= 0 else "ok"
        return NodeStatus(
            name=self.name,
            disk_id=disk.disk_id,
            boot=self.seen.boot,
            state=state,
            reason="",
            bytes_total=0,
            bytes_free=0,
            chunks=used,
            transfers=0,
            bad=tuple(CorruptReplica(1, chunk_id) for chunk_id in sorted(disk.quarantined)),
            bad_count=len(disk.quarantined),
            missing=tuple(CorruptReplica(1, chunk_id) for chunk_id in sorted(self._missing)),
            nearly_full=used >= NEARLY_FULL * disk.capacity,
            short=len(self.under_replicated),
            short_dropped=self.under_replicated.dropped,
        )

    def _check_disk_id(self, disk_id: bytes) -> None:
        if disk_id != self.disk.disk_id:
            raise Refused("WrongDisk", f"the disk id in the request does not match the disk of {self.name}")

    def _check_writable(self, disk_id: bytes) -> None:
        self._check_disk_id(disk_id)
        if self.failed:
            raise Unavailable("DiskFailed", "the disk has failed")

    def _clear_replica_fault(self, chunk_id: bytes) -> None:
        self._missing.discard(chunk_id)
        self.disk.quarantined.discard(chunk_id)
        self.disk.damaged.discard(chunk_id)
