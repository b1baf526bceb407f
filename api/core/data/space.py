"""One API process's cached view of the chunk store: the metadata revision, the revision up to which garbage may be
collected, and the disks.

The view may be slightly out of date, which is safe. Each chunk is written with the cached revision (`seen`), which only
has to be a lower bound of the current revision. If it is too old, the metadata commit refuses the disk's
acknowledgement. The commit also decides which disks count towards durability.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress

import trio
from msgspec.structs import replace

from cluster.config import ChunkdConfig, Config, parse_address
from cluster.errors import Refused, TrilithError
from cluster.local.copied import is_marked_as_copy
from cluster.local.standby import is_standby
from cluster.ports import routable_host_of
from metaraft.protocol.client import Metadata
from metaraft.protocol.model import Disk, SpaceInfo
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.standbys import WAITING_REASON

METADATA_SHARE = 0.9
"""The fraction of `metadata_deadline_s` that a request's metadata calls may use.

The remaining time lets an error reach the client before the deadline.
"""

PAUSE_POLL_S = 1.0
"""How often background work that is paused with the cluster checks whether the cluster has been resumed."""


def disks_in_use(info: SpaceInfo) -> list[Disk]:
    """Return the registered disks that have not been removed."""
    return [disk for disk in info.disks if disk.state != "removed"]


def disks_missing_after_restore(info: SpaceInfo, config: Config) -> list[Disk]:
    """Return the disks of a restored cluster that no host has brought back online yet."""
    configured = {word for node in config.chunkd for word in (node.name, node.disk_id)}
    return [
        one for one in disks_in_use(info) if not one.address and configured.isdisjoint((one.node, one.disk_id.hex()))
    ]


def host_of_disk(disk: Disk) -> str:
    """Return the host in a disk's registered address, or an empty string if the disk is reachable only from its own
    machine."""
    with suppress(Refused):  # the disk has no address, or an invalid address
        return routable_host_of(parse_address(disk.address))
    return ""


class SpaceView:
    """Caches the metadata's `SpaceInfo` (revision and disks), and refreshes it when it is older than
    `timings.space_age_s`.

    Concurrent readers share one query. Each reader has its own deadline, so that while there is no leader, the first
    readers in the queue do not use up the time of the others.
    """

    def __init__(self, meta: Metadata, config: Config) -> None:
        self._meta = meta
        self._config = config
        self._timings = config.timings
        self._info: SpaceInfo | None = None
        self.was_read = False
        self._disks_version = 0
        self._read_at = float("-inf")
        self._lock = trio.Lock()
        self.is_standby = is_standby(config.base)
        self.why_not_primary = "this server is a standby, which serves no clients" * self.is_standby
        """The reason why this site must not serve clients, as of the last read, or the empty string."""

    async def read(self, *, since: float | None = None, deadline: float | None = None, trace_id: str = "") -> SpaceInfo:
        """Return the metadata revision and the registered disks (`SpaceInfo`) as of `since` (on trio's clock) or later.
        By default, the result may be up to `space_age_s` old.

        Raises Unavailable if the metadata does not respond before `deadline`, which defaults to the deadline of a
        request that starts now.
        """
        now = trio.current_time()
        oldest = now - self._timings.space_age_s if since is None else since
        if deadline is None:
            deadline = now + METADATA_SHARE * self._timings.metadata_deadline_s
        if (known := self._cached_info_if_fresh(oldest)) is not None:
            return known
        with trio.move_on_at(deadline) as waiting:
            await self._lock.acquire()
        # The deadline has passed. Send the query anyway, so that the metadata client's error says why: no quorum, or a
        # busy leader.
        if waiting.cancelled_caught:
            return (await self._meta.read(GetSpace(), deadline=deadline, trace_id=trace_id)).space
        try:
            if (known := self._cached_info_if_fresh(oldest)) is not None:
                return known
            began = trio.current_time()
            found = await self._meta.read(GetSpace(self._disks_version), deadline=deadline, trace_id=trace_id)
            info = found.space
            if self._info is not None and 0 < found.disks_version == self._disks_version:
                info = replace(info, disks=self._info.disks)
            if (self._info is None or self._info.paused) and is_marked_as_copy(self._config):
                info = replace(info, paused=True)
            self._info, self._disks_version, self._read_at = info, found.disks_version, began
            self.was_read = True
            if not self.is_standby:
                replaced = info.fenced_by and "a standby has replaced this site, which serves no clients"
                self.why_not_primary = replaced or WAITING_REASON * bool(info.awaited_standbys)
            return info
        finally:
            self._lock.release()

    def recent_info(self, now: float) -> SpaceInfo | None:
        """Return the result of `read` if that needs no query at the time `now`, and otherwise None."""
        return self._info if self._read_at >= now - self._timings.space_age_s else None

    @property
    def awaits_standbys(self) -> bool:
        """Whether this site serves no clients until the calls of a standby have decided which site is the primary."""
        if self._info is None or self.is_standby:
            return False
        return self._info.is_handing_over if self._info.fenced_by else bool(self._info.awaited_standbys)

    @property
    def level(self) -> int:
        """The cluster's feature level at the last read, or 0 if it is unknown."""
        return 0 if self._info is None else self._info.level

    async def is_paused(self) -> bool:
        """Return whether the cluster waits for `trilith resume`, or is not the primary.

        A resumed cluster never pauses again, so the metadata is not read after that. Raises Unavailable if the metadata
        does not respond.
        """
        is_restored = (self._info is None or self._info.paused) and (await self.read()).paused
        return is_restored or bool(self.why_not_primary)

    async def wait_until_cluster_resumed(self) -> None:
        """Wait until the cluster is known not to be paused. A cluster that was restored or copied is paused until
        `trilith resume`."""
        while True:
            with suppress(TrilithError):
                if not await self.is_paused():
                    return
            await trio.sleep(PAUSE_POLL_S)

    def _cached_info_if_fresh(self, oldest: float) -> SpaceInfo | None:
        return self._info if self._read_at >= oldest else None


# ---- the disk of a chunk daemon
#
# The configuration names a daemon's first disk. A replacement disk has a new id, which `trilith disk replace` registers
# in the metadata under the daemon's name. Daemons that were added later are found through their registered disks.


def is_disk_in_use(info: SpaceInfo, disk_id: bytes) -> bool:
    """Return whether a disk is registered and has not been removed or replaced."""
    return any(disk.disk_id == disk_id for disk in disks_in_use(info))


def disks_of_node(info: SpaceInfo, node: str, first: bytes) -> list[Disk]:
    """Return the disks in use that belong to a chunk daemon.

    `first` is the id of the daemon's disk in the configuration. If that disk is in use, it is the only result.
    Otherwise the result is the disks that are registered in the metadata under the daemon's name.
    """
    used = disks_in_use(info)
    return [disk for disk in used if disk.disk_id == first] or [disk for disk in used if disk.node == node]


def was_removed(info: SpaceInfo, node: str, first: bytes) -> bool:
    """Return whether a daemon's disk was removed without a replacement."""
    return any(disk.disk_id == first for disk in info.disks) and not disks_of_node(info, node, first)


def unconfigured_daemons(
    info: SpaceInfo, configured: Mapping[str, ChunkdConfig], removed_daemons: Mapping[str, ChunkdConfig]
) -> Iterator[ChunkdConfig]:
    """Yield the daemons that have a disk in use but are not `configured`, each name only once.

    `removed_daemons` contains the daemons that were configured and later removed. If such a daemon has a disk again, it
    keeps its configured address unless the disk specifies another address.
    """
    first = {bytes.fromhex(node.disk_id) for node in configured.values()}
    names = set(configured)
    for disk in info.disks:
        before = removed_daemons.get(disk.node)
        where = disk.address or ("" if before is None else before.dial or before.listen)
        if disk.state != "removed" and where and disk.node not in names and disk.disk_id not in first:
            names.add(disk.node)
            yield ChunkdConfig(
                name=disk.node,
                disk_id=disk.disk_id.hex(),
                listen=where,
                directory="",
                zone=disk.zone,
                weight=disk.weight,
            )


def may_register_disk_automatically(info: SpaceInfo, node: str, first: bytes, disk_id: bytes) -> bool:
    """Return whether an unknown disk may be registered without an operator, which is the case if it does not replace
    another disk."""
    if any(disk.disk_id == first for disk in info.disks):
        return False
    return disk_id == first or not disks_of_node(info, node, first)


def is_disk_down_too_long(disk: Disk, state_time_ms: int, absent_after_s: float) -> bool:
    """Return whether a disk's daemon has been down for so long that repair recreates its replicas on other disks."""
    return disk.down_since_ms is not None and disk.down_since_ms <= state_time_ms - absent_after_s * 1000
