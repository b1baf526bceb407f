"""Which folder of a two-drive server runs its member."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from api.host.folders.failover import contents_after_failover
from api.host.folders.folder import FolderScan
from api.host.folders.node_locations import FolderContents
from cluster.mirror_folders import MemberLineage

CONFIG = SimpleNamespace(cluster_id="c", member=[SimpleNamespace(name="meta-1", slot=1)])


@dataclass(eq=False)
class Folder:
    """A folder with the properties that `words` name."""

    words: str

    def __post_init__(self):
        has = self.words.split().__contains__
        self.failure = self.problem = "Input/output error" * has("failed")
        self.scan = FolderScan(
            lineage=MemberLineage("m" * has("old"), "m" * has("new")),
            complete_mirrors=frozenset([("c", 1)] * has("complete") + [("other", 1)] * has("foreign")),
            has_space_for_failover=not has("full"),
        )
        nodes = ["chunk"] * (not has("empty")) + ["meta-1"] * any(map(has, ("member", "old", "new")))
        self.contents = FolderContents({name: name for name in nodes})


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ("old", "complete", [0]),
        ("empty", "complete", [1]),
        ("empty", "complete full", [1]),
        ("empty", "", []),
        ("empty", "foreign", []),
        ("empty", "complete failed", []),
        ("old failed", "complete", [1]),
        ("old failed", "complete full", [0]),
        ("old failed", "complete failed", [0]),
        ("old", "new", [1]),
        ("old", "new failed", [1]),
        ("member failed", "new", [1]),
        ("member", "new", [0, 1]),  # the start is refused, because each may have changes of its own
    ],
)
def test_the_folder_of_the_member(first, second, expected):
    folders = [Folder(first), Folder(second)]
    found = contents_after_failover(CONFIG, {one: one.contents for one in folders})
    assert [at for at, one in enumerate(folders) if "meta-1" in found[one].nodes] == expected
