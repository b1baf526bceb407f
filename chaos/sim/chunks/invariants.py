"""Invariants of replicas and references, checked after each step that could break one.

* A disk that the metadata lists for a referenced chunk (a holder) stores the chunk, unless an injected fault destroyed
  that replica.
* Each referenced chunk has an intact replica, and loses a holder only if the disk was removed or enough other holders
  are left.
* With three zones or more, a chunk has holders in two zones when a client's command references it, and after it has
  lost a holder that is still in use.
* The reference count of a chunk is the number of references to it.

After all faults have stopped, the cluster must settle: each chunk is on the disks that placement selects, all its
replicas are intact, and the disks store nothing else.
"""

from collections import Counter
from collections.abc import Iterable

from chaos.sim.chunks.daemon import Disk
from chaos.sim.chunks.world import World
from cluster.placement import rank_disks
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.objects import CopyObject, PutObject
from metaraft.protocol.commands.uploads import CopyPart, PutPart
from metaraft.protocol.model import Chunk, ChunkRef, DeleteMarker, Part, Parts, parse_scheme
from metaraft.protocol.model import Disk as DiskRow
from metaraft.rows.lookups import (
    all_disks,
    decode_chunk,
    decode_part_chunks,
    decode_part_head,
    decode_trash,
    decode_usage,
    decode_version,
)
from metaraft.rows.memory import MemoryRows
from metaraft.rows.quotas import find_quota_errors
from metaraft.rows.schema import (
    CHUNK_ID_BYTES,
    SCHEME_BYTES,
    VERSION_HEAD_BYTES,
    Kind,
    prefix_range_end,
    scheme_bytes,
    space_key,
)

type _Counts = Counter[tuple[bytes, bytes]]


