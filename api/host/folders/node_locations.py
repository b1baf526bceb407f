"""Decides in which of the given folders each member and each disk of a server is. Pure.

* A node is in the folder that has its data, whatever the paths and the order of the folders.
* If no folder has a node's data, the node goes to the folder that has its previous neighbours. If there is no such
  folder, it gets its previous folder, or else a spare one. Otherwise the node is missing. Its previous path is not used
  then, because the folders may be copies, and that path would lead to the original.
* A folder that `trilith disk add` has taken need not be given, unless the given folders have moved.
* An empty folder is a new drive only if it is mounted like the previous one. A mount point without its drive is not.
  An additional folder is compared with the other folders instead.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from cluster.config import MISSING, ChunkdConfig, MemberConfig
from cluster.local.takeover import outer_folder

type Server = MemberConfig | ChunkdConfig


class Mount(msgspec.Struct, frozen=True):
    """How a folder is mounted (`cluster.volumes`)."""

    depth: int
    is_point: bool

    def is_like(self, former: "Mount") -> bool:
        return self.depth <= former.depth and self.is_point >= former.is_point


class NodePlace(msgspec.Struct, frozen=True):
    """A node's data was last at the path `inner` in the given `folder`."""

    folder: str
    inner: str
    mount: Mount | None = None


class Contents(NamedTuple):
    """What a given folder has. `nodes` has each node's path in the folder. `mount` is None if the folder cannot be
    read. `is_empty` means that it has no files of other programs, and `is_closed` that no node may use it."""

    nodes: Mapping[str, str] = {}
    mount: Mount | None = None
    is_empty: bool = True
    is_closed: bool = False


class Placement(NamedTuple):
    """`directories` has the new value for each node whose `directory` in the configuration must change. The server may
    write to the `own` folders. The `spare` folders have no node."""

    places: dict[str, NodePlace]
    directories: dict[str, str]
    own: set[str]
    spare: list[str]


def place(nodes: Sequence[Server], recorded: Mapping[str, NodePlace], given: Mapping[str, Contents]) -> Placement:
    """Find the place of each node in the `given` folders. `recorded` has the places of the last call."""
    former = _former_places(nodes, recorded, given)
    places: dict[str, NodePlace] = {}
    for name in (node.name for node in nodes):
        holders = [folder for folder in given if name in given[folder].nodes]
        if holders:
            folder = former[name].folder if name in former and former[name].folder in holders else holders[0]
            places[name] = NodePlace(folder, given[folder].nodes[name], given[folder].mount)
    successors = {former[name].folder: one.folder for name, one in places.items() if name in former}
    if any(old != new for old, new in successors.items()):
        outside = (node for node in nodes if node.name not in former and Path(node.directory).is_absolute())
        former |= {node.name: NodePlace(node.directory, ".") for node in outside}
    own, peers = {one.folder for one in places.values()}, [one.mount for one in places.values()]
    lost = {name: one for name, one in former.items() if name not in places}
    blank = [folder for folder in given if not given[folder].nodes]
    successors = {one.folder: one.folder for one in lost.values() if one.folder in blank} | successors
    spare = [folder for folder in given if folder not in own and folder not in successors.values()]
    for name, old in lost.items():
        if old.folder not in successors and (free := [one for one in spare if one in blank and given[one].is_empty]):
            spare.remove(successors.setdefault(old.folder, free[0]))
        inner = name if old.inner == "." else old.inner  # a new disk needs an empty folder, so it gets a subfolder
        places[name] = NodePlace(folder := successors.get(old.folder, old.folder), inner, old.mount)
        if old.folder in successors and (mount := given[folder].mount) is not None:
            models = [old.mount] if old.mount else peers
            if all(one is None or mount.is_like(one) for one in models):
                own.add(folder)
    directories = {}
    for node in (node for node in nodes if node.name in places):
        one = places[node.name]
        if (node.name in lost and lost[node.name].folder not in successors) or given[one.folder].is_closed:
            wanted = f"{MISSING}/{node.name}"
        else:
            wanted = one.inner if len(given) == 1 and node.directory == one.inner else str(Path(one.folder, one.inner))
        if wanted != node.directory:
            directories[node.name] = wanted
    return Placement(places, directories, own, spare)


def is_new_drive(folder: Path, mounts: Mapping[Path, Mount | None], used: Sequence[Path]) -> bool:
    """Whether a further, empty folder is on a drive. It must be mounted like all given folders beside it. If there are
    none, it must be mounted like one of the `used` folders."""
    if (mount := mounts[folder]) is None:
        return False
    parent = outer_folder(folder).parent
    beside = [one for path, one in mounts.items() if one and path != folder and outer_folder(path).parent == parent]
    if beside:
        return all(map(mount.is_like, beside))
    return any(one is not None and mount.is_like(one) for one in map(mounts.get, used))


def _former_places(
    nodes: Sequence[Server], recorded: Mapping[str, NodePlace], given: Mapping[str, Contents]
) -> dict[str, NodePlace]:
    """The places of the nodes that were in given folders. The configuration wins where it differs from the record."""
    disks = {node.name: Path(node.directory) for node in nodes if isinstance(node, ChunkdConfig)}
    folders = [*given, *(str(one.parent) for name, one in disks.items() if one.is_absolute() and one.name == name)]
    found = {}
    for node in nodes:
        path, old = Path(node.directory), recorded.get(node.name)
        if old and (node.directory == f"{MISSING}/{node.name}" or old.folder / path == Path(old.folder, old.inner)):
            found[node.name] = old
        elif folder := next(filter(path.is_relative_to, folders), None):
            found[node.name] = NodePlace(folder, str(path.relative_to(folder)))
    return found
