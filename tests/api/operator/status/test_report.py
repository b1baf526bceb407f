"""When work counts as stuck, and the commands that findings name."""

import ast
import re
from pathlib import Path

import msgspec
import pytest
import trio

from api.cli.commands import HELP_SECTIONS
from api.cli.local.status import _print_status
from api.operator.schema import ChunkdFacts, Finding, HostFacts
from api.operator.status import report
from api.operator.status.report import FAILING_S, STALLED_S, SectionReport
from tests.api.cli.status_facts import facts_of, status_of
from tests.api.operator.status.watched import parse_command


@pytest.mark.parametrize(
    ("judge", "limit_s"),
    [(SectionReport.is_work_failing_persistently, FAILING_S), (SectionReport.is_work_stalled, STALLED_S)],
)
async def test_work_is_stuck_only_while_every_reading_finds_it_unchanged(judge, limit_s, autojump_clock):
    seen, stuck = {}, []
    for progress in ("a", "a", "a", None, "a", "b", "b", "b"):
        reading = SectionReport("jobs", None, seen)
        stuck.append(progress is not None and judge(reading, progress))
        seen = reading.seen
        await trio.sleep(limit_s / 2)
    assert stuck == [False, False, True, False, False, False, False, True]


async def test_a_process_that_has_just_started_judges_a_failure_by_the_age_of_the_work():
    assert [
        SectionReport("jobs", None, None).is_work_failing_persistently("a", age_s=age_s) for age_s in (1, 2 * FAILING_S)
    ] == [
        False,
        True,
    ]


def commands_in(source):
    """The commands in texts, in tuples and in the arguments of `add`. What is not a constant becomes `1`."""
    names = {name for section in HELP_SECTIONS.values() for name in section}
    yield from re.findall(r"`(trilith [^`]+)`", source)
    for node in ast.walk(ast.parse(source)):
        is_add = isinstance(node, ast.Call) and ast.unparse(node.func).endswith("add")
        parts = node.args[1:] if is_add else node.elts if isinstance(node, ast.Tuple) else []
        words = [
            one.value if isinstance(one, ast.Constant) else "1"
            for one in parts
            if ast.unparse(one) not in ("*force", "*keep")
        ]
        starts = [at for at, word in enumerate(words) if word in names]
        if starts and (is_add or (starts[0] == 0 and "1" in words) or "add" in words):  # else states or labels
            yield " ".join(["trilith", *words[starts[0] :], "--dir", "data"])


def test_each_command_in_a_subject_exists():
    files = [file for file in Path(report.__file__).parent.glob("*.py") if file.stem != "handler"]
    commands = {command for file in files for command in commands_in(file.read_text())}
    assert {"trilith disk replace 1 --dir data", "trilith level --raise 1 --dir data", "trilith down"} <= commands
    for command in commands:
        parse_command(command.replace("class set 1", "class set GLACIER"))


def test_the_command_explains_a_scrub_and_a_count_of_disks_without_a_leader(capsys):
    scrub = {"scrub_percent": 40.0, "scrub_seconds_left": 7200}
    facts = status_of([], [facts_of(ChunkdFacts, name="chunk-1", up=True, state="ok", **scrub)])
    hosts = [facts_of(HostFacts, name=name, state="up", members=[], disks=[], services=[]) for name in "ab"]
    _print_status(msgspec.structs.replace(facts, hosts=hosts), [], in_full=True)
    said = capsys.readouterr().out
    assert "1 of 1 disk; other hosts may have additional disks\n" in said
    assert "scrub 40 % done, ends in 2 h" in said


def test_the_command_escapes_the_texts_of_findings(capsys):
    facts = status_of([], [])
    facts.findings = [Finding("degraded", "chunk-2 is down"), Finding("advice", "a target\x1b fails")]
    _print_status(facts, [], in_full=False)
    assert "\nproblems:\n  chunk-2 is down\nadvice:\n  a target\\x1b fails\n" in capsys.readouterr().out
