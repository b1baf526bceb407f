"""The documentation matches the code: links, anchors and named files exist. `test_reference.py` has the reference."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from api.cli.monitoring.commands import ALERTS
from cluster.feature_level import LEVEL

ROOT = Path(__file__).resolve().parent.parent
MANUAL = sorted((ROOT / "docs").rglob("*.md"))
PAGES = [*sorted(ROOT.glob("*.md")), *MANUAL]
PRODUCT = ("api", "chunkd", "cluster", "metaraft", "trilith")
SOURCE = (".py", ".js", ".html", ".yaml", ".txt")

_LINK = re.compile(r"\]\(([^)\s]+)\)")
_FILE = re.compile(r"`((?:api|chaos|chunkd|cluster|docs|metaraft|tests|trilith)/[\w./-]*)`")
_HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)


def anchors(page: Path) -> set[str]:
    """The anchors of a page: its headings as GitHub writes them in URLs. The website merges repeated hyphens, so no
    link to an anchor with them works in both places."""
    headings = _HEADING.findall(page.read_text(encoding="utf-8"))
    found = {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
    return {anchor for anchor in found if "--" not in anchor}


def test_the_upgrade_ends_at_the_highest_level():
    assert f"trilith level --raise {LEVEL}\n" in (ROOT / "docs/run/operate.md").read_text(encoding="utf-8")


def broken_links(page: Path) -> Iterator[str]:
    for link in _LINK.findall(page.read_text(encoding="utf-8")):
        if "://" not in link:
            file, _, anchor = link.partition("#")
            target = page.parent / file if file else page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                yield link


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_and_named_files_exist(page: Path) -> None:
    named = _FILE.findall(page.read_text(encoding="utf-8"))
    assert [*broken_links(page), *(file for file in named if not (ROOT / file).exists())] == []


def test_the_front_page_links_every_page_and_the_navigation_has_each_once() -> None:
    links = ["README.md", *_LINK.findall((ROOT / "docs" / "README.md").read_text(encoding="utf-8"))]
    assert sorted({ROOT / "docs" / link.partition("#")[0] for link in links if "://" not in link}) == MANUAL
    navigation = re.findall(r"- (\S+\.md)$", (ROOT / "mkdocs.yml").read_text(encoding="utf-8"), re.MULTILINE)
    assert sorted(ROOT / "docs" / page for page in navigation) == MANUAL


SEARCHES = {
    "reverse proxy": "run/tls.md",
    "Let's Encrypt": "run/tls.md",
    "rebalance": "run/drives.md",
    "bit rot": "run/drives.md",
    "self-healing": "run/drives.md",
    "HDD": "run/drives.md",
    "SSD": "run/drives.md",
    "high availability": "run/hosts.md",
    "disaster recovery": "protect/recovery.md",
    "standby": "protect/second-site.md",
    "decommission": "run/hosts.md",
    "dry run": "reference/commands.md",
    "SSO": "access/single-sign-on.md",
    "environment variable": "reference/settings.md",
    "requirements": "install.md",
}
"""What administrators search for, and the page that answers it."""


@pytest.mark.parametrize("term", SEARCHES)
def test_a_search_term_is_in_a_heading_of_the_page_that_answers_it(term: str) -> None:
    prose = re.sub(r"```.*?```", "", (ROOT / "docs" / SEARCHES[term]).read_text(encoding="utf-8"), flags=re.DOTALL)
    assert any(re.search(rf"\b{term}", heading, re.IGNORECASE) for heading in _HEADING.findall(prose))


def test_pages_that_the_source_names_exist() -> None:
    files = [file for top in (*PRODUCT, "chaos", ".ci") for file in (ROOT / top).rglob("*") if file.suffix in SOURCE]
    files += [file for file in (ROOT / "docs/examples").iterdir() if file.is_file()]
    named = {page for file in files for page in re.findall(r"docs/[\w/-]+\.md", file.read_text(encoding="utf-8"))}
    assert named
    assert [page for page in sorted(named) if not (ROOT / page).exists()] == []


def test_the_architecture_has_one_row_for_each_package() -> None:
    page = (ROOT / "docs/internals/architecture.md").read_text(encoding="utf-8")
    listed = _FILE.findall(" ".join(re.findall(r"^\| (.+?) \|", page, re.MULTILINE)))
    tops = (*PRODUCT, "chaos")
    packages = [f"{top}/{file.parent.name}/" for top in tops for file in (ROOT / top).glob("*/__init__.py")]
    assert packages
    assert [package for package in sorted(packages) if listed.count(package) != 1] == []


def test_each_alert_links_a_section_that_exists() -> None:
    links = re.findall(r"runbook_url: (\S+)#(\S+)", ALERTS.read_text(encoding="utf-8"))
    assert len(links) == ALERTS.read_text(encoding="utf-8").count("- alert:")
    assert [(page, anchor) for page, anchor in links if anchor not in anchors(ROOT / page)] == []


def test_log_events_on_the_troubleshooting_page_exist() -> None:
    page = (ROOT / "docs/run/troubleshooting.md").read_text(encoding="utf-8")
    table = page.partition("## Log events\n")[2].partition("\n## ")[0]
    events = [event for cells in re.findall(r"^\| (`.+?`) \|", table, re.MULTILINE) for event in cells.split(", ")]
    source = "".join(file.read_text(encoding="utf-8") for top in PRODUCT for file in (ROOT / top).rglob("*.py"))
    assert events
    assert [event for event in events if event.replace("`", '"') not in source] == []


def test_each_guarantee_on_the_security_page_has_a_test() -> None:
    page = (ROOT / "docs/access/security.md").read_text(encoding="utf-8")
    rows = [int(number) for number in re.findall(r"^\| S(\d+) \|", page, re.MULTILINE)]
    sources = "".join(file.read_text(encoding="utf-8") for file in (ROOT / "tests").rglob("test_*.py"))
    tested = {int(number) for number in re.findall(r"def test_s(\d\d)_", sources)}
    assert rows == list(range(1, 33))
    assert tested == set(rows)
