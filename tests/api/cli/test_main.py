"""The table of commands: each name leads to its command, and a command imports only what it needs."""

import subprocess
import sys

import click
import pytest
from click.testing import CliRunner

from api.cli.commands import SHORT_COMMANDS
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
        ("backup verify", "--cluster-key-file"),
        ("backup check", "--repair"),
        ("check", "--delete-lost"),
        ("backup add", "--force"),
        ("disk rm", "--lose-chunks"),
        ("user ls", "--json"),
        ("key create", "--permissions"),
        ("mb", "--versioning"),
        ("host add", "--expires"),
        ("chaos simulate sim", "--seeds"),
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
        (["ls", "--dir", "none"], {"trio", "quart", "lmdb", "rich", "logging", "subprocess"}),
        (["--help"], {"quart", "lmdb", "chaos", "api.core.data"}),
        (["man"], {"quart", "chaos"}),
    ],
)
@pytest.mark.exhaustive
def test_a_command_does_not_import_what_it_does_not_use(words: list[str], unused: set[str], tmp_path) -> None:
    code = (
        "import atexit, sys; from trilith import main; "
        f"atexit.register(lambda: print('imported:', *{unused}.intersection(sys.modules))); main()"
    )
    done = subprocess.run([sys.executable, "-P", "-c", code, *words], cwd=tmp_path, capture_output=True, check=False)
    assert b"Traceback" not in done.stderr
    assert done.stdout.splitlines()[-1] == b"imported:"


def test_the_help_begins_with_twelve_commands_and_names_the_short_ones() -> None:
    text = CliRunner().invoke(main, ["--help"], terminal_width=80).output
    first = text.partition("Start here:\n")[2].partition("\n\n")[0]
    assert " ".join(line.split()[0] for line in first.splitlines()) == FIRST_WEEK
    assert [name for name in SHORT_COMMANDS if f"`{name}`" not in text] == []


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


@pytest.mark.parametrize(
    ("line", "name", "listen"),
    [
        ("up --listen=127.0.0.2 --port=9000 --insecure-listen -- /srv/trilith", "up", "127.0.0.2"),
        ("up --listen :: --insecure-listen", "up", "::"),
        ("host /data/store --listen :: --admin-listen :: --insecure-listen", "autojoin", "::"),
    ],
    ids=["supervisor", "image", "chart"],
)
def test_a_host_starts_with_the_command_lines_of_the_previous_release(line, name, listen, monkeypatch):
    calls = []
    monkeypatch.setattr(listed_commands()[name], "callback", lambda **options: calls.append(options))
    done = CliRunner().invoke(main, line.split(), env={"TRILITH_HOSTS": "a,b", "TRILITH_SECRET_FILE": "secret"})
    assert done.exit_code == 0, done.output
    assert [(call["listen"], call["insecure_listen"]) for call in calls] == [(listen, True)]


def test_the_module_that_a_detached_start_runs_calls_itself_trilith():
    line = [sys.executable, "-P", "-m", "api.cli.main", "--help"]
    assert subprocess.run(line, capture_output=True, text=True, check=True).stdout.startswith("Usage: trilith ")
