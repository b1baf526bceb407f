"""In which of a server's folders each node is."""

from pathlib import Path

import pytest

from api.host.folders.node_locations import FolderContents, Mount, NodeLocation, is_new_drive, locate_nodes
from cluster.config import ChunkdConfig, MemberConfig

DRIVE, BELOW = Mount(0, is_point=True), Mount(2, is_point=False)


NODES = [
    *(ChunkdConfig(name=f"chunk-{n}", disk_id="", listen="", directory=f"/d{n}/chunk-{n}") for n in (1, 2)),
    MemberConfig(name="meta-1", slot=1, incarnation="", listen="", directory="/d1/meta-1"),
    ChunkdConfig(name="chunk-3", disk_id="", listen="", directory="/added"),
]
FIRST, SECOND = (FolderContents({one: one for one in names}, DRIVE) for names in (("chunk-1", "meta-1"), ("chunk-2",)))


@pytest.mark.parametrize("recorded", [{}, {"chunk-2": NodeLocation("/d2", "chunk-2", DRIVE)}])
@pytest.mark.parametrize(
    ("given", "directories", "own"),
    [
        ({"/d2": SECOND}, {}, {"/d2"}),
        ({"/d2": FolderContents(mount=DRIVE)}, {}, {"/d2"}),
        ({"/d2": FolderContents(mount=BELOW)}, {}, set()),
        # An empty mount point, bound into a container.
        ({"/d2": FolderContents(mount=Mount(2, is_point=True))}, {}, set()),
        ({"/d2": FolderContents()}, {}, set()),
        ({"/d2": FolderContents(is_closed=True)}, {"chunk-2": "missing/chunk-2"}, set()),
        ({}, {"chunk-2": "missing/chunk-2"}, set()),
        ({"/new": FolderContents(mount=DRIVE)}, {"chunk-2": "/new/chunk-2"}, {"/new"}),
        ({"/home": FolderContents(mount=DRIVE, is_empty=False)}, {"chunk-2": "missing/chunk-2"}, set()),
        ({"/copy": SECOND}, {"chunk-2": "/copy/chunk-2", "chunk-3": "missing/chunk-3"}, {"/copy"}),
    ],
)
def test_a_node_is_in_a_given_folder_or_missing(recorded, given, directories, own):
    found = locate_nodes(NODES, recorded, given | {"/d1": FIRST})
    assert (found.directories, found.own) == (directories, {"/d1", *own})


@pytest.mark.parametrize(
    ("mounts", "is_new"),
    [
        ({"/mnt/a": (0, True), "/mnt/b": (0, True)}, True),
        ({"/mnt/a": (0, True), "/mnt/b": (2, False)}, False),
        ({"/mnt/a/data": (1, False), "/mnt/b/data": (1, False)}, True),
        ({"/data1": (0, True), "/data2": (2, True)}, False),  # a container was given the bare mount point
        ({"/home/me/data": (3, False), "/mnt/b": (0, True)}, True),
        ({"/home/me/data": (3, False), "/mnt/a": (0, True), "/mnt/b": (2, False)}, False),
        ({"/data": (0, True), "/mnt/a": (2, False), "/mnt/b": (2, False)}, False),  # no new drive is mounted yet
        ({"/data": (0, True), "/mnt/a": (0, True), "/mnt/b": (0, True)}, True),
    ],
)
def test_an_additional_folder_is_a_drive_only_if_it_is_mounted_like_the_others(mounts, is_new):
    given = {Path(path): Mount(*mount) for path, mount in mounts.items()}
    first, *_, last = given
    assert is_new_drive(last, given, [first], is_apart=True) == is_new


@pytest.mark.parametrize(("used", "is_new"), [("/srv/data", False), ("/mnt/a", True)])
def test_a_folder_on_the_file_system_of_the_system_or_the_server_is_added_only_beside_a_folder_in_use(used, is_new):
    given = dict.fromkeys((Path(used), Path("/mnt/b")), BELOW)
    assert is_new_drive(Path("/mnt/b"), given, [Path(used)], is_apart=False) == is_new
