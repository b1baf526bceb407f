"""The terminal sessions of the README, the tour and the page about the REST API, run as they are printed there."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.harness.local_cluster import NO_USER_STATE_ENV, LocalCluster
from tests.clients.environments import environment
from tests.long_timeouts import init_cluster

ROOT = Path(__file__).parents[2]
VARYING = r"\d{4}-\d\d-\d\dT[\d:.]+Z|meta-\d"
SEPARATOR = "--- next command ---"


def commands_and_outputs(page: str) -> list[tuple[str, str]]:
    return re.findall(r"^\$ (.*)\n((?:(?!\$ |```).*\n)*)", page, re.MULTILINE)


def is_as_shown(printed: str, shown: str) -> bool:
    """Compare an output with the page, where `...` stands for any text in a line. Times and the leader may differ."""
    printed, shown = (re.sub(VARYING, "VARYING", text).strip() for text in (printed, shown))
    return re.fullmatch(".*".join(map(re.escape, shown.split("..."))), printed) is not None


@pytest.mark.probe
@pytest.mark.parametrize("name", ["README.md", "docs/tour.md", "docs/rest-api.md"])
def test_the_commands_print_what_the_page_shows(name: str, folder: Path) -> None:
    checkout, programs = folder, [Path(sys.executable).parent, environment("aws").parent]
    (checkout / ".venv/bin").mkdir(parents=True)
    (checkout / ".venv/bin/activate").write_text(f"PATH={shlex.quote(str(programs[0]))}:$PATH")
    with LocalCluster(init_cluster(checkout / "data")) as cluster:
        page = (ROOT / name).read_text("utf-8").replace("http://127.0.0.1:9000", cluster.access().endpoint)
        page = page.replace("http://127.0.0.1:9001", cluster.access(operator=True).endpoint)
        steps = commands_and_outputs(page)
        printed = subprocess.run(
            ["bash", "-c", f"\necho {SEPARATOR}\n".join(command for command, _ in steps)],
            cwd=checkout,
            env={
                "PATH": f"{os.environ['PATH']}:{programs[1]}",
                "HOME": str(folder),
                "AWS_EC2_METADATA_DISABLED": "true",
            }
            | NO_USER_STATE_ENV,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=600,
            check=False,
        ).stdout.split(SEPARATOR)
    assert len(steps) > 5
    for (command, shown), output in zip(steps, printed, strict=True):
        assert is_as_shown(output, shown), f"$ {command}\n{output}"
