"""All folders on which a host runs, and the single current version of its configuration and key files. All methods
block.

* No folder is the primary. The current version is the newest `cluster.copy`, together with the changes that somebody
  has made to the plain files in any folder.
* The folder of a fork (see `forks`) is neither used nor changed. A cluster key is dropped only if it was removed in
  this host's own history.
* The processes run from `base`. That is the given folder if there is only one and it can contain sockets, and otherwise
  a temporary work folder. A server on a spinning drive uses a work folder too, because its processes keep reading from
  `base`.
* `trilith up` has one folder, keeps no `cluster.copy` unless the folder already has one, and reads the paths of its
  disks from `cluster.toml`.
"""

import os
import re
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from api.client.known_clusters import remember_cluster
from api.host.folders import forks
from api.host.folders.failover import contents_after_failover, require_no_outdated_member
from api.host.folders.folder import CANCELLED_FILE, HostFolder
from api.host.folders.mount_records import describe_missing_mount, record_mount
from api.host.folders.node_locations import FolderContents, NodePlacement, Server, is_new_drive, locate_nodes
from api.host.folders.own_files import (
    CLUSTER_KEY,
    KEYS,
    Files,
    HostFilesCopy,
    config_from_files,
    drops_all_cluster_keys,
    is_damaged,
    is_deleted_on_purpose,
    parse_cluster_keys,
    read_host_files,
    wrap_like_host,
    write_or_delete_file,
)
from api.host.folders.work import open_work_folder, set_link, set_work_folder_links
from cluster.config import FILE_NAME, MISSING_FOLDER, Config, load
from cluster.disk import is_read_only, write_file
from cluster.errors import Refused, TrilithError, Unavailable, suppress_refused
from cluster.host_files import CHOICES_FILE, LAYOUT_FILE, STANDBY_FILE, WRAPPED_FILES
from cluster.local.endpoints import read_endpoints
from cluster.local.hints import recover_command, trilith_executable
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.local.sections import Document, edit_config
from cluster.local.server_layout import ServerLayout, current_choices, decode_choices, decode_layout
from cluster.local.standby import decode_standby_record, is_standby
from cluster.local.supervisor import hold_supervisor_pid_file, remove_new_folders_on_failure
from cluster.local.takeover import enclosing_minio_folder
from cluster.master_key import require_master_keys
from cluster.planner.model import Choices
from cluster.work_folder import (
    DRIVES_FILE,
    HOME_LINK,
    RUN_NAME,
    STALLED_DRIVE_REMEDY,
    FolderFinding,
    ServerFolder,
    folder_path_hash,
    is_work_folder,
    server_folders,
)

HANG_TIMEOUT_S = 5.0
"""The timeout for one access to a folder. After that, the host continues without the folder until it responds."""

SPIN_UP_TIMEOUT_S = 60.0
"""How long a starting host waits for folders that it cannot do without. Their drives may have to spin up."""

KEYS_REMAIN = ". The server's keys could not be deleted from it, so wipe the drive or rotate the keys"

_FORK_DESCRIPTION = "a copy of this server that has run on its own"

# This must match the folder names that `cluster.local.create.socket_folder` generates.
_SHARED_SOCKETS = re.compile(r"^unix:/.*/trilith-[0-9]+-[0-9a-f]{12}/")


