"""The manual is published as a website, and Chromium browses it through an edge."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from chaos.harness.processes import ClusterProcesses
from tests.clients.environments import environment
from tests.driver import trilith
from tests.folders import short_folder
from tests.long_timeouts import init_cluster
from tests.polling import block_until
from tests.probe.edges import EdgeProcess

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
HEAD = '<!doctype html><meta charset="utf-8"><link rel="stylesheet" href="/style.css"><link rel="icon" href="data:,">'


def generate(site):
    """Render README and docs. Returns the number of pages."""
    shutil.copytree(ROOT / "docs", site / "docs", ignore=shutil.ignore_patterns("*.md"))
    pages = {
        Path(str(page.relative_to(ROOT)).replace("README.md", "index.md")).with_suffix(".html"): page.read_text()
        for page in (*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"))
    }
    for page, text in (pages | {Path("404.html"): "# No such page"}).items():
        linked = re.sub(r"\.md(?=[)#])", ".html", text.replace("README.md", "index.md"))
        (site / page).write_text(HEAD + MarkdownIt("commonmark").enable("table").render(linked))
    (site / "style.css").write_text("body { max-width: 800px }")
    return len(pages)


@pytest.mark.clients
def test_a_browser_reads_the_manual_through_an_edge():
    python = environment("console", HERE.with_name("console") / "requirements.txt")
    with (
        short_folder() as folder,
        ClusterProcesses(init_cluster(folder / "c")) as roles,
        EdgeProcess(roles, "near") as edge,
    ):
        site, host = folder / "site", f"manual.s3-website.localhost:{edge.port}"
        pages, start = generate(site), f"http://{host}/"
        trilith("website", "manual", str(site), access=roles.access())
        lifetime = "max-age=0, s-maxage=3600, stale-if-error=3600"
        trilith("bucket", "set", "manual", "--cache-control", lifetime, "--edge-responses", access=roles.access())

        done = subprocess.run([python, HERE / "manual.py", start], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        first, second = json.loads(done.stdout)
        assert first["headings"] == second["headings"]
        assert len(first["headings"]) > pages
        assert (first["headings"][f"{start}docs/"], first["headings"][f"{start}no/such/page"]) == (
            "The Trilith manual",
            "No such page",
        )
        others = {url.removeprefix(start): status for url, (status, _) in second["responses"].items() if status != 200}
        assert others == {"docs": 302, "no/such/page": 404}
        alone = [url for url, (_, cached) in second["responses"].items() if cached.startswith("near; hit")]
        assert any(url.endswith(".png") for url in alone)
        print(pages, "pages;", len(alone), "of", len(second["responses"]), "without the origin")  # noqa: T201

        def home():
            return edge.http("GET", "/", key=False, host=host)

        (site / "index.html").write_text("renewed")
        trilith("website", "manual", str(site), access=roles.access())
        block_until(home, lambda got: got.body == b"renewed" and got.headers["cache-status"].startswith("near; hit"))
        operator = roles.access(operator=True)
        block_until(lambda: json.loads(trilith("edge", "list", "--json", access=operator).stdout)["edges"][0]["local"])
        roles.kill("api-1")
        assert block_until(home, lambda got: "stale-if-error" in got.headers.get("cache-status", "")).body == b"renewed"
