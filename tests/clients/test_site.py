"""The manual as a website: it has every page and command, has no broken link, and needs no other site."""

import html
import re
import shutil
import subprocess
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.api.cli.listed import listed_commands, listed_options
from tests.clients.environments import FOLDER, environment

pytestmark = pytest.mark.clients

ROOT = Path(__file__).parents[2]


def build(checkout, site):
    line = [sys.executable, checkout / ".ci/site/build.py", site]
    return subprocess.run(line, capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    done = build(ROOT, folder := tmp_path_factory.mktemp("served") / "trilith")
    assert done.returncode == 0, done.stderr
    return folder


def test_the_site_has_every_page_and_the_help_of_every_option(site):
    assert len([*site.rglob("index.html")]) == len([*(ROOT / "docs").rglob("*.md")])
    page = (site / "reference/commands/index.html").read_text()
    shared = page.partition('id="shared-options"')[2].partition("<h2")[0]
    for name, command in listed_commands().items():
        section = page.partition(f'id="trilith-{name.replace(" ", "-")}"')[2].partition("<h")[0]
        text = html.unescape(re.sub("<[^>]*>", "", section))
        helps = text + html.unescape(re.sub("<[^>]*>", "", shared))
        for flag, option in listed_options(command).items():
            assert flag in text, name
            assert " ".join((option.help or "").replace("`", "").split()) in helps, name


def test_no_file_embeds_a_file_of_another_site(site):
    embedded = re.compile(r"""(?:\bsrc=|<link[^>]*href=|url\(|@import )["']?(?:https?:)?//\S*""")
    files = [*site.rglob("*.html"), *site.rglob("*.css")]
    assert [found for file in files for found in embedded.findall(file.read_text())] == []


def test_dark_mode_copying_diagrams_and_search_work_without_other_sites(site):
    drawn = [page.parent for page in site.rglob("index.html") if 'class="mermaid"' in page.read_text()]
    places = ["", "use/console/", "reference/commands/", *(f"{page.relative_to(site)}/" for page in drawn)]
    python = environment("console", FOLDER / "console/requirements.txt")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=site.parent)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}/{site.name}/"  # below a path, as on GitHub Pages
        code = subprocess.call([python, FOLDER / "console/manual.py", url, *places])
        server.shutdown()
    assert code == 0


def test_a_broken_anchor_fails_the_build(tmp_path):
    for folder in ("docs", ".ci", "api/operator/console/static"):
        shutil.copytree(ROOT / folder, tmp_path / folder)
    shutil.copy(ROOT / "mkdocs.yml", tmp_path)
    with (tmp_path / "docs" / "README.md").open("a") as index:
        index.write("\n[Broken](install.md#no-such-section)\n")
    done = build(tmp_path, tmp_path / "site")
    assert done.returncode != 0
    assert "no-such-section" in done.stderr
