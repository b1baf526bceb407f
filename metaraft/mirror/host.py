"""A member's view of its host: the settings, the data drives, and which of these drives may store its mirror."""

import os
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path

import trio

from cluster.config import FILE_NAME, ChunkdConfig, Config, MemberConfig, load
from cluster.errors import Refused
from cluster.host_files import COPY_FILE
from cluster.local.hosts import local_nodes_only
from cluster.local.setup import encode_host_config_backup, host_config_files_version
from cluster.mirror_folders import MirrorFolder
from metaraft.journal.journal import Journal
from metaraft.mirror.drive import MirrorDrive, device_id_of
from metaraft.protocol.addresses import local_member_slots
from metaraft.rows.lookups import all_disks
from metaraft.rows.pause import is_paused
from metaraft.storage.applier import translate_disk_errors
from metaraft.storage.database import Store

DRIVE_SCAN_INTERVAL_S = 10.0
"""How often each data drive's free space and mirror folders are read, unless this process is sleeping."""

RESOLVE_INTERVAL_S = 60.0
"""How often the list of nodes on this host is determined again. A host name may fail to resolve at startup."""


class MirrorHost:
    """What the parts of `metaraft.mirror.keeper` know about the member and its host. `commit` returns the member's
    commit index."""

    def __init__(
        self, config: Config, node: MemberConfig, journal: Journal, store: Store, commit: Callable[[], int]
    ) -> None:
        """Blocks on the member's own drive, and raises OSError if that drive fails."""
        self.config = config
        self.slot, self.name = node.slot, node.name
        self.journal = journal
        self.store = store
        self.commit = commit
        self.folder = config.path(node.directory)
        self.device = device_id_of(self.folder)
        self.supports_repair = False
        self.version: object = None
        """Changes with the host's configuration and key files. It is None until they have been read."""
        self.local_slots = {node.slot}
        self.has_all_members = False
        self.setup = b""
        self.is_paused = True
        self.drives: dict[Path, MirrorDrive] = {}
        self.configured: set[tuple[str, Path]] = set()
        self.unread: set[MirrorDrive] = set()
        self.changed = trio.Event()
        """Set when the drives should be scanned again."""
        self._resolved: object = None
        self._disk_states: dict[str, str] = {}
        self._nodes: dict[str, bool] = {}  # whether each chunk daemon has a disk in use, keyed by the daemon's name

    @property
    def has_read_drives(self) -> bool:
        """Whether each data drive has been checked for mirrors, or has failed."""
        return not self.config.chunkd or (self.version is not None and not self.unread)

    @property
    def is_only_member(self) -> bool:
        return len(self.store.membership.assignments) == 1

    @property
    def registered_disk_ids(self) -> list[str]:
        """The ids of all disks in the metadata that are not removed."""
        return [disk_id for disk_id, state in self._disk_states.items() if state != "removed"]

    def wake_drive_monitors(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    async def read_settings(self, used: Collection[MirrorDrive]) -> list[MirrorDrive]:
        """Read the host's settings if they have changed, and return the new drives. `used` are the drives to which a
        mirror is being written."""
        membership = self.store.membership
        occasion = membership.index, trio.current_time() // RESOLVE_INTERVAL_S

        def read() -> tuple[object, Config, tuple[ChunkdConfig, ...], set[int]] | None:
            config, stamp, has_mirror = (
                self.config,
                host_config_files_version(self.config),
                any(map(self._needs_host_settings, used)),
            )
            if stamp != self.version or (has_mirror and not self.setup):
                # The file is probably being edited, so keep the previous configuration.
                with suppress(Refused, OSError):
                    if (found := load(Path(config.base, FILE_NAME))).cluster_id == config.cluster_id:
                        config, self.setup = found, encode_host_config_backup(found) if has_mirror else b""
            elif occasion == self._resolved:
                return None
            return stamp, config, local_nodes_only(config).chunkd, {self.slot, *local_member_slots(config, membership)}

        if (changed := await trio.to_thread.run_sync(read)) is None:
            return []
        self._resolved, is_changed = occasion, changed[0] != self.version
        self.version, self.config, disks, self.local_slots = changed
        self.has_all_members = membership.assignments.keys() <= self.local_slots
        # The paths are not resolved, because that would access the data drives.
        self.configured = {(node.name, self.config.unresolved_path(node.directory)) for node in self.config.chunkd}
        added = []
        for node in disks:
            if (folder := self.config.unresolved_path(node.directory)) not in self.drives:
                drive = self.drives[folder] = MirrorDrive(node.name, folder, self.config.cluster_id)
                self.unread.add(drive)
                added.append(drive)
            self.drives[folder].name = node.name
        if is_changed:
            self.wake_drive_monitors()
        return added

    async def read_disk_states(self) -> None:
        """Read the state of each disk from the metadata. Raises DiskFailed if the member's drive fails."""
        before = self._disk_states, self.is_paused
        with translate_disk_errors():
            disks, self.is_paused = await self.store.read(lambda rows: ([*all_disks(rows)], is_paused(rows)))
        self._disk_states = {one.disk_id.hex(): one.state for one in disks}
        self._nodes = {one.node: False for one in disks}
        self._nodes |= {one.node: True for one in disks if one.state != "removed"}
        if before != (self._disk_states, self.is_paused):
            self.wake_drive_monitors()

    def is_configured(self, drive: MirrorDrive) -> bool:
        return (drive.name, drive.folder) in self.configured

    def disk_state(self, drive: MirrorDrive) -> str:
        if not self.is_configured(drive):
            return "removed"
        return self._disk_states.get(drive.disk_id, "active")

    def is_disk_in_use(self, drive: MirrorDrive) -> bool:
        """Return whether the drive's disk is still in use in the cluster. If the drive has not been read yet, its disk
        id is unknown, so the daemon's name is used instead."""
        return self.disk_state(drive) != "removed" and self._nodes.get(drive.name, True)

    def may_store_mirror(self, drive: MirrorDrive) -> bool:
        may_share = self.supports_repair and self.has_all_members and self.slot == min(self.local_slots)
        return self.config.mirror.enabled and bool(drive.device) and (may_share or not self.is_members_own_drive(drive))

    def is_members_own_drive(self, drive: MirrorDrive) -> bool:
        return drive.device == self.device

    def failure_independence_rank(self, drive: MirrorDrive) -> int:
        """Rank how unlikely a disk is to be lost together with the member's files.

        Return 0 for a disk next to the member's folder, 1 for a disk elsewhere on the member's drive, and 2 for another
        drive.
        """
        return int(drive.resolved.parent != self.folder.parent) if self.is_members_own_drive(drive) else 2

    def _needs_host_settings(self, drive: MirrorDrive) -> bool:
        """Return whether a metadata mirror on this drive should include the host's settings. Blocks.

        The settings are left out where possible, because encrypting them loads megabytes of modules. They are useless
        in a mirror on the member's drive if the member's files, or their copies in another folder of `trilith server`,
        are next to that mirror, because all would be lost together.
        """
        distance = self.failure_independence_rank(drive)
        return distance == 2 or (distance == 1 and not os.path.exists(drive.resolved.parent / COPY_FILE))

    def slots_with_mirror_on_drive(self, drive: MirrorDrive) -> frozenset[int]:
        return frozenset(one.slot for one in drive.known_mirror_folders if one.cluster_id == self.config.cluster_id)

    def is_own_mirror(self, folder: MirrorFolder) -> bool:
        return (folder.cluster_id, folder.slot) == (self.config.cluster_id, self.slot)
