"""Completion of commands, options, buckets and keys."""

import os
import subprocess
import time
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner

from api.cli.main import main
from api.cli.shell import completion, names
from tests.api.cli.served import commands
from tests.polling import TIMEOUT_S

assert completion  # registers the classes of the shells, as a shell's request does


def complete(*words: str, **environment: str) -> list[str]:
    """What bash gets for the last of these words."""
    asked = {
        "_TRILITH_COMPLETE": "bash_complete",
        "COMP_WORDS": "\n".join(("trilith", *words)),
        "COMP_CWORD": str(len(words)),
    }
    done = CliRunner().invoke(main, [], prog_name="trilith", env=environment | asked)
    assert (done.exit_code, done.stderr) == (0, ""), done
    return [line for line in done.stdout.splitlines() if line]


@pytest.mark.parametrize(
    ("words", "found"),
    [
        (("sta",), ["plain,standby", "plain,stat", "plain,status"]),
        (("ls", "--vers"), ["plain,--versions"]),
        (("disk", "re"), ["plain,remove", "plain,replace"]),
        (("member", "move-leader", "--di"), ["plain,--dir"]),  # a program of another package
        (("up", "--transport", "t"), ["plain,tcp"]),
        (("put", "a"), ["file,"]),
        (("sync", "./a"), ["file,"]),
        (("sync", "nothing"), ["file,"]),
        (("get", "box/a"), []),
    ],
)
def test_commands_options_and_files_are_completed_without_a_cluster(
    words: tuple[str, ...], found: list[str], tmp_path: Path
) -> None:
    assert complete(*words, TRILITH_DIR=str(tmp_path)) == found


async def test_buckets_and_keys_are_completed_one_level_at_a_time(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(names, "TIMEOUT_S", TIMEOUT_S)
    for name in ("a b", "a:c", "deep/x"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    async with commands() as (trilith, cluster):
        await trilith("mb", "box")
        await trilith("put", "-r", str(tmp_path), "box/in")
        for words, found in (
            (("ls", ""), ["box/", "default/"]),
            (("rb", "b"), ["box"]),
            (("get", "box/"), ["box/in/"]),
            (("get", "box/in/"), ["box/in/deep/", r"box/in/a\ b", "box/in/a:c"]),
            (("put", "file", "box/in/d"), ["box/in/deep/"]),
            (("sync", "box/in/d"), ["box/in/deep/"]),
            (("rb", "s3://b"), ["s3://box"]),
            (("sync", "s3://box/in/d"), ["s3://box/in/deep/"]),
            (("ls", "s3", ":", "//"), ["//box/", "//default/"]),  # as bash splits words by default
            (("cp", "s3", ":", "//box/x", "s3", ":", "//box/i"), ["//box/in/"]),
            (("get", "box/in/a", ":"), ["c"]),
        ):
            lines = await trio.to_thread.run_sync(lambda words=words: complete(*words, **trilith.environment))
            assert lines == [f"plain,{each}" for each in found], words
        assert cluster


def test_a_cluster_that_does_not_answer_is_not_awaited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(names, "TIMEOUT_S", 0.01)
    monkeypatch.setattr(names, "_list_matching_names", lambda *_: time.sleep(600))
    assert complete("rb", "b") == []


@pytest.mark.probe
def test_bash_completes_keys_with_spaces_and_adds_none_after_a_slash(tmp_path: Path) -> None:
    program = tmp_path / "trilith"
    program.write_text("#!/bin/sh\nprintf 'plain,%s\\n' \"$ANSWER\"\n")
    program.chmod(0o755)
    script = CliRunner().invoke(main, ["completion", "bash"]).stdout
    test = """
        compopt() { printf 'compopt %s %s\n' "$@"; }
        COMP_WORDS=(trilith ls b) COMP_CWORD=2
        _trilith_completion trilith
        printf '%s\\n' "${COMPREPLY[@]}"
    """
    for answer, shown in ((r"box/a\ b", "box/a\\ b\n"), ("box/", "compopt -o nospace\nbox/\n")):
        environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "ANSWER": answer}
        done = subprocess.run(
            ["bash", "--norc", "-c", script + test], env=environment, capture_output=True, text=True, check=True
        )
        assert (done.stdout, done.stderr) == (shown, "")


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_each_shell_has_a_script(shell: str) -> None:
    script = CliRunner().invoke(main, ["completion", shell]).stdout
    assert f"_TRILITH_COMPLETE={shell}_complete" in script
    assert ("compopt -o nospace" in script) == (shell == "bash")
    assert ("-S ''" in script) == (shell == "zsh")
