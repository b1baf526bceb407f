"""The table of commands: each name leads to its command, and a command imports only what it needs."""

import subprocess
import sys

import click
import pytest
from click.testing import CliRunner

from api.cli.commands import LEGACY_COMMANDS
from api.cli.grammar import CommandGroup
from api.cli.main import main
from tests.api.cli.listed import listed_commands

FIRST_WEEK = "up server status bucket ls cp rm sync share user backup down"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "option"),
    [
        ("member list", "--json"),
        ("level", "--raise"),
        ("snapshot save", "--force"),
        ("snapshot verify", "--cluster-key-file"),
        ("snapshot check", "--repair"),
        ("check", "--delete-lost"),
        ("backup add", "--force"),
        ("disk rm", "--lose-chunks"),
        ("user ls", "--json"),
        ("user key add", "--permissions"),
        ("node add", "--directory"),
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
        (["--help"], {"quart", "lmdb", "chaos", "api.core.data"}),
        (["man"], {"quart", "chaos"}),
    ],
)
@pytest.mark.exhaustive
def test_a_command_does_not_import_what_it_does_not_use(words: list[str], unused: set[str], tmp_path) -> None:
    code = (
        "import atexit, sys; from api.cli.main import main; "
        f"atexit.register(lambda: print('imported:', *{unused}.intersection(sys.modules))); main()"
    )
    done = subprocess.run([sys.executable, "-P", "-c", code, *words], cwd=tmp_path, capture_output=True, check=False)
    assert b"Traceback" not in done.stderr
    assert done.stdout.splitlines()[-1] == b"imported:"


def test_the_help_begins_with_twelve_commands_and_lists_no_predecessor() -> None:
    text = CliRunner().invoke(main, ["--help"], terminal_width=80).output
    first = text.partition("Start here:\n")[2].partition("\n\n")[0]
    assert " ".join(line.split()[0] for line in first.splitlines()) == FIRST_WEEK
    assert [name for name in LEGACY_COMMANDS if f"\n  {name} " in text] == []


def test_each_group_lists_one_name_of_a_verb_and_accepts_its_synonyms() -> None:
    groups = {name: each for name, each in listed_commands().items() if isinstance(each, click.Group)}
    assert groups.keys() >= {"host", "disk", "bucket", "user", "group", "key", "backup"}
    for name, group in groups.items():
        context = click.Context(group)
        assert isinstance(group, CommandGroup), name
        # `backup ls` does what `backup list` does, and also lists objects.
        synonyms = ("ls", "list"), ("rm", "remove"), ("delete", "remove"), ("create", "add")
        for synonym, verb in synonyms[name == "backup" :]:
            assert synonym not in group.list_commands(context), name
            assert group.get_command(context, synonym) is group.get_command(context, verb), name


def test_the_old_name_of_backup_does_not_seem_to_snapshot_a_bucket() -> None:
    assert "No such command 'create'" in CliRunner().invoke(main, ["snapshot", "create", "photos"]).output


@pytest.mark.parametrize(
    ("line", "variable", "runs"),
    [
        ("host there --hosts a,b", "", True),
        ("host add --hosts=a,b", "", True),
        ("host add", "", False),
        ("host", "a,b", True),
        ("host /data", "a,b", True),
        ("host add", "a,b", False),
        ("host list", "a,b", True),
        ("host --help", "a,b", False),
    ],
)
def test_host_with_a_list_of_hosts_runs_one_whatever_its_folder_is_named(line, variable, runs, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TRILITH_HOSTS", variable)
    (tmp_path / "list").mkdir()
    context = click.Context(main)
    _, found, rest = main.resolve_command(context, line.split())
    assert (found is main.get_command(context, "autojoin"), rest) == (runs, line.split()[1:])


def test_the_module_that_a_detached_start_runs_calls_itself_trilith():
    line = [sys.executable, "-P", "-m", "api.cli.main", "--help"]
    assert subprocess.run(line, capture_output=True, text=True, check=True).stdout.startswith("Usage: trilith ")
