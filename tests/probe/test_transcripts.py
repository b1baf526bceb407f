"""The pages whose commands need only a new cluster, run as they are printed."""

from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from tests.clients.environments import environment
from tests.long_timeouts import init_cluster
from tests.probe.transcripts import Terminal, addresses_of, is_as_shown, steps

IN_A_CHECKOUT = [
    "README.md",
    "docs/tour.md",
    "docs/reference/rest.md",
]
"""These pages run beside the folder `data` of `make up`."""


@pytest.mark.probe
@pytest.mark.parametrize("page", IN_A_CHECKOUT)
def test_the_commands_print_what_the_page_shows(page: str, folder: Path) -> None:
    (folder / ".venv/bin").mkdir(parents=True)
    (folder / ".venv/bin/activate").touch()
    with (
        LocalCluster(init_cluster(folder / "data")) as cluster,
        Terminal(folder, addresses_of(cluster), programs=[environment("aws").parent]) as terminal,
    ):
        for step in steps(page):
            if not step.host:
                terminal.type(step)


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
