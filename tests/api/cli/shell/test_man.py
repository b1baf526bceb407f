"""The manual page: every command is in it, and the programs that read manual pages accept it."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.cli.shell.man import CLUSTER_SELECTION_ORDER, _escape_roff

COMMANDS_PAGE = Path(__file__).parents[4] / "docs/reference/commands.md"


def test_the_manual_page_has_all_commands_and_no_warnings(tmp_path: Path) -> None:
    page = CliRunner().invoke(main, ["man"]).stdout
    for line in (
        ".SS trilith put SOURCE TARGET",
        ".SS trilith process restart NAME",
        r".SS trilith member move\-leader NAME",
        ".SS trilith chaos",
        r".B \-\-checksum",
        ".SH ENVIRONMENT",
    ):
        assert line in page.splitlines()
    file = tmp_path / "trilith.1"
    file.write_text(page, encoding="utf-8")
    checks = (["man", "--warnings", "-l", str(file)], ["mandoc", "-T", "lint", str(file)])
    present = [check for check in checks if shutil.which(check[0])]
    for check in present:
        done = subprocess.run(check, capture_output=True, env=os.environ | {"LC_ALL": "C.UTF-8"}, check=False)
        shown = done.stderr if check[0] == "man" else done.stdout + done.stderr
        assert (done.returncode, shown) == (0, b"")
    if not present:
        pytest.skip("neither man nor mandoc is installed")


def test_text_is_no_request_to_the_formatter() -> None:
    assert _escape_roff(r".x \b -") == r"\&.x \eb \-"
    assert _escape_roff("'x") == r"\&'x"


def test_the_order_of_clusters_is_that_of_the_documentation() -> None:
    text = " ".join(COMMANDS_PAGE.read_text(encoding="utf-8").replace("`", "").split())
    assert [choice for choice in CLUSTER_SELECTION_ORDER if choice not in text] == []
