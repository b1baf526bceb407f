"""Steps on the pages Overview, Cluster and Logs. `steered.py` runs them."""

import re

from browser import Visitor
from playwright.sync_api import Locator, expect

LONG_MS = 400_000


def read(visitor: Visitor, place: str, *texts: str) -> None:
    """A page shows these texts, sooner or later."""
    visitor.go(place)
    for text in texts:
        visitor.page.get_by_text(text).first.wait_for(timeout=LONG_MS)


def list_buttons(visitor: Visitor, place: str, text: str) -> list[str]:
    """Return the names of the buttons of a page, once it shows a text."""
    read(visitor, place, text)
    names = "(all) => all.map((one) => one.ariaLabel ?? one.innerText.trim())"
    return visitor.page.locator("main").get_by_role("button").evaluate_all(names)


def disk_row(visitor: Visitor, disk: str) -> Locator:
    """The row of a disk on the page Cluster."""
    return visitor.page.locator(".disks tr", has_text=disk)


def read_plan(visitor: Visitor, button: str) -> str:
    """Open the dialog of a button, and return its plan or its refusal. A refused change cannot be submitted."""
    visitor.page.get_by_role("button", name=button, exact=True).click(timeout=LONG_MS)
    dialog = visitor.page.locator("dialog[open]")
    text = dialog.locator("form > [role=status], form > [role=alert]").inner_text()
    assert dialog.locator("[type=submit]").is_disabled() == ("is refused" in text)
    visitor.audit()
    return text


def change_disk(visitor: Visitor, title: str, action: str) -> None:
    """Submit the open dialog, and close its result."""
    visitor.press(action)
    visitor.finish(title, "Done")


def watch_drain(visitor: Visitor, disk: str) -> None:
    """The number of chunks to copy falls while the disk is still draining."""
    counter = disk_row(visitor, disk).get_by_text(re.compile(r"\d to copy"))
    first = int(counter.inner_text().split()[0])  # an estimate, which may still be corrected by a little
    while int((shown := counter.inner_text()).split()[0]) > 0.9 * first:
        expect(counter).not_to_have_text(shown, timeout=LONG_MS)
    visitor.page.get_by_role("progressbar", name="Repair").wait_for()


def read_disk(visitor: Visitor, disk: str, column: str, pattern: str) -> None:
    """A cell in the row of a disk matches a pattern, sooner or later."""
    visitor.go("cluster")
    cell = disk_row(visitor, disk).locator(f"[data-name={column}]")
    expect(cell).to_have_text(re.compile(pattern), timeout=LONG_MS)


def watch_rewrite(visitor: Visitor, bucket: str) -> None:
    """The settings of a bucket show the progress of its rewrite."""
    visitor.go(f"settings/{bucket}")
    visitor.page.get_by_role("progressbar", name=re.compile(r"versions with .* left")).wait_for()
    visitor.audit()


def search_logs(visitor: Visitor, text: str) -> list[str]:
    """Return the rows that the page Logs finds for a text."""
    visitor.go("buckets")
    visitor.go("logs")
    visitor.field("Text").fill(text)
    visitor.press("Show")
    visitor.settle()
    return visitor.page.locator(".requests tbody tr").all_inner_texts()


def list_alerts(visitor: Visitor) -> list[str]:
    """Return the rows of the page Alerts."""
    visitor.go("logs")
    visitor.press("Alerts")
    visitor.see("The alerts that were sent")
    visitor.settle()
    visitor.audit()
    return visitor.page.locator(".requests tbody th").all_inner_texts()


def read_hosts(visitor: Visitor, states: dict[str, str]) -> str:
    """Wait until the overview shows the hosts in these states, and return its text."""
    visitor.go("overview")
    for host, state in states.items():
        badge = visitor.page.get_by_role("region", name=host, exact=True).locator("h3 .badge")
        expect(badge).to_have_text(state, timeout=LONG_MS)
    visitor.audit()
    visitor.check_width()
    return visitor.page.locator("main").inner_text()


def read_standby(visitor: Visitor, name: str, state: str) -> str:
    """Wait until the overview shows a standby in a state, and return its row."""
    visitor.go("overview")
    row = visitor.page.get_by_role("row", name=name)
    expect(row.locator(".badge")).to_have_text(state, timeout=LONG_MS)
    return row.inner_text()
