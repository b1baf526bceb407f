"""The table of commands: each name leads to its command, and a command imports only what it needs."""

import subprocess
import sys

import click
import pytest
from click.testing import CliRunner

from api.cli.main import main


@pytest.mark.parametrize(
    ("words", "option"),
    [
        ("member list", "--json"),
        ("level", "--raise"),
        ("snapshot save", "--force"),
        ("snapshot verify", "--cluster-key-file"),
        ("snapshot check", "--repair"),
        ("check", "--delete-lost"),
        ("node invite", "--expires"),
        ("chaos sim", "--seeds"),
        ("import s3", "--follow"),
    ],
)
@pytest.mark.parametrize("flag", ["-h", "--help"])
def test_a_name_leads_to_its_command_with_the_arguments(words: str, option: str, flag: str, monkeypatch) -> None:
    command = main
    for word in words.split():
        command = command.get_command(click.Context(command), word)
        monkeypatch.setattr(command, "_help_option", None)  # click keeps that of an earlier test, which may lack -h
    done = CliRunner().invoke(main, [*words.split(), flag], prog_name="trilith")
    assert done.exit_code == 0
    assert done.output.startswith(f"Usage: trilith {words} [OPTIONS]")
    assert option in done.output


@pytest.mark.parametrize(
    ("words", "unused"),
    [
        (["ls", "--dir", "none"], {"trio", "quart", "lmdb"}),
        (["--help"], {"quart", "lmdb", "chaos", "api.data"}),
        (["man"], {"quart", "chaos"}),
    ],
)
def test_a_command_does_not_import_what_it_does_not_use(words: list[str], unused: set[str], tmp_path) -> None:
    code = (
        "import atexit, sys; from api.cli.main import main; "
        f"atexit.register(lambda: print('imported:', *{unused}.intersection(sys.modules))); main()"
    )
    done = subprocess.run([sys.executable, "-P", "-c", code, *words], cwd=tmp_path, capture_output=True, check=False)
    assert b"Traceback" not in done.stderr
    assert done.stdout.splitlines()[-1] == b"imported:"
