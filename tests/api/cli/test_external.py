"""Commands that are programs of other packages: which program replaces the process, with which arguments."""

import os
import sys

import pytest
from click.testing import CliRunner

from api.cli.main import main


class Replaced(Exception):
    """Another program would replace this process."""


@pytest.mark.parametrize(
    ("given", "program"),
    [
        (["member", "list", "--json"], ["api.cli.metadata.member", "list", "--json"]),
        (["level", "--raise"], ["api.cli.metadata.level", "--raise"]),
        (["level", "--help"], ["api.cli.metadata.level", "--help"]),
        (["snapshot", "save", "f", "--force"], ["api.cli.metadata.snapshot_files", "save", "f", "--force"]),
        (["snapshot", "verify", "-h"], ["api.cli.metadata.snapshot_files", "verify", "-h"]),
        (["snapshot", "check"], ["api.cli.check.snapshot_check"]),
        (["check", "--repair"], ["api.cli.check.command", "--repair"]),
        (["chaos", "sim", "--seeds", "1-2"], ["chaos", "sim", "--seeds", "1-2"]),
        (["import", "s3", "--help"], ["api.cli.importing", "s3", "--help"]),
    ],
)
def test_a_command_runs_its_program_with_the_same_arguments(
    given: list[str], program: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def replace(file: str, arguments: list[str]) -> None:
        assert file == sys.executable
        raise Replaced(arguments)

    monkeypatch.setattr(os, "execv", replace)
    done = CliRunner().invoke(main, given)
    assert isinstance(done.exception, Replaced)
    assert done.exception.args[0] == [sys.executable, "-P", "-m", *program]
