"""The durability rule: on which sets of disks a chunk survives the loss of any one zone. Does no I/O.

The writer, the state machine, the steward and the disk commands all use `Zones`.

Rules:

* A cluster has the zones of all its disks that were not removed. The zone of a disk that is down, full, draining or
  without weight still counts, so that no failure weakens the rule.
* With three zones or more, a chunk must survive the loss of any one zone.
* With fewer zones, each disk counts as a zone of its own. Otherwise the loss of one of two zones would stop all writes.
  A writer still waits for both of two zones while both work (`api.core.data.chunk_upload`).
* A scheme with a single copy survives no loss, and needs only its one disk.
* A stripe survives a loss if k distinct fragments remain. Several fragments may share a disk while others are down.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Self

from metaraft.protocol.model import Disk, ErasureCoded, Scheme

ZONES_MIN = 3
"""The minimum number of zones in the cluster at which a chunk is required to survive the loss of an entire zone."""

ZONES_LEVEL = 3
"""The feature level from which the state machine checks zones for durability. Older releases count only disks."""


class Zones:
    """The failure zones of a cluster. `by_disk` maps the id of each disk in use to its zone, and `pools` to its
    pool if that is not 0.

    In all methods, `holders` may repeat a disk, and disks that are not in use are ignored.
    """

    def __init__(
        self, by_disk: Mapping[bytes, str], pools: Mapping[bytes, int] | None = None, zones_min: int = ZONES_MIN
    ) -> None:
        self.by_disk = by_disk
        self._pools = pools or {}
        self.count = len(set(by_disk.values()))
        self._has_enough_zones = self.count >= zones_min
        self._zone_counts: dict[int, int] = {}  # number of zones, keyed by disk pool

    @classmethod
    def from_disks(cls, disks: Iterable[Disk]) -> Self:
        """Build the zones from the registered disks, ignoring removed disks."""
        used = [disk for disk in disks if disk.state != "removed"]
        return cls({disk.disk_id: disk.zone for disk in used}, {disk.disk_id: disk.pool for disk in used if disk.pool})

    def pool_disk_ids(self, pool: int) -> Set[bytes]:
        """Return the ids of the disks on which the chunks of a pool belong. A pool without disks uses the disks of pool
        0."""
        own = {disk_id for disk_id, number in self._pools.items() if number == pool}
        return own or self.by_disk.keys() - self._pools.keys()

    def is_durable(self, scheme: Scheme, holders: Iterable[bytes]) -> bool:
        """Return whether a chunk on these disks may be acknowledged: they form a write quorum, and the chunk survives
        the loss of any zone.

        For an erasure-coded scheme, return whether a writer that has only these disks can make a stripe durable.
        """
        counted = self.by_disk.keys() & holders
        return len(counted) >= scheme.write_quorum and (scheme.disks == 1 or self.survives_zone_loss(counted))

    def is_stored_durably(self, scheme: Scheme, holders: Sequence[Iterable[bytes]]) -> bool:
        """Return whether a stored chunk is durable. `holders` has one entry with the disks of its replicas, or one
        entry for each fragment."""
        if isinstance(scheme, ErasureCoded):
            return self.is_stripe_durable(scheme, holders)
        return self.is_durable(scheme, holders[0])

    def survives_domain_loss(self, scheme: Scheme, holders: Sequence[Iterable[bytes]]) -> bool:
        """Return whether a stored chunk stays readable after the loss of any one failure domain. `holders` is as in
        `is_stored_durably`, which is also true for a single copy, and also requires a write quorum."""
        if isinstance(scheme, ErasureCoded):
            return self.is_stripe_durable(scheme, holders)
        return self.survives_zone_loss(holders[0])

    def survives_zone_loss(self, holders: Iterable[bytes]) -> bool:
        """Return whether at least one replica on these disks survives the loss of any one zone."""
        counted = self.by_disk.keys() & holders
        return len(self._zones_of_disks(counted) if self._has_enough_zones else counted) > 1

    def is_stripe_durable(self, scheme: ErasureCoded, holders: Sequence[Iterable[bytes]]) -> bool:
        """Return whether k distinct fragments survive the loss of any one zone. `holders` has the disks of each
        fragment.

        Counting k + 1 acknowledgements would not be enough. With 4+2 on three hosts, the loss of one host can reduce
        five fragments to three.
        """
        return self.worst_failure_domain_loss(holders)[1] >= scheme.k

    def worst_failure_domain_loss(self, holders: Sequence[Iterable[bytes]]) -> tuple[str | bytes, int]:
        """Return the failure domain whose loss leaves the fewest distinct fragments of a stripe, and the number of
        fragments left."""
        domains = [{self.failure_domain(disk_id) for disk_id in disks if disk_id in self.by_disk} for disks in holders]
        only_in = Counter(domain for some in domains if len(some) == 1 for domain in some)
        worst, lost = max(only_in.items(), key=lambda item: item[1], default=("", 0))
        return worst, sum(map(bool, domains)) - lost

    def failure_domain(self, disk_id: bytes) -> str | bytes:
        """Return the failure domain of a disk: its zone, or the disk itself if the cluster has too few zones."""
        return self.by_disk[disk_id] if self._has_enough_zones else disk_id

    def can_store_stripe(self, scheme: ErasureCoded, disk_ids: Iterable[bytes]) -> bool:
        """Return whether these disks can store a complete, durable stripe, with one fragment per disk and at most m per
        zone."""
        return self.storable_fragments_max(scheme, disk_ids) >= scheme.disks

    def storable_fragments_max(self, scheme: ErasureCoded, disk_ids: Iterable[bytes]) -> int:
        """Return how many fragments of a durable stripe these disks can store, with one fragment per disk and at most m
        per zone."""
        per_domain = Counter(map(self.failure_domain, self.by_disk.keys() & disk_ids))
        return sum(min(disks, scheme.m) for disks in per_domain.values())

    def has_avoidable_zone_sharing(self, scheme: Scheme, holders: Iterable[bytes]) -> bool:
        """Return whether replicas of a chunk share a zone although its pool has an unused zone.

        A missing replica is assumed to go to a new zone, because the last replicas of a new chunk arrive after its
        commit.
        """
        counted = self.by_disk.keys() & holders
        missing = max(0, scheme.disks - len(counted))
        if scheme.pool not in self._zone_counts:
            self._zone_counts[scheme.pool] = len(
                self._zones_of_disks(self.by_disk.keys() & self.pool_disk_ids(scheme.pool))
            )
        return len(self._zones_of_disks(counted)) + missing < min(scheme.disks, self._zone_counts[scheme.pool])

    def _zones_of_disks(self, disk_ids: Iterable[bytes]) -> set[str]:
        return set(map(self.by_disk.__getitem__, disk_ids))
