"""Runs the third-party programs that a benchmark needs."""

import subprocess
from pathlib import Path

from cluster.errors import Refused


def run_program(program: str, *arguments: str | Path, is_interruptible: bool = True) -> str:
    """Run a program from the PATH, and return its standard output. Ctrl-C reaches only an interruptible program.

    Raises Refused with the code NoProgram if the program is not installed, or ProgramFailed if it fails.
    """
    line, group = [program, *arguments], None if is_interruptible else 0
    try:
        done = subprocess.run(line, capture_output=True, text=True, check=False, process_group=group)  # noqa: S603
    except FileNotFoundError:
        raise Refused("NoProgram", f"this benchmark needs the program `{program}`, which is not on the PATH") from None
    if done.returncode:
        raise Refused("ProgramFailed", f"{program} failed: {done.stderr.strip()}")
    return done.stdout