class FolderSet(ExitStack):
    """The folders of a host. Holds their locks until the context exits.

    `check` is called for each folder, and raises Refused if the folder must not be used.
    """

    def __init__(self, paths: Sequence[Path], *, is_server: bool, check: Callable[[Path], None]) -> None:
        super().__init__()
        self.folders = [HostFolder(path) for path in paths]
        self.is_server = self.keeps_copies = is_server
        self.base = self.home = paths[0]
        self._check = check
        self._root_device = str(os.stat("/").st_dev)
        self._copy = HostFilesCopy()
        self._work_folder_files: Files = {}
        self._placement = NodePlacement({}, {}, {str(paths[0])}, [])
        self._notices: dict[str, None] = {}
        self._with_invalid_config: set[HostFolder] = set()
        self._unscanned: set[HostFolder] = set()  # the folders whose scan the last refresh could not wait for

    @property
    def used_folders(self) -> list[HostFolder]:
        """The folders that contain data of this host, or are about to receive some."""
        return [one for one in self.folders if str(one.path) in self._placement.own and one.scan.identity]

    @property
    def layout(self) -> ServerLayout:
        return decode_layout(self._copy.files.get(LAYOUT_FILE, b""))

    @property
    def choices(self) -> Choices:
        recorded = decode_choices(self._copy.files.get(CHOICES_FILE, b""))
        return current_choices(self.config, self.layout, recorded or Choices())

    @property
    def server_folders(self) -> list[ServerFolder]:
        """The folders in which the server has nodes, including folders that are missing."""
        given, named, listed = {str(one.path): one for one in self.folders}, self.choices.metadata_drive, []
        for path, nodes in self._nodes_by_folder.items():
            one = given.get(path) or HostFolder(Path(path))
            works = one in self.used_folders and not one.problem
            is_ssd = path == named if named in given else one.rotates is False
            volume = one.volume
            listed.append(ServerFolder(path, nodes, works, one.rotates, volume.file_system, volume.drive, is_ssd))
        return listed

    @property
    def drive_count(self) -> int:
        """The number of folders in which the server has a disk, including folders that are missing."""
        locations = self._placement.locations
        return len({locations[node.name].folder for node in self.config.chunkd if node.name in locations})

    @property
    def staying_drive_count(self) -> int:
        """The number of folders in which the server has a disk that is not being removed."""
        staying = {node.name for node in self.config.chunkd}.difference(self.layout.leaving)
        return sum(not staying.isdisjoint(nodes) for nodes in self._nodes_by_folder.values())

    @property
    def new_folders(self) -> list[HostFolder]:
        """The given folders that the server has not added yet: empty drives, and drives with an unused disk of this
        cluster."""
        mounts, retired = {one.path: one.scan.mount for one in self.folders}, self.layout.retired
        used, devices = [one.path for one in self.used_folders], {one.scan.device for one in self.used_folders}
        devices.add(self._root_device)
        return [
            one
            for one in self.folders
            if str(one.path) in self._placement.spare
            and not one.problem
            and (one.scan.is_empty or str(one.path) not in retired)
            and (
                one.scan.cluster_id == self.config.cluster_id
                or (
                    not (one.scan.cluster_id or one.scan.has_foreign_files)
                    and is_new_drive(one.path, mounts, used, is_apart=one.scan.device not in devices)
                )
            )
        ]

    @property
    def needs_layout_change(self) -> bool:
        """Whether the server must add or remove a drive, or has fewer members than its layout needs."""
        layout, config = self.layout, self.config
        if not layout.drives or not self.is_server or not is_work_folder(self.base):
            return False
        lacks_members = len(config.member) < layout.members_min and not is_reachable_by_other_hosts(config)
        lacks_members = lacks_members and not is_standby(self.base)
        return layout.is_changing or bool(self.new_folders) or self.drive_count > layout.drives or lacks_members

    @property
    def _nodes_by_folder(self) -> dict[str, tuple[str, ...]]:
        """The names of the nodes in each folder, by the folder's path, with the disks before the members."""
        nodes: dict[str, tuple[str, ...]] = {}
        for name, one in sorted(self._placement.locations.items()):
            nodes[one.folder] = (*nodes.get(one.folder, ()), name)
        return nodes

    @property
    def leaving_folders(self) -> list[Path]:
        """The folders that are being removed from the server, as they were given."""
        layout = self.layout
        paths = [path for path, nodes in self._nodes_by_folder.items() if not {*nodes}.isdisjoint(layout.leaving)]
        # A folder has no nodes during the last step of its removal.
        return [enclosing_minio_folder(Path(one)) for one in paths or (layout.retired[-1:] if layout.leaving else ())]

    def _is_folder_retired(self, one: HostFolder) -> bool:
        path = str(one.path)
        return path in self.layout.retired and path not in self._nodes_by_folder and one not in self.new_folders

    def _has_left(self, one: HostFolder) -> bool:
        """Return whether the owner has taken a folder out of the server, or has cancelled its replacement."""
        return one.scan.is_cancelled or self._is_folder_retired(one)

    def folder_of_node(self, node: str) -> HostFolder | None:
        """Return the folder that contains a member or a disk, or None if that folder was not given."""
        found = self._placement.locations.get(node)
        return next((one for one in self.folders if found and str(one.path) == found.folder), None)

    def open(self, create: Callable[[], object]) -> None:
        """Lock the folders, repair their configuration and key files, and set `base`.

        If no folder contains a cluster, `create` is called to create one in the first folder. Raises Refused if the
        folders do not make up one usable host, and Unavailable (DriveHangs) if a hanging folder may contain the only
        cluster.
        """
        self.callback(self._release)
        self._initial_scan()
        if not any(one.scan.copy or FILE_NAME in one.scan.files for one in self.folders):
            self._create_cluster(create)
        require_no_outdated_member(self.folders)
        self._choose_current_host_files()
        for one in self._cluster_folders():
            self._accept_file_changes(one, is_start=True)
        self._locate_nodes()
        self._validate_node_locations()
        for name in (*WRAPPED_FILES, FILE_NAME, STANDBY_FILE):
            require_master_keys(self._copy.files.get(name, b""), self.home / name)
        self._write_all_folders(self._take_folder_into_use, is_start=True)
        # The removal of a folder that was left out needs a work folder too.
        if max(len(self.folders), len(self._nodes_by_folder)) > 1 or not self.can_run_without_work_folder():
            self.use_work_folder()
        elif self.is_server and self.folders[0].rotates:
            with suppress_refused("NoWorkFolder"):
                self.use_work_folder()
        if not is_work_folder(self.base):
            self.enter_context(hold_supervisor_pid_file(self.base / RUN_NAME))
        self.refresh(new_generation=True)

    def inspect(self) -> bool:
        """Find the host's nodes in the folders like `open`, but without locking or changing anything. Returns whether
        the folders contain a cluster."""
        self._read_all_folders(HostFolder.scan_without_lock, SPIN_UP_TIMEOUT_S)
        if not any(one.scan.copy or FILE_NAME in one.scan.files for one in self.folders):
            self._require_no_hidden_cluster()
            return False
        self._choose_current_host_files()
        for one in self._cluster_folders():
            self._accept_file_changes(one, is_start=True)
        self._locate_nodes()
        self._validate_node_locations()
        return True

    def can_run_without_work_folder(self) -> bool:
        """Return whether the host can run directly from its only folder, without a temporary work folder.

        For that, its folder must be able to store the configuration and key files, the sockets and the pid files.
        """
        (one,) = self.folders
        if not one.hangs:
            with suppress(OSError):
                if self.keeps_copies:
                    one.store_config_and_key_files(self._copy, keeps_copy=True, spared=self._files_to_preserve(one))
                one.check_can_hold_sockets(self.config if not self.is_server else self._config_with_updated_paths())
                return not one.restrict_permissions()
        return False

    def use_work_folder(self) -> None:
        """Switch `base` to a temporary work folder. Call this only while no node is running."""
        self.base = self.enter_context(open_work_folder([one.scan.identity for one in self.used_folders]))
        self._work_folder_files = read_host_files(self.base)
        self._sync_work_folder()
        self._update_work_folder_links()

    def needs_refresh(self) -> bool:
        """Return whether a file or drive has changed since the last refresh, or a drive has a problem. Does not wake
        any drive."""
        if not self.keeps_copies and not is_work_folder(self.base):
            return False
        if self._unscanned or any(one.problem for one in self.folders):
            return True
        self._read_all_folders(HostFolder.check_for_changes, HANG_TIMEOUT_S)
        self._write_all_folders(HostFolder.probe_drive)
        if any(one.problem or one.has_changed for one in self.folders):
            return True
        return (
            is_work_folder(self.base) and read_host_files(self.base, self._work_folder_files) != self._work_folder_files
        )

    def refresh(self, *, trusts_base: bool = False, new_generation: bool = False) -> str:
        """Scan all folders, accept changes of drives and of the configuration and key files, and store the new state in
        each folder.

        Returns "" if at least one drive has stored the state, and otherwise the problems of the folders. With
        `trusts_base`, no change in `base` counts as damage. `new_generation` gives `cluster.copy` a new generation
        (version number) even if nothing has changed. The host does that when it starts and stops, so that a copy of the
        folders which runs elsewhere is recognized as having diverged (a fork).
        """
        if not self.keeps_copies and not is_work_folder(self.base):
            return ""
        busy = {one for one in self.folders if one.hangs}
        self._read_all_folders(HostFolder.lock_and_scan, HANG_TIMEOUT_S)
        if is_work_folder(self.base) or trusts_base:
            self._accept_base_folder_changes()
        for one in self._cluster_folders():
            if one not in busy:
                self._accept_file_changes(one, is_start=False)
        self._sync_work_folder()
        self._locate_nodes()
        if self.is_server and self._config_with_updated_paths() != self.config:
            with suppress(Unavailable):  # a command is editing the file; the next refresh tries again
                edit_config(str(self.base), self._update_node_paths)
                self._accept_base_folder_changes()
        if new_generation and len(self.folders) > 1:
            self._copy = forks.copy_with_next_generation(self._copy)
        self._write_all_folders(self._store_host_files_in_folder)
        self._record_majority_stored_generation(busy)
        self._update_work_folder_links()
        self._release_folders_that_have_left()
        problems = [f"{one.path} {one.problem or 'is empty'}" for one in self.folders]
        return "" if any(not one.problem for one in self.used_folders) else "; ".join(problems)

    def _release_folders_that_have_left(self) -> None:
        """Delete the keys from the folders that have left, provided that another drive has stored them. Then close the
        files of the removed folders."""
        is_stored = any(not one.problem for one in self.used_folders)
        for one in filter(self._has_left, self.folders):
            is_own = one.scan.cluster_id in ("", self.config.cluster_id) and not self._is_diverged_folder(one)
            if is_stored and is_own and (one.scan.copy or FILE_NAME in one.scan.files):
                one.writing.start(one.delete_config_and_key_files, keeps_error=True).wait(HANG_TIMEOUT_S)
                one.reading.start(one.lock_and_scan).wait(HANG_TIMEOUT_S)
                remember_cluster(self.home, [one.path for one in self.folders])
            if self._is_folder_retired(one) and not one.is_detached:
                self.detach_folder(one)

    def findings(self) -> list[FolderFinding]:
        """Return the problems of the folders, as entries for the cluster status. Does not block."""
        found = [*filter(None, map(self._finding_for_folder, self.folders))]
        explained = {name for one in found for name in one.nodes}.union(self.layout.leaving)
        nodes: list[Server] = [*self.config.chunkd, *self.config.member]
        absent = {node.name for node in nodes if node.directory.startswith(f"{MISSING_FOLDER}/")} - explained
        is_unknown = self._unscanned or any(one.reading.hangs for one in self.folders)
        for path, names in () if is_unknown else self._nodes_by_folder.items():
            if absent.issuperset(names):
                text = f"none of the given folders contains the data that was in {path}"
                remedy = (
                    "Add that folder to the command line again, or an empty folder instead. "
                    "Run the following command only to continue without it"
                )
                found.append(FolderFinding("degraded", text, ("disk", "remove", path), names, remedy, path))
        return [*found, *(FolderFinding("advice", text) for text in self._notices)]

    def describe_finding(self, finding: FolderFinding) -> str:
        """Return a finding for the terminal, with its remedy and its command."""
        text, words = finding.text_with_remedy, finding.words
        return f"{text}: `{trilith_executable()} {' '.join(words)} --dir {self.home}`" if words else text

    def _finding_for_folder(self, one: HostFolder) -> FolderFinding | None:
        nodes, name = self._nodes_by_folder.get(str(one.path), ()), enclosing_minio_folder(one.path)

        def cause(text: str, remedy: str, *words: str) -> FolderFinding:
            return FolderFinding("degraded", text, words, nodes, remedy, str(name))

        if self._is_folder_retired(one):
            return FolderFinding(
                "advice",
                f"the folder {name} was taken out of the server; remove it from the command line, "
                f"but keep its files until the status is ok{KEYS_REMAIN if one.scan.copy else ''}",
            )
        if nodes and {*nodes} <= {*self.layout.leaving} and (one.problem or one not in self.used_folders):
            return None
        if one.failure:
            return self._finding_for_failed_drive(one, nodes)
        if one.is_missing:
            remedy = "Mount its drive again" + ", or an empty one there" * (len(self.folders) > 1)
            return cause(f"the folder {name} is missing", remedy if nodes else "Create the folder on its drive")
        if one.hangs or (one in self._unscanned and one not in self.used_folders):
            return cause(f"the folder {name} {one.problem or 'hangs'}", STALLED_DRIVE_REMEDY)
        if one.problem:
            return FolderFinding("degraded", f"the folder {name} {one.problem}")
        if one.scan.cluster_id not in ("", self.config.cluster_id):
            return FolderFinding("degraded", f"the folder {name} belongs to another cluster, and is not used")
        if self._is_diverged_folder(one):
            text = f"the folder {name} has diverged from the other folders, and is not used"
            remedy = f"If it is from {_FORK_DESCRIPTION}, move its content away, and the server refills it"
            return cause(
                text, f"{remedy}. If the other folders were rolled back, keep it, because it has the later changes"
            )
        disks = [node.name for node in self.config.chunkd if node.name in nodes]
        if (
            one not in self.used_folders
            and one not in self.new_folders
            and (disks or str(one.path) in self._placement.spare)
        ):
            if one.scan.has_foreign_files and not disks:
                return FolderFinding("degraded", f"the folder {name} is not empty, so it is not used")
            text = f"the folder {name} is empty, and looks like a mount point without its drive"
            if one.is_detached:
                return cause(text, "Mount an empty drive there")
            words = ("disk", "replace", disks[0]) if disks else ("disk", "add", str(one.path))
            return cause(
                text,
                "Mount a drive there. Run the following command only to use the folder without a drive of its own",
                *words,
            )
        if one in self._with_invalid_config:
            text = f"{one.path / FILE_NAME} is not valid; correct it, or delete it to get the last valid one back"
            return FolderFinding("degraded", text)
        return None

    def _finding_for_failed_drive(self, one: HostFolder, nodes: tuple[str, ...]) -> FolderFinding:
        name, remedy = str(enclosing_minio_folder(one.path)), self._remedy_for_drive_failure(one)
        text = f"the drive of {name} has failed ({one.failure})"
        if one.scan.is_cancelled:
            text = f"the replacement of the drive of {name} was cancelled"
            remedy += f". To use the drive after all, delete {one.path / CANCELLED_FILE}"
        return FolderFinding("degraded", text, (), nodes, remedy, name, failure=one.failure)

    def _remedy_for_drive_failure(self, one: HostFolder) -> str:
        if len(self.folders) == 1:
            return "Stop the server, unmount the drive, and repair it with fsck. If it is broken, restore a backup"
        can_fail_over = any(other.scan.has_space_for_failover and not other.problem for other in self.folders)
        if one.is_detached or self.has_quorum_on_working_drives or can_fail_over:
            return "Unmount it, and mount an empty drive in its place"
        return (
            "Stop the server, and repair the drive with fsck. If it is broken, mount an empty one; "
            "the next start then prints the recovery command"
        )

    @property
    def has_quorum_on_working_drives(self) -> bool:
        """Whether a majority of the members remains without the folders that have failed or are missing."""
        members, failed = self.config.member, [one for one in self.folders if one.failure]
        lost = {name for one in self.server_folders if not one.works for name in one.nodes}
        left = [node for node in members if node.name not in lost and self.folder_of_node(node.name) not in failed]
        return 2 * len(left) > len(members)

    def detach_folder(self, folder: HostFolder) -> None:
        """Close the files of a folder whose nodes have stopped, so that its drive can be unmounted."""
        folder.writing.start(folder.detach, keeps_error=True).wait(HANG_TIMEOUT_S)

    def recovery_command(self) -> str:
        """Return the `trilith recover` command that rebuilds a cluster from the data left in the folders. Does not
        block."""
        if self._is_standby:
            return "`trilith standby add NAME` at the primary, and start with the new token and --discard-newer"
        found = [one for one in self.folders if one.scan.disks] or self.folders
        disks = [str(one.path / inner) for one in found[1:] for inner in one.scan.disks]
        members = [str(one.path) for one in found[:3]] if len(found) > 1 else []
        new = [one for one in self.used_folders if one not in found and not one.problem]
        options = [word for one in new for word in ("--new-drive", str(one.path))]
        return recover_command(str(found[0].path), disks, members, options)

    # ---- startup

    def _initial_scan(self) -> None:
        unmounted: dict[HostFolder, str] = {}

        def read(one: HostFolder) -> None:
            self._check(one.path)
            if reason := describe_missing_mount(one.path):
                unmounted[one] = reason
            one.lock_and_scan()

        self._read_all_folders(read, HANG_TIMEOUT_S)
        if sum(bool(one.scan.config) for one in self.folders) < max(2, len(self.folders) - 1):
            for one in self.folders:
                one.reading.wait(SPIN_UP_TIMEOUT_S)
        _raise_non_os_errors(one.reading.error for one in self.folders)
        # If another folder has the cluster, the server treats a folder without its drive as lost.
        if unmounted and not any(one.scan.config for one in self.folders if one not in unmounted):
            raise Refused("NotMounted", next(filter(None, map(unmounted.get, self.folders))))
        is_new = not any(one.scan.config for one in self.folders)
        for one in self.folders:  # skip empty folders: an unused mount point often belongs to root
            if not one.hangs and (is_new or one.scan.config):
                require_write_permission(one.path)

    def _require_no_hidden_cluster(self) -> None:
        for one in self.folders:  # a folder that does not respond may contain a cluster
            if one.reading.hangs:
                raise Unavailable("DriveHangs", f"{one.path} hangs, and no other folder has a cluster")
            if one.reading.error and not isinstance(one.reading.error, FileNotFoundError):
                raise one.reading.error

    def _create_cluster(self, create: Callable[[], object]) -> None:
        self._require_no_hidden_cluster()
        first = self.folders[0]
        with remove_new_folders_on_failure(first.path), ExitStack() as on_failure:
            on_failure.callback(first.release)
            first.path.mkdir(parents=True, exist_ok=True)
            first.lock_for_writing()
            with hold_supervisor_pid_file(first.path / RUN_NAME):
                create()
            on_failure.pop_all()
        self._read_all_folders(HostFolder.lock_and_scan, SPIN_UP_TIMEOUT_S)

    def _choose_current_host_files(self) -> None:
        owners = {one.scan.cluster_id: one.path for one in self.folders if one.scan.cluster_id}
        if len(owners) > 1:
            names = " and ".join(map(str, owners.values()))
            advice = (
                "specify only the folders of one cluster. After a recovery, use `trilith disk add` to add a folder of "
                "the old cluster"
            )
            raise Refused("BadFolder", f"{names} belong to different clusters; {advice}")
        scans = [one.scan for one in self.folders if one.scan.config]
        scans = [scan for scan in scans if scan.config and scan.config.cluster_id in owners] or scans
        for one in () if scans else self.folders:
            if one.scan.copy or FILE_NAME in one.scan.files:
                load(one.path / FILE_NAME)  # raises with the reason why the file is not valid
        if not scans:
            raise Refused("BadConfig", f"no folder has a valid {FILE_NAME}; run {self.recovery_command()}")
        if (chosen := forks.choose_majority_copy(scans)) is None or forks.has_diverged_metadata(chosen, self.folders):
            uses = ", ".join(
                f"{one.path} at {_format_generation_time(one.scan.copy)}" for one in self.folders if one.scan.copy
            )
            raise Refused(
                "BadFolder",
                f"some of the folders are from {_FORK_DESCRIPTION}, and no side has the majority. They were last "
                f"used: {uses}. Nothing was changed. Move the content of the copy's folders away, and start again. "
                "If those folders had most of the metadata, the server then prints the recovery command",
            )
        self._copy = chosen
        self.keeps_copies |= any(scan.copy for scan in scans)

    def _validate_node_locations(self) -> None:
        if not self.is_server:
            return
        config, first = self.config, dict[str, Path]()
        contents = {one.path: found for one, found in self._all_contents().items()}
        for path, found in contents.items():
            for name in found.nodes:
                if first.setdefault(name, path) != path:
                    raise Refused(
                        "SameDisk",
                        f"{first[name]} and {path} both have {name}; specify only the folder that was used most "
                        "recently",
                    )
        lost = [
            node.name for node in config.member if node.name in self._placement.locations and node.name not in first
        ]
        if self.layout.is_changing and len(lost) < len(config.member):
            # Report no member as lost, because the configuration may list members that do not vote yet, or that have
            # left.
            lost = []
        if first and 2 * len(lost) >= len(config.member) and not is_reachable_by_other_hosts(config):
            problems = "".join(f"; {one.path} {one.problem}" for one in self.folders if one.problem)
            problems += "".join(
                f"; {one.path} has diverged from the other folders"
                for one in self.folders
                if self._is_diverged_folder(one)
            )
            raise Refused(
                "NoMetadata",
                f"the given folders lack the metadata of {', '.join(lost)}{problems}. Mount all drives, "
                f"and specify all folders. If they are lost, run {self.recovery_command()}",
            )
        for one in self.folders:
            is_spare = str(one.path) in self._placement.spare and not one.scan.cluster_id
            if is_spare and one.scan.has_foreign_files and not self._is_folder_retired(one):
                raise Refused("ShapeFixed", f"{one.path} is not a disk of this host, and a new folder must be empty")

    def _take_folder_into_use(self, one: HostFolder) -> None:
        try:
            one.lock_for_writing()
        finally:
            record_mount(one.path)
            if names := one.restrict_permissions():
                self._add_notice(
                    f"other users can read {', '.join(names)} in {one.path}, and the file permissions cannot be "
                    "changed; restrict access to that folder (SMB: mount it with `file_mode=0600,dir_mode=0700`)"
                )

    # ---- configuration and key files

    @property
    def config(self) -> Config:
        config = config_from_files(self._copy.files)
        assert config is not None, "an invalid configuration must never be accepted"
        return config

    def _cluster_folders(self) -> list[HostFolder]:
        return [
            one
            for one in self.folders
            if one.scan.cluster_id == self.config.cluster_id and not self._is_diverged_folder(one)
        ]

    def _is_diverged_folder(self, one: HostFolder) -> bool:
        """Return whether a folder belongs to this cluster but has a diverged history.

        A folder whose `cluster.copy` is from the cluster before a recovery does not count as diverged.
        """
        copy, config = one.scan.copy, one.scan.config
        if copy is None or config is None or config.cluster_id != self.config.cluster_id:
            return False
        return not forks.includes_majority_generation(self._copy, copy)

    def _all_contents(self) -> Mapping[HostFolder, FolderContents]:
        found = {one: self._contents(one) for one in self.folders}
        return found if self._is_standby else contents_after_failover(self.config, found)

    @property
    def _is_standby(self) -> bool:
        return bool((record := decode_standby_record(self._copy.files.get(STANDBY_FILE))) and record.is_standby)

    def _contents(self, one: HostFolder) -> FolderContents:
        return (
            FolderContents(is_empty=False, is_closed=True)
            if self._is_diverged_folder(one)
            else one.contents(self.config)
        )

    def _accept_file_changes(self, one: HostFolder, *, is_start: bool) -> None:
        """Accept the configuration and key files that somebody has changed in a folder, unless they are damaged or have
        also changed in another folder."""
        scan = one.scan
        if self._has_left(one):  # its files are being deleted
            return
        if one.known_files is None:
            one.known_files = dict(scan.copy.files if scan.copy else scan.files)
            if scan.copy is None or scan.copy.generation not in (*self._copy.history, self._copy.generation):
                self._back_up_unknown_cluster_keys(one.known_files.get(CLUSTER_KEY, b""), one.path / CLUSTER_KEY)
        self._with_invalid_config.discard(one)
        for name in sorted({*one.known_files, *scan.files}):
            before, found, file = one.known_files.get(name), scan.files.get(name), one.path / name
            if found == before:
                continue
            is_routine = not is_start and one.path == self.base and name not in (FILE_NAME, *KEYS) and found != b""
            is_routine |= found is None and is_deleted_on_purpose(name, scan.files, scan.written)
            if found != self._copy.files.get(name):
                if not is_routine and is_damaged(name, before, found, was_written=name in scan.written):
                    self._add_notice(
                        f"{file} was {'missing' if found is None else 'damaged'}, so the server's stored copy is used"
                    )
                    continue
                if name == FILE_NAME and config_from_files(scan.files) is None:
                    if is_start:
                        _require_valid_config(file)
                    self._with_invalid_config.add(one)
                    continue
                if before != self._copy.files.get(name):
                    self._add_notice(f"the change to {file} is ignored, because another folder has a newer version")
                    continue
                if name == CLUSTER_KEY and before and found and drops_all_cluster_keys(before, found):
                    self._update_host_files_copy({f"{name}.replaced-{int(time.time())}": before})
                    self._add_notice(
                        f"{file} was replaced with a different key; the previous key is kept in {name}.replaced-*"
                    )
                self._update_host_files_copy({name: found})
            one.known_files = _apply_file_changes(one.known_files, {name: found})

    def _back_up_unknown_cluster_keys(self, found: bytes, file: Path) -> None:
        kept = (content for name, content in self._copy.files.items() if name.startswith(CLUSTER_KEY))
        if parse_cluster_keys(found).difference(*map(parse_cluster_keys, kept)):
            self._update_host_files_copy(
                {f"{CLUSTER_KEY}.replaced-{time.time_ns()}": wrap_like_host(found, self._copy.files)}
            )
            self._add_notice(
                f"{file} had a key that the other folders lack; that file is kept as {CLUSTER_KEY}.replaced-*"
            )

    def _accept_base_folder_changes(self) -> None:
        """Accept changes to the configuration and key files in `base` without checking for damage, because `base` is a
        temporary work folder to which only Trilith writes."""
        before = self._work_folder_files if is_work_folder(self.base) else self._copy.files
        found = self._work_folder_files = read_host_files(self.base, before)
        if config_from_files(found) is not None and all(name in found for name in KEYS if name in before):
            self._update_host_files_copy(
                {name: found.get(name) for name in {*before, *found} if found.get(name) != before.get(name)}
            )

    def _sync_work_folder(self) -> None:
        if is_work_folder(self.base):
            for name in {*self._work_folder_files, *self._copy.files}:
                if (content := self._copy.files.get(name)) != self._work_folder_files.get(name):
                    write_or_delete_file(self.base, name, content)
            self._work_folder_files = self._copy.files

    def _update_host_files_copy(self, files: dict[str, bytes | None]) -> None:
        new = replace(self._copy, files=_apply_file_changes(self._copy.files, files))
        if self._placement.locations:
            new = replace(new, places=self._placement.locations)
        if new != self._copy or not new.generation:
            self._copy = forks.copy_with_next_generation(new)

    def _record_majority_stored_generation(self, busy: set[HostFolder]) -> None:
        """Record that the current generation (version) of `cluster.copy` is settled, which means that the folders of a
        majority of the members have stored it. Does nothing without that majority.

        The `busy` folders do not count, because they were still writing an earlier generation.
        """
        if len(self.folders) > 1 and self._copy.settled != self._copy.generation:
            stored = [one for one in self.used_folders if not one.problem and one not in busy]
            nodes = {name for name in self._placement.locations if self.folder_of_node(name) in stored}
            members = {node.name for node in self.config.member} & self._placement.locations.keys()
            is_half_of_pair = len(members) == 1 and len(self._nodes_by_folder) == 2 and len(stored) < 2
            if 2 * len(members & nodes) > len(members) and not is_half_of_pair:
                self._copy = replace(self._copy, settled=self._copy.generation, witnesses=tuple(sorted(nodes)))
                for access in [one.writing.start(partial(one.write_cluster_copy_file, self._copy)) for one in stored]:
                    access.wait(HANG_TIMEOUT_S)

    def _store_host_files_in_folder(self, one: HostFolder) -> None:
        one.store_config_and_key_files(self._copy, keeps_copy=self.keeps_copies, spared=self._files_to_preserve(one))
        if is_work_folder(self.base):
            try:
                one.publish_endpoints(read_endpoints(self.base, needs_api=False))
            except TrilithError:
                one.publish_endpoints(None)

    def _files_to_preserve(self, one: HostFolder) -> list[str]:
        return [FILE_NAME] * (one in self._with_invalid_config)

    def _add_notice(self, text: str) -> None:
        self._notices[text] = None

    # ---- drives

    def _locate_nodes(self) -> None:
        self._unscanned = {one for one in self.folders if one.reading.hangs}
        if self.is_server:
            config = self.config
            nodes: list[Server] = [*config.chunkd, *config.member]
            found = locate_nodes(
                nodes, self._copy.places, {str(one.path): its for one, its in self._all_contents().items()}
            )
            # With `trilith up --disk`, the cluster folder may contain the configuration but no disk.
            plain = {str(one.path) for one in self._cluster_folders() if one.scan.config and not one.scan.disks}
            plain &= {*found.spare}
            spare = {*found.spare} - plain - {str(one.path) for one in self.folders if self._is_diverged_folder(one)}
            self._placement = found._replace(own=found.own | plain, spare=sorted(spare))
        self._update_host_files_copy({})

    def _update_node_paths(self, document: Document) -> None:
        for section in (*document["member"], *document.get("chunkd", ())):
            section["directory"] = self._placement.directories.get(section["name"], section["directory"])
            section["listen"] = _SHARED_SOCKETS.sub(
                f"unix:{RUN_NAME}/", section["listen"]
            )  # without new socket paths, a copy of the folder would use the same sockets as the original

    def _config_with_updated_paths(self) -> Config:
        self._update_node_paths(document := msgspec.to_builtins(self.config))
        return msgspec.convert(document, Config)

    def _update_work_folder_links(self) -> None:
        """Update the work folder: choose the folder for logs, write the list of folders, and create the links for
        commands.

        The logs stay in their folder while it works, and otherwise continue in the first folder that does.
        """
        if is_work_folder(self.base):
            best = min(
                self.used_folders, key=lambda one: (one.hangs, bool(one.problem), one.path != self.home), default=None
            )
            self.home = best.path if best else self.home
            set_link(self.base / HOME_LINK, self.home)
            if (listed := self.server_folders) != server_folders(self.base):
                write_file(self.base / DRIVES_FILE, msgspec.json.encode(listed), 0o600)
            ours = [one for one in self.folders if one.scan.cluster_id in ("", self.config.cluster_id)]
            paths = {path for one in ours for path in (one.path, enclosing_minio_folder(one.path))}
            set_work_folder_links(
                self.base, {*(one.scan.identity for one in ours), *map(folder_path_hash, paths)} - {""}
            )

    def _read_all_folders(self, read: Callable[[HostFolder], None], seconds: float) -> None:
        for access in [one.reading.start(partial(read, one)) for one in self.folders]:
            access.wait(seconds)

    def _write_all_folders(self, write: Callable[[HostFolder], None], *, is_start: bool = False) -> None:
        accesses = [one.writing.start(partial(write, one)) for one in self.used_folders]
        for seconds in (HANG_TIMEOUT_S, SPIN_UP_TIMEOUT_S) if is_start else (HANG_TIMEOUT_S,):
            if seconds == HANG_TIMEOUT_S or all(access.hangs for access in accesses):
                for access in accesses:
                    access.wait(seconds)
        if is_start:
            _raise_non_os_errors(access.error for access in accesses)

    def _release(self) -> None:
        self._write_all_folders(HostFolder.unpublish_endpoints)
        self._read_all_folders(HostFolder.release, HANG_TIMEOUT_S)


