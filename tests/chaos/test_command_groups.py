"""The help of `trilith chaos` shows a few groups, and the manual names each command with its group."""

import re
from pathlib import Path

from click.testing import CliRunner

from chaos.__main__ import main

ROOT = Path(__file__).parents[2]


def test_the_help_lists_only_the_demo_and_the_groups():
    listed = CliRunner().invoke(main, ["--help"]).output.partition("Commands:\n")[2]
    assert re.findall(r"^  (\S+)", listed, re.MULTILINE) == ["demo", "inject", "simulate", "measure", "fuzz"]


def test_the_manual_names_only_listed_commands():
    pages = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
    text = " ".join(page.read_text("utf-8") for page in pages)
    named = set(re.findall(r"trilith\s+chaos\s+([a-z-]+)(?: ([a-z][a-z-]*))?", text)) - {("--help", "")}
    listed = {(name, inner) for name, each in main.commands.items() for inner in ("", *getattr(each, "commands", ()))}
    assert named
    assert named - listed == set()
