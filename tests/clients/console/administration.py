"""`python administration.py URL FOLDER WEBHOOK`: changes a server's settings, and backs it up to the empty FOLDER.

The server was started with MINIO_REGION.
"""

import sys

from browser import Visitor, chromium
from walk import signed_in


def change_settings(visitor: Visitor, webhook: str) -> None:
    """A bad value is explained at its field, and nothing is saved. Good values come into use. Secrets are hidden."""
    page = visitor.page
    visitor.press("Settings", "link")
    visitor.see("Set by the environment variable MINIO_REGION")
    assert visitor.field("Region").is_disabled()
    visitor.field("Public URL").fill("s3.example.com")
    visitor.field("Alert webhook").fill(f"{webhook}/secret-path")
    visitor.field("Compression").check()
    visitor.field("Scrub period").fill("30d")
    visitor.press("Save")
    page.locator(".setting", has=page.locator("[aria-invalid=true]:focus")).get_by_text("URL without a path").wait_for()
    assert "compress" not in visitor.call("GET", "operator/settings")["changed"]
    visitor.audit()
    visitor.press("Reset Public URL")
    last = page.locator(".setting input[type=text]:enabled").last
    usual = last.input_value()
    last.fill("?")
    page.locator(".content").evaluate("(content) => content.scrollTo(0, 0)")
    visitor.press("Save")
    reason, bar = page.locator("[data-failure]").bounding_box(), page.locator(".unsaved").bounding_box()
    assert 0 < last.bounding_box()["y"] < reason["y"] + reason["height"] < bar["y"]
    last.fill(usual)
    visitor.page.get_by_placeholder("Find a setting").fill("scrub")
    visitor.field("Public URL").wait_for(state="hidden")
    visitor.press("Save")
    visitor.see("takes effect only after you restart Trilith")
    page.get_by_text("not yet in use").first.wait_for(state="detached")
    page.reload()
    assert visitor.field("Alert webhook").input_value() == f"{webhook}/[hidden]"
    assert visitor.field("Scrub period").input_value() == "30d"
    visitor.call("PUT", "rest/buckets/new")
    visitor.go("settings/new")
    visitor.see("New objects are compressed")


def back_up(visitor: Visitor, folder: str) -> None:
    """A backup is scheduled and repeated. The schedule is changed and removed, and the runs stay."""
    page = visitor.page
    visitor.call("PUT", "rest/buckets/new/objects/a", "content")
    visitor.go("overview")
    visitor.press("Set up a backup", "link")
    visitor.press("New backup")
    page.locator("[name=place]").fill(f"{folder}/missing")
    visitor.press("Start the backup")
    visitor.see("The server has no folder")
    visitor.audit()
    page.locator("[name=place]").fill(f"{folder}/")
    visitor.finish("New backup", "Start the backup")
    for text in ("every day, keeping the newest 7 runs", "shares a drive with the cluster", "the root password"):
        visitor.see(text)
    visitor.press("Set a backup password")
    for name in ("password", "again"):
        page.locator(f"[name={name}]").fill("chosen-in-the-console")
    visitor.finish("Backup password", "Save")
    visitor.see("and the backup password")
    page.get_by_text("Runs", exact=True).click()
    runs = page.get_by_role("link", name="Browse and restore")
    runs.first.wait_for()
    visitor.press("Back up now")
    runs.nth(1).wait_for()
    visitor.audit()
    visitor.check_width()
    for interval, text in (("every week", "every week, keeping the newest 7 runs"), ("never", "Schedulenone")):
        visitor.press("Change the schedule")
        visitor.field("Repeat").select_option(label=interval)
        visitor.finish("Backup schedule", "Save")
        visitor.see(text)
    assert visitor.call("GET", "operator/backups/schedules") == {"schedules": []}
    runs.last.click()
    visitor.press("new", "link")
    page.get_by_role("button", name="Restore a", exact=True).wait_for()


if __name__ == "__main__":
    with chromium() as browser:
        root = signed_in(browser, sys.argv[1])
        change_settings(root, sys.argv[3])
        back_up(root, sys.argv[2])
        root.close()
