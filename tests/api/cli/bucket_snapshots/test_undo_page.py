"""The page "Undo a mistake", run in a shell as it is written."""

import os
import re
import sys
from pathlib import Path

import pytest
import trio

from tests.api.cli.served import commands

PAGE = Path(__file__).parents[4] / "docs" / "undo.md"
_VARIES = re.compile(r"b\d+-r\d+|\d{8}-\d{6}")
"""The numbers in an alias and in the label of a restore's snapshot."""
_NEXT = "--- next command"


def transcript() -> list[tuple[str, str]]:
    """Each command of the page, and the output that the page shows for it."""
    blocks = "".join(re.findall(r"^```\n(.*?)^```$", PAGE.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE))
    before, *steps = re.split(r"^\$ ", blocks, flags=re.MULTILINE)
    assert not before
    return [(command, output) for command, _, output in (step.partition("\n") for step in steps)]


@pytest.mark.probe
async def test_each_command_succeeds_and_prints_what_the_page_shows(tmp_path: Path) -> None:
    steps = transcript()
    async with commands(stewards=1) as (trilith, cluster):
        await cluster.start("steward-1")
        environment = trilith.environment | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(tmp_path),
            "TZ": "IST-5:30",
        }
        script = f"\necho {_NEXT}\n".join(command for command, _ in steps)
        done = await trio.run_process(
            ["bash", "-euo", "pipefail", "-c", script],
            env=environment,
            cwd=tmp_path,
            capture_stdout=True,
            capture_stderr=True,
            check=False,
        )
    assert done.returncode == 0, (done.stdout.decode(), done.stderr.decode())
    for (command, shown), printed in zip(steps, done.stdout.decode().split(f"{_NEXT}\n"), strict=True):
        if shown != "...\n":
            assert _VARIES.sub("", printed) == _VARIES.sub("", shown), command
