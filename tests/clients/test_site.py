"""MkDocs builds the manual as a website, and its configuration lets no broken link pass."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.clients.environments import environment

pytestmark = pytest.mark.clients

ROOT = Path(__file__).parents[2]


def build(checkout, site):
    line = [environment("site"), "-m", "mkdocs", "build", "--site-dir", site]
    return subprocess.run(line, cwd=checkout, capture_output=True, text=True, check=False)


def test_the_site_has_every_page(tmp_path):
    done = build(ROOT, tmp_path)
    assert done.returncode == 0, done.stderr
    assert len(list(tmp_path.rglob("index.html"))) == len(list((ROOT / "docs").rglob("*.md")))


def test_a_broken_anchor_fails_the_build(tmp_path):
    shutil.copytree(ROOT / "docs", tmp_path / "docs")
    shutil.copy(ROOT / "mkdocs.yml", tmp_path)
    with (tmp_path / "docs" / "README.md").open("a") as index:
        index.write("\n[Broken](install.md#no-such-section)\n")
    done = build(tmp_path, tmp_path / "site")
    assert done.returncode != 0
    assert "no-such-section" in done.stderr
