"""The chunk space as one API process knows it: revision, horizon, disks.

This knowledge may be slightly old, which is safe. A revision that was read is a lower bound of the present one, and the
`seen` of an acknowledgement claims no more than that. At worst the commit refuses the acknowledgement. The commit also
decides which disks count.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress

import trio
from msgspec.structs import replace

from cluster.config import ChunkdConfig, Config, address
from cluster.errors import Refused, TrilithError
from cluster.ports import host_of
from metaraft.protocol.client import Metadata
from metaraft.protocol.model import Disk, SpaceInfo
from metaraft.protocol.queries.chunks import GetSpace

METADATA_SHARE = 0.9
"""Share of `metadata_deadline_s` that a request's metadata calls may take.

The rest lets an error reach the client in time.
"""

PAUSE_POLL_S = 1.0
"""How often paused work looks whether the cluster was resumed."""


def disks_in_use(info: SpaceInfo) -> list[Disk]:
    """The registered disks that were not removed."""
    return [disk for disk in info.disks if disk.state != "removed"]


def awaited_disks(info: SpaceInfo, config: Config) -> list[Disk]:
    """The disks of a restored cluster that no host has brought back yet."""
    configured = {word for node in config.chunkd for word in (node.name, node.disk_id)}
    return [
        one for one in disks_in_use(info) if not one.address and configured.isdisjoint((one.node, one.disk_id.hex()))
    ]


def host_of_disk(disk: Disk) -> str:
    """The host in the registered address of a disk; empty if only its own machine reaches it."""
    with suppress(Refused):  # no address, or an invalid one
        return host_of(address(disk.address))
    return ""


class SpaceView:
    """A cache of the space, read again when it is older than `timings.space_age_s`.

    Concurrent readers share one query. Each reader has its own deadline, so that while there is no leader the first
    readers in the queue do not use up the time of the others.
    """

    def __init__(self, meta: Metadata, config: Config) -> None:
        self._meta = meta
        self._timings = config.timings
        self._info: SpaceInfo | None = None
        self._disks_version = 0
        self._read_at = float("-inf")
        self._lock = trio.Lock()

    async def read(self, *, since: float | None = None, deadline: float | None = None, trace_id: str = "") -> SpaceInfo:
        """The space as of `since` (trio clock) or later; by default as of at most `space_age_s` ago.

        Raises Unavailable when the metadata does not respond before `deadline` (default: that of a request made now).
        """
        now = trio.current_time()
        oldest = now - self._timings.space_age_s if since is None else since
        if deadline is None:
            deadline = now + METADATA_SHARE * self._timings.metadata_deadline_s
        if (known := self._known(oldest)) is not None:
            return known
        with trio.move_on_at(deadline) as waiting:
            await self._lock.acquire()
        if waiting.cancelled_caught:  # the client knows whether there is no quorum or the leader is busy
            return (await self._meta.read(GetSpace(), deadline=deadline, trace_id=trace_id)).space
        try:
            if (known := self._known(oldest)) is not None:
                return known
            began = trio.current_time()
            found = await self._meta.read(GetSpace(self._disks_version), deadline=deadline, trace_id=trace_id)
            info = found.space
            if self._info is not None and 0 < found.disks_version == self._disks_version:
                info = replace(info, disks=self._info.disks)
            self._info, self._disks_version, self._read_at = info, found.disks_version, began
            return info
        finally:
            self._lock.release()

    @property
    def level(self) -> int:
        """The feature level at the last read; 0 if it is unknown."""
        return 0 if self._info is None else self._info.level

    async def is_paused(self) -> bool:
        """Whether the cluster waits for `trilith resume`. A pause never returns, so this reads nothing after its end.
        Raises Unavailable."""
        return (self._info is None or self._info.paused) and (await self.read()).paused

    async def wait_resumed(self) -> None:
        """Return once the cluster is known not to be paused."""
        while True:
            with suppress(TrilithError):
                if not await self.is_paused():
                    return
            await trio.sleep(PAUSE_POLL_S)

    def _known(self, oldest: float) -> SpaceInfo | None:
        return self._info if self._read_at >= oldest else None


# ---- the disk of a chunk daemon
#
# The configuration names a daemon's first disk. A replacement disk has a new id, which `trilith disk replace` registers
# in the metadata under the daemon's name. Daemons that were added later are found through their registered disks.


def in_use(info: SpaceInfo, disk_id: bytes) -> bool:
    """Whether the disk is registered, and was not removed or replaced."""
    return any(disk.disk_id == disk_id for disk in disks_in_use(info))


def disks_of_node(info: SpaceInfo, node: str, first: bytes) -> list[Disk]:
    """The daemon's disks in use.

    That is the configured disk `first` if it is in use, and otherwise the disks that are registered under the daemon's
    name.
    """
    used = disks_in_use(info)
    return [disk for disk in used if disk.disk_id == first] or [disk for disk in used if disk.node == node]


def was_removed(info: SpaceInfo, node: str, first: bytes) -> bool:
    """Whether the daemon's disk was removed without a replacement."""
    return any(disk.disk_id == first for disk in info.disks) and not disks_of_node(info, node, first)


def added_daemons(
    info: SpaceInfo, configured: Mapping[str, ChunkdConfig], returned: Mapping[str, ChunkdConfig]
) -> Iterator[ChunkdConfig]:
    """The daemons that have a disk in use but are not `configured`, each name once.

    `returned` has the daemons that were configured and then removed. If one of them has a disk again, it keeps its
    configured address unless the disk names another.
    """
    first = {bytes.fromhex(node.disk_id) for node in configured.values()}
    names = set(configured)
    for disk in info.disks:
        before = returned.get(disk.node)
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


def may_register(info: SpaceInfo, node: str, first: bytes, disk_id: bytes) -> bool:
    """Whether an unknown disk can be registered without an operator, because it replaces no other."""
    if any(disk.disk_id == first for disk in info.disks):
        return False
    return disk_id == first or not disks_of_node(info, node, first)


def is_absent(disk: Disk, state_time_ms: int, absent_after_s: float) -> bool:
    """Whether the disk's daemon has been down for so long that repair recreates its replicas elsewhere."""
    return disk.down_since_ms is not None and disk.down_since_ms <= state_time_ms - absent_after_s * 1000
