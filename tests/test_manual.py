"""Each command of the README and of the task pages is run by a test (see `manual`)."""

from importlib import import_module

import pytest

from tests import manual
from tests.manual import ROOT

FILES = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
PAGES = [str(file.relative_to(ROOT)) for file in FILES if file.parent.name not in ("internals", "reference")]


def test_a_test_runs_each_command_unless_it_is_listed_with_a_reason():
    for file in (ROOT / "tests").rglob("test_*.py"):
        if b"\n@runs(" in file.read_bytes():
            import_module(".".join(file.relative_to(ROOT).with_suffix("").parts))
    printed = [step for page in filter(manual.has_commands, PAGES) for step in manual.steps(page)]
    left = [step for step in printed if step not in manual.named]
    assert [f"{step.page}: {step.command}" for step in left if not manual.is_exempt(step)] == []
    assert [start for start in manual.NOT_RUN if not any(step.command.startswith(start) for step in left)] == []


def test_a_test_fails_if_it_leaves_out_one_of_its_commands(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("## Task\n```sh\nfirst \\\n  PLACE   # why\nsecond <<END\ntext\nEND\n```\n")
    first, second = manual.steps(str(page), "Task")
    with pytest.raises(AssertionError, match="not run"), manual.runs(str(page)):
        assert manual.words(first.command, {"PLACE": "here"}) == ["first", "here"]
    with manual.runs(str(page)):
        assert manual.typed(second.command) == "second <<END\ntext\nEND"
