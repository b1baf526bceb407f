"""The generated reference matches the code, and the text around it names only what exists."""

import re

import pytest

from tests.reference import FOLDER, PAGES, PRODUCT, ROOT, codes_in_source, current_text, escaped


@pytest.fixture(scope="module")
def source():
    files = [file for top in PRODUCT for file in (ROOT / top).rglob("*.py")]
    return "".join(file.read_text("utf-8") for file in [*files, *ROOT.glob("*.py")])


@pytest.mark.parametrize("name", PAGES)
def test_a_page_is_current(name):
    written = (FOLDER / f"{name}.md").read_text("utf-8")
    assert written.splitlines() == current_text(name).splitlines(), "run `make reference`"


def test_the_settings_page_has_exactly_the_variables_that_trilith_reads(source):
    variable = r"\b_?TRILITH_[A-Z_]*[A-Z]\b"
    named, read = ({*re.findall(variable, text)} for text in ((FOLDER / "settings.md").read_text("utf-8"), source))
    assert read - named == set()
    assert {name for name in named - read if name.removesuffix("_FILE") not in read} <= {"_TRILITH_COMPLETE"}  # click's


def test_the_common_errors_are_among_the_codes_that_the_generator_finds():
    section = (FOLDER / "errors.md").read_text("utf-8").partition("## Common errors\n")[2].partition("\n## ")[0]
    codes = re.findall(r"`(\w+)`", " ".join(re.findall(r"^\| (.+?) \|", section, re.MULTILINE)))
    assert codes
    assert set(codes) - set().union(*codes_in_source().values()) == set()


def test_markdown_in_a_help_text_stays_text():
    assert escaped("Keep *.tmp, A_B\n and `a*b` in <dir>.") == "Keep &#42;.tmp, A_B and `a*b` in &#60;dir>."
