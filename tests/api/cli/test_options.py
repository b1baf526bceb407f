"""The folder of a cluster can be given as DIRECTORY or by --dir."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from api.cli.main import main
from tests.stored import interface


def test_each_command_with_a_directory_accepts_the_option() -> None:
    found = {
        name: "--dir" in interface.flags(command)
        for name, command in interface.commands()
        if any(parameter.human_readable_name == "DIRECTORY" for parameter in command.params)
    }
    assert found.keys() >= {"up", "down", "check", "join", "backup check", "backup restore"}
    assert [name for name, accepted in found.items() if not accepted] == []


@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        ("down", 0, "runs in usual"),
        ("down one", 0, "runs in one"),
        ("down --dir one", 0, "runs in one"),
        ("down one/ --dir one", 0, "runs in one"),
        ("down one --dir two", 2, "two clusters"),
        ("backup restore file", 2, "Missing argument 'DIRECTORY'"),
    ],
)
def test_which_folder_is_used(line: str, code: int, text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    done = CliRunner().invoke(main, line, env={"TRILITH_DIR": "usual"})
    assert (done.exit_code, text in done.output) == (code, True), done.output
