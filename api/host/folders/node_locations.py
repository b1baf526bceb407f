"""Decides which of the given folders contains each member and each disk of a server. Does no I/O.

* A node is in the folder that contains its data, regardless of the paths and the order of the folders.
* If no folder contains a node's data, the node goes to the folder that contains the nodes with which it previously
  shared a folder. If there is no such folder, it gets its previous folder, or else a spare folder. Otherwise the node
  is missing. Its previous path is not used then, because the folders may be copies, and that path would lead to the
  original.
* A folder that was added with `trilith disk add` need not be on the command line, unless the given folders have moved.
  It gets a copy of the keys, and works as `--dir`, only once it is on the command line, where it must then stay.
* An empty folder counts as a new drive only if it is mounted like the previous drive, which rules out a mount point
  without its drive. An additional folder is compared with the other folders instead.

The server never creates a folder again that has disappeared, because its drive may only be unmounted.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from cluster.config import MISSING_FOLDER, ChunkdConfig, MemberConfig
from cluster.local.takeover import enclosing_minio_folder

type Server = MemberConfig | ChunkdConfig


class Mount(msgspec.Struct, frozen=True):
    """How a folder is mounted: its depth below the root of its file system, and whether it is a mount point
    (`cluster.volumes`)."""

    depth: int
    is_point: bool

    def is_mounted_like(self, previous: Mount) -> bool:
        return self.depth <= previous.depth and self.is_point >= previous.is_point


class NodeLocation(msgspec.Struct, frozen=True):
    """The last known location of a node's data: the relative path `inner` in `folder`."""

    folder: str
    inner: str
    mount: Mount | None = None


class FolderContents(NamedTuple):
    """The contents of one of a server's folders.

    `nodes` maps each node to its path in the folder. `mount` is None if the folder cannot be read. `is_empty` means
    that the folder has no files of other programs, and `is_closed` means that no node may use it.
    """

    nodes: Mapping[str, str] = {}
    mount: Mount | None = None
    is_empty: bool = True
    is_closed: bool = False


class NodePlacement(NamedTuple):
    """The assignment of a server's nodes to its folders.

    `directories` has the new value for each node whose `directory` in the configuration must change. The server may
    write to the `own` folders. The `spare` folders contain no node.
    """

    locations: dict[str, NodeLocation]
    directories: dict[str, str]
    own: set[str]
    spare: list[str]


def locate_nodes(
    nodes: Sequence[Server], recorded: Mapping[str, NodeLocation], given: Mapping[str, FolderContents]
) -> NodePlacement:
    """Find the location of each node in the `given` folders. `recorded` has the locations that the last call
    returned."""
    previous = _previous_node_locations(nodes, recorded, given)
    locations: dict[str, NodeLocation] = {}
    for name in (node.name for node in nodes):
        holders = [folder for folder in given if name in given[folder].nodes]
        if holders:
            folder = previous[name].folder if name in previous and previous[name].folder in holders else holders[0]
            locations[name] = NodeLocation(folder, given[folder].nodes[name], given[folder].mount)
    # A disk identifies its folder. A member beside a disk does not, because a failover may have moved it there.
    disks = {node.name for node in nodes if isinstance(node, ChunkdConfig)} & locations.keys() & previous.keys()
    with_disk = {locations[name].folder for name in disks}
    successors = {
        previous[name].folder: one.folder
        for name, one in locations.items()
        if name in disks or (name in previous and one.folder not in with_disk)
    }
    if any(old != new for old, new in successors.items()):
        outside = (node for node in nodes if node.name not in previous and Path(node.directory).is_absolute())
        previous |= {node.name: NodeLocation(node.directory, ".") for node in outside}
    own, peers = {one.folder for one in locations.values()}, [one.mount for one in locations.values()]
    lost = {name: one for name, one in previous.items() if name not in locations}
    blank = [folder for folder in given if not given[folder].nodes]
    successors = {one.folder: one.folder for one in lost.values() if one.folder in blank} | successors
    spare = [folder for folder in given if folder not in own and folder not in successors.values()]
    for name, old in lost.items():
        if old.folder not in successors and (free := [one for one in spare if one in blank and given[one].is_empty]):
            spare.remove(successors.setdefault(old.folder, free[0]))
        inner = name if old.inner == "." else old.inner  # a new disk needs an empty folder, so it gets a subfolder
        locations[name] = NodeLocation(folder := successors.get(old.folder, old.folder), inner, old.mount)
        if old.folder in successors and (mount := given[folder].mount) is not None:
            models = [old.mount] if old.mount else peers
            if all(one is None or mount.is_mounted_like(one) for one in models):
                own.add(folder)
    directories = {}
    for node in (node for node in nodes if node.name in locations):
        one = locations[node.name]
        if (node.name in lost and lost[node.name].folder not in successors) or given[one.folder].is_closed:
            wanted = f"{MISSING_FOLDER}/{node.name}"
        else:
            wanted = one.inner if len(given) == 1 and node.directory == one.inner else str(Path(one.folder, one.inner))
        if wanted != node.directory:
            directories[node.name] = wanted
    return NodePlacement(locations, directories, own, spare)


def is_new_drive(folder: Path, mounts: Mapping[Path, Mount | None], used: Sequence[Path], *, is_apart: bool) -> bool:
    """Return whether an additional, empty folder is on a mounted drive.

    The folder must be mounted in the same way (`Mount`) as all given folders with the same parent. That suffices only
    if one of those folders is in use, because new mount points resemble each other while all their drives are missing.
    Otherwise it must also be mounted in the same way as one of the `used` folders, and be apart from them: neither on
    their file systems nor on the root file system.
    """
    if (mount := mounts[folder]) is None:
        return False
    parent = enclosing_minio_folder(folder).parent
    beside = {path: one for path, one in mounts.items() if one and enclosing_minio_folder(path).parent == parent}
    if not all(map(mount.is_mounted_like, beside.values())):
        return False
    if not beside.keys().isdisjoint(used):
        return True
    return is_apart and any(one is not None and mount.is_mounted_like(one) for one in map(mounts.get, used))


def _previous_node_locations(
    nodes: Sequence[Server], recorded: Mapping[str, NodeLocation], given: Mapping[str, FolderContents]
) -> dict[str, NodeLocation]:
    """Return the previous locations of the nodes that were in the server's folders.

    Where the configuration differs from `recorded`, the configuration wins.
    """
    disks = {node.name: Path(node.directory) for node in nodes if isinstance(node, ChunkdConfig)}
    folders = [*given, *(str(one.parent) for name, one in disks.items() if one.is_absolute() and one.name == name)]
    found = {}
    for node in nodes:
        path, old = Path(node.directory), recorded.get(node.name)
        if old and (
            node.directory == f"{MISSING_FOLDER}/{node.name}" or old.folder / path == Path(old.folder, old.inner)
        ):
            found[node.name] = old
        elif folder := next(filter(path.is_relative_to, folders), None):
            found[node.name] = NodeLocation(folder, str(path.relative_to(folder)))
    return found
