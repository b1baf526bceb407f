"""An unknown command gets a suggestion that exists and does the task, or none."""

import pytest

from api.cli.commands import LISTED_COMMANDS, SHORT_COMMANDS
from api.cli.suggestions import COMMANDS_BY_WORD, suggest_commands
from tests.api.cli.listed import listed_commands, listed_options
from tests.api.cli.served import invoke


@pytest.mark.parametrize(
    ("word", "advice"),
    [
        ("repair", "Did you mean 'check --repair' or 'recover'?"),
        ("restart", "Did you mean 'process restart' or 'down' or 'up'?"),
        ("version", "Did you mean '--version'?"),
        ("config", "Did you mean 'settings'?"),
        ("scrub", "Did you mean 'check --read'?"),
        ("drive", "Did you mean 'disk'?"),
        ("drives", "Did you mean 'disk'?"),
        ("drain", "Did you mean 'disk drain'?"),
        ("replace", "Did you mean 'host replace' or 'disk replace'?"),
        ("Status", "Did you mean 'status'?"),
        ("gte", "Did you mean 'get'?"),
        ("notif", "Did you mean 'notification'?"),
        ("mount", "`trilith --help` lists the commands."),
        ("reset", "`trilith --help` lists the commands."),
    ],
)
def test_an_unknown_word_gets_the_command_for_its_task(word, advice):
    assert f"No such command {word!r}. {advice}\n" in invoke(word, code=2).stderr


def test_a_folder_as_an_extra_argument_leads_to_the_option_for_it(tmp_path):
    assert "use --dir" in invoke("disk", "layout", str(tmp_path), code=2).stderr
    assert "use --dir" not in invoke("disk", "layout", str(tmp_path / "absent"), code=2).stderr
    assert "use --dir" not in invoke("disk", "layout", "--dir", str(tmp_path), "extra", code=2).stderr


def test_a_plural_or_a_doubled_letter_leads_to_its_command():
    for name in LISTED_COMMANDS:
        for word in {f"{name}s", name + name[-1]} - COMMANDS_BY_WORD.keys() - LISTED_COMMANDS.keys():
            assert suggest_commands(word) == [name], word


def test_each_suggestion_exists_and_no_word_is_a_command():
    assert COMMANDS_BY_WORD.keys().isdisjoint({*LISTED_COMMANDS, *SHORT_COMMANDS})
    for line in {line for lines in COMMANDS_BY_WORD.values() for line in lines}:
        name, _, flag = line.partition(" -")
        if line.startswith("-"):
            invoke(line)
        else:
            options = listed_options(listed_commands()[name])
            assert not flag or f"-{flag}" in options, line
