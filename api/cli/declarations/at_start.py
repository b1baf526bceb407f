"""The option --apply of the commands that run a host."""

import subprocess
import sys

import click

from cluster.config import Config
from cluster.errors import Refused
from cluster.local.endpoints import Endpoints

VARIABLE = "TRILITH_APPLY"

apply_option = click.option(
    "--apply",
    "apply_file",
    envvar=VARIABLE,
    type=click.Path(exists=True, dir_okay=False),
    help=f"At each start, apply this file of `trilith apply` (or {VARIABLE}).",
)


def apply_at_start(file: str, config: Config, endpoints: Endpoints) -> None:
    """Apply a file in a process of its own, because the supervisor would keep megabytes of modules. That process
    prints the outcome. Raises Refused (NotApplied)."""
    line = [sys.executable, "-P", "-m", "api.cli.declarations", file, config.base, endpoints.operator]
    if subprocess.run(line, stdin=subprocess.DEVNULL, check=False).returncode:  # noqa: S603 - our own module
        raise Refused("NotApplied", f"{file} could not be applied; see above")