def _apply_file_changes(files: Files, changes: dict[str, bytes | None]) -> Files:
    return {name: content for name, content in (files | changes).items() if content is not None}


def _format_generation_time(copy: HostFilesCopy) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(copy.generation / 1e9))


def _raise_non_os_errors(errors: Iterable[Exception | None]) -> None:
    """Raise the first error that is not an OSError. OSErrors are ignored, because a failed drive must not prevent the
    start."""
    for error in errors:
        if error is not None and not isinstance(error, OSError):
            raise error


def require_write_permission(folder: Path) -> None:
    """Check that a folder is a directory to which the current user may write. Raises Refused (BadFolder) otherwise."""
    existing = next(one for one in (folder, *folder.parents) if os.path.exists(one))
    if not os.path.isdir(existing):
        raise Refused("BadFolder", f"{existing} is not a directory; give the path of a directory, or of a new one")
    if not os.access(existing, os.W_OK | os.X_OK) and not is_read_only(existing):
        raise Refused(
            "BadFolder",
            f"user {os.getuid()} cannot write to {existing}: make that user the owner of {folder}, "
            f'or run as its owner (in a compose file: user: "{existing.stat().st_uid}")',
        )


def _require_valid_config(file: Path) -> None:
    try:
        load(file)
    except Refused as error:
        raise Refused(
            error.code, f"{error.message}. Correct the file, or delete it to get the last valid version back"
        ) from None