class InvariantChecker:
    """Checks the invariants of replicas by comparing the simulated disks with the chunk rows of the metadata."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.disks: dict[bytes, Disk] = {}
        """All disks that ever existed."""
        self.registered: dict[bytes, DiskRow] = {}
        """The metadata rows of the disks that have not been removed, by disk id."""
        self.rows: dict[bytes, dict[bytes, Chunk]] = {}
        """The metadata rows of the chunks, keyed by chunk id and then by redundancy scheme."""

    def on_rows_changed(self, rows: MemoryRows, keys: Iterable[bytes], command: AnyCommand) -> None:
        """Check the invariants after a command has changed the chunk rows or disk rows with these keys."""
        referenced = []
        for key in keys:
            if key[0] == Kind.DISK:
                self._on_disks_changed(rows)
                continue
            chunk_id, scheme = key[-CHUNK_ID_BYTES:], key[-CHUNK_ID_BYTES - SCHEME_BYTES : -CHUNK_ID_BYTES]
            value = rows.get(key)
            if value is None:
                self._forget_chunk_row(chunk_id, scheme)
                continue
            chunk = decode_chunk(value)
            schemes = self.rows.setdefault(chunk_id, {})
            before = schemes.get(scheme)
            schemes[scheme] = chunk
            if chunk.count:
                referenced.append((chunk_id, scheme, before, chunk))
        # The invariant checks run only after all rows are updated, because an erasure-coded stripe consists of several
        # rows.
        for chunk_id, scheme, before, chunk in referenced:
            self._check_chunk(chunk_id, chunk)
            if isinstance(command, PutObject | PutPart | CopyObject | CopyPart):
                self._check_zones(chunk_id, chunk, "acknowledged")
            if before is not None and before.count and before.holders != chunk.holders:
                self._check_dropped_replicas(chunk_id, parse_scheme(scheme).disks, before, chunk)

    def _forget_chunk_row(self, chunk_id: bytes, scheme: bytes) -> None:
        schemes = self.rows.get(chunk_id)
        if schemes is not None:
            schemes.pop(scheme, None)
            if not schemes:
                del self.rows[chunk_id]

    def _on_disks_changed(self, rows: MemoryRows) -> None:
        before = self.registered
        self.registered = {disk.disk_id: disk for disk in all_disks(rows) if disk.state != "removed"}
        if before.keys() != self.registered.keys():
            self.check_all_chunks()

    def on_replica_deleted(self, disk: Disk, chunk_id: bytes) -> None:
        """Check the invariants of a chunk after a daemon has deleted one of its replicas."""
        self._world.counts["deleted replicas"] += 1
        for chunk in self.rows.get(chunk_id, {}).values():
            if chunk.count:
                self._check_chunk(chunk_id, chunk)

    def check_all_chunks(self) -> None:
        """Check every referenced chunk."""
        for chunk_id, schemes in self.rows.items():
            for chunk in schemes.values():
                if chunk.count:
                    self._check_chunk(chunk_id, chunk)

    def _check_chunk(self, chunk_id: bytes, chunk: Chunk) -> None:
        is_good = False
        for disk_id in chunk.holders:
            disk = self.disks[disk_id]
            good = disk.replicas.get(chunk_id)
            is_good = is_good or (good is True and not disk.lost)
            if good is None and disk_id in self.registered and not disk.lost and chunk_id not in disk.damaged:
                self._world.fail(
                    "dangling reference",
                    f"disk {disk_id.hex()[:4]} lacks chunk {chunk_id.hex()[:8]}, "
                    f"although the metadata lists it there: {chunk}",
                )
        if not is_good:
            self._check_chunk_durability(chunk_id, chunk)

    def _check_chunk_durability(self, chunk_id: bytes, chunk: Chunk) -> None:
        if not self.is_chunk_readable(chunk_id):
            self._world.fail("durability", f"no intact replica of chunk {chunk_id.hex()[:8]} is left: {chunk}")

    def _check_dropped_replicas(self, chunk_id: bytes, copies: int, before: Chunk, after: Chunk) -> None:
        dropped = self.registered.keys() & set(before.holders).difference(after.holders)
        if dropped and len(self.registered.keys() & set(after.holders)) < copies:
            self._world.fail(
                "holders",
                f"chunk {chunk_id.hex()[:8]} has too few replicas after it was dropped from "
                f"{_format_disk_ids(dropped)}: before {before}, after {after}",
            )
        if dropped:
            self._check_zones(chunk_id, after, "left")

    def _check_zones(self, chunk_id: bytes, chunk: Chunk, how: str) -> None:
        held = {disk.zone for disk in self.registered.values() if disk.disk_id in chunk.holders}
        if len(held) < 2 and len({disk.zone for disk in self.registered.values()}) >= 3:
            self._world.fail(
                "zones", f"chunk {chunk_id.hex()[:8]} was {how} with replicas only in zone {', '.join(held)}: {chunk}"
            )

    def disks_with_intact_replica(self, chunk_id: bytes) -> list[bytes]:
        """Return the ids of the disks that store an intact replica of the chunk."""
        return [disk.disk_id for disk in self.disks.values() if disk.replicas.get(chunk_id) and not disk.lost]

    def is_chunk_readable(self, chunk_id: bytes) -> bool:
        """Return whether the chunk's data can still be read from the disks."""
        return bool(self.disks_with_intact_replica(chunk_id))

    def is_needed(self, disk_id: bytes, chunk_id: bytes) -> bool:
        """Return whether the product relies on this replica, because no other disk that the metadata lists has an
        intact one."""
        others = set(self.disks_with_intact_replica(chunk_id)) & self.registered.keys() - {disk_id}
        return any(others.isdisjoint(chunk.holders) for chunk in self.rows.get(chunk_id, {}).values() if chunk.count)

    # ---- checks at the end of a run

    def check_reference_counts(self, rows: MemoryRows) -> None:
        """Recount all chunk references and objects, and compare the results with the stored reference counts and
        usage."""
        counts: _Counts = Counter()
        usage: Counter[bytes] = Counter()
        objects: Counter[bytes] = Counter()
        for key, value in rows.items():
            match key[0]:
                case Kind.VERSION:
                    version = decode_version(value)
                    if isinstance(version.body, Parts):
                        _count_part_references(counts, version.body.parts)
                    if not isinstance(version.body, DeleteMarker):
                        bucket = key[1:VERSION_HEAD_BYTES]
                        usage[bucket] += version.size
                        objects[bucket] += 1
                case Kind.TRASH:
                    _count_part_references(counts, decode_trash(value).parts)
                case Kind.PART_CHUNKS:
                    head = rows.get(bytes([Kind.PART]) + key[1:])
                    assert head is not None, "a part has a row for its chunks, but no header row"
                    _count_chunk_references(
                        counts, scheme_bytes(decode_part_head(head).scheme), decode_part_chunks(value)
                    )
        found = self._stored_reference_counts(rows)
        if found != dict(counts):
            wrong = sorted(key[1].hex()[:8] for key in found.keys() | counts.keys() if found.get(key, 0) != counts[key])
            self._world.fail("reference counts", f"the reference counts of {len(wrong)} chunks are wrong: {wrong[:5]}")
        for key, value in rows.items():
            if key[0] == Kind.BUCKET_USAGE:
                counted = decode_usage(value)
                if (counted.bytes, counted.objects) != (usage[key[1:]], objects[key[1:]]):
                    self._world.fail(
                        "usage", f"the stored bucket usage is {counted}, but the bucket has {objects[key[1:]]} objects"
                    )
        for fault in find_quota_errors(rows, 1):
            self._world.fail("usage", fault)

    def _stored_reference_counts(self, rows: MemoryRows) -> dict[tuple[bytes, bytes], int]:
        """Return the stored reference count of each referenced chunk, by redundancy scheme and chunk id."""
        return {
            (scheme, chunk_id): chunk.count
            for chunk_id, schemes in self.rows.items()
            for scheme, chunk in schemes.items()
            if chunk.count
        }

    def _placement_disks(self, chunk_id: bytes, scheme: bytes) -> Iterable[bytes]:
        """Return the ids of the disks that placement selects for the chunk."""
        active = [disk for disk in self.registered.values() if disk.state == "active"]
        return [disk.disk_id for disk in rank_disks(chunk_id, active)[: parse_scheme(scheme).disks]]

    def why_not_in_final_state(self, rows: MemoryRows) -> str | None:
        """Describe how the cluster still differs from its expected final state (each chunk intact on the right disks,
        and no garbage), or return None if it does not differ."""
        for kind in (Kind.TRASH, Kind.ZERO, Kind.CONVERSION, Kind.UPLOAD):
            start = space_key(1, kind)
            if rows.first(start, prefix_range_end(start)) is not None:
                return f"the metadata still has {kind.name} rows"
        wanted: dict[bytes, set[bytes]] = {disk_id: set() for disk_id in self.registered}
        for chunk_id, schemes in self.rows.items():
            for scheme, chunk in schemes.items():
                home = set(self._placement_disks(chunk_id, scheme))
                holders = self.registered.keys() & set(chunk.holders)
                if holders != home:
                    return (
                        f"chunk {chunk_id.hex()[:8]} is on {_format_disk_ids(holders)}, "
                        f"but belongs on {_format_disk_ids(home)}"
                    )
                for disk_id in home:
                    wanted[disk_id].add(chunk_id)
        for disk_id, chunks in wanted.items():
            disk = self.disks[disk_id]
            if disk.quarantined:
                return f"disk {disk_id.hex()[:4]} has {len(disk.quarantined)} replicas in quarantine"
            if bad := [chunk_id for chunk_id, good in disk.replicas.items() if not good]:
                return f"disk {disk_id.hex()[:4]} has {len(bad)} corrupt replicas"
            if leaked := disk.replicas.keys() - chunks:
                return f"disk {disk_id.hex()[:4]} has {len(leaked)} replicas that the metadata does not list"
            if missing := chunks - disk.replicas.keys():
                return f"disk {disk_id.hex()[:4]} is missing {len(missing)} replicas"
        return None


def _count_part_references(counts: _Counts, parts: Iterable[Part]) -> None:
    for part in parts:
        _count_chunk_references(counts, scheme_bytes(part.scheme), part.chunks)


def _count_chunk_references(counts: _Counts, scheme: bytes, refs: Iterable[ChunkRef]) -> None:
    for ref in refs:
        counts[scheme, ref.chunk_id] += 1


def _format_disk_ids(disks: Iterable[bytes]) -> str:
    return ", ".join(sorted(disk_id.hex()[:4] for disk_id in disks)) or "no disk"
