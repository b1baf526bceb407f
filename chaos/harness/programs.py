"""Runs the third-party programs that a benchmark needs."""

import subprocess
from pathlib import Path

from cluster.errors import Refused


def run_program(program: str, *arguments: str | Path) -> str:
    """Run a program from the PATH, and return its standard output.

    Raises Refused with the code NoProgram if the program is not installed, or ProgramFailed if it fails.
    """
    try:
        done = subprocess.run([program, *arguments], capture_output=True, text=True, check=False)  # noqa: S603
    except FileNotFoundError:
        raise Refused("NoProgram", f"this benchmark needs the program `{program}`, which is not on the PATH") from None
    if done.returncode:
        raise Refused("ProgramFailed", f"{program} failed: {done.stderr.strip()}")
    return done.stdout
