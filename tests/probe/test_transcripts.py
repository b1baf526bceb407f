"""The pages whose commands need only a new cluster, run as they are printed."""

from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from tests.clients.environments import environment
from tests.long_timeouts import init_cluster
from tests.manual import runs, steps
from tests.probe.transcripts import Terminal, addresses_of, is_as_shown


def follow(folder: Path, page: str, *places: str) -> None:
    """Run a page beside the folder `data` of `make up`."""
    (folder / ".venv/bin").mkdir(parents=True)
    (folder / ".venv/bin/activate").touch()
    with (
        LocalCluster(init_cluster(folder / "data")) as cluster,
        Terminal(folder, addresses_of(cluster), programs=[environment("aws").parent]) as terminal,
    ):
        for step in steps(page, *places):
            if not step.host:
                terminal.type(step)


@pytest.mark.probe
@runs("README.md", "KEY=")
def test_the_readme(folder: Path) -> None:
    follow(folder, "README.md", "KEY=")


@pytest.mark.probe
@runs("docs/tour.md")
def test_the_tour(folder: Path) -> None:
    follow(folder, "docs/tour.md")


@pytest.mark.probe
def test_the_reference_of_the_rest_api(folder: Path) -> None:
    follow(folder, "docs/reference/rest.md")


@pytest.mark.parametrize(
    ("shown", "matches"),
    [
        ("a 1\nb 2\nc 3", True),
        ("a ...\n...\nc 3", True),
        ("...\na 1\n...", True),
        ("a ...\nc 3", False),
        ("a 1\nb 2", False),
        ("", False),
    ],
)
def test_three_dots_stand_for_a_part_of_a_line_or_for_whole_lines(shown: str, *, matches: bool) -> None:
    assert is_as_shown("a 1\nb 2\nc 3\n", shown) is matches
