"""A walk through the console in Chromium, as an operator and as an ordinary user.

test_console.py runs it in its own environment:

    AWS_ACCESS_KEY_ID=A AWS_SECRET_ACCESS_KEY=S python walk.py http://127.0.0.1:9001 large 100000

`large` is a bucket with so many objects in the folder `0/`, and the cluster has the archive GLACIER. The pages must not
cause an error in the browser, nor a request to another host.
"""

import os
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from random import Random

from browser import Visitor, chromium, written
from edges import add_an_edge
from finding import make_an_inventory, search_a_bucket
from live_requests import trace_requests
from objects import change_objects, drop_files, look_at_encrypted, resume_upload, upload_and_look
from organizing import download_zip, rename_objects, sort_large_folder, sort_objects
from overview import read_time_axis, watch_cluster
from playwright.sync_api import Browser
from replication import replicate_a_bucket
from storage import (
    add_transition,
    code_a_bucket,
    compress_a_bucket,
    edit_classes,
    read_rewrite,
    restore_from_archive,
)
from targets import notify_a_target
from timeline import keep_and_erase, look_into_the_past, restore_and_clone

ROOT = os.environ.get("AWS_ACCESS_KEY_ID", ""), os.environ.get("AWS_SECRET_ACCESS_KEY", "")

FRAME_CPU_S_MAX = 0.25
"""Of the page's thread, to show another screenful of rows. It takes 0.04 s of a core at 2 GHz."""

SEEN = (
    "overview",
    "cluster",
    "backups",
    "configuration",
    "requests",
    "buckets",
    "buckets/mixed/",
    "buckets/pictures/",
    "buckets/pictures/?show=note.txt",
    "search/pictures/",
    "settings/pictures",
    "changes/pictures/",
    "timeline/shop",
    "past/shop/?at=monday",
    "diff/shop?from=monday",
    "users",
    "groups",
    "policies",
    "keys",
    "targets",
    "edges",
    "encryption",
)


def sign_in_and_create_buckets(visitor: Visitor) -> None:
    """A wrong key is refused; the right one opens the console, by keyboard alone."""
    page = visitor.page
    page.goto(f"{visitor.url}/")
    assert page.url == f"{visitor.url}/console/"
    page.locator("input:focus").wait_for()
    page.keyboard.type("NOBODY")
    page.keyboard.press("Tab")
    page.keyboard.type("wrong")
    page.keyboard.press("Enter")
    visitor.see("The access key or the secret key is wrong.")
    visitor.sign_in(*ROOT)
    visitor.press("Buckets", "link")
    visitor.press("New bucket")
    page.locator("dialog[open] input:focus").wait_for()
    page.keyboard.type("pictures")
    visitor.field("Keep previous versions of changed and deleted objects").check()
    page.keyboard.press("Enter")
    visitor.see("The bucket pictures is ready.")
    visitor.see("Nothing here yet")


def signed_in(browser: Browser, url: str, **style: bool) -> Visitor:
    """Another visitor with the root key."""
    visitor = Visitor(browser, url, **style)
    visitor.sign_in(*ROOT)
    return visitor


def use_keyboard(visitor: Visitor) -> None:
    """Arrow keys move between rows, Enter opens, Escape closes and returns."""
    page = visitor.page
    visitor.go("buckets/pictures/")
    page.get_by_role("link", name="cat.png").focus()
    page.keyboard.press("ArrowDown")
    page.keyboard.press("Enter")
    page.get_by_role("dialog", name="note.txt").wait_for()
    page.keyboard.press("Escape")
    page.get_by_role("dialog").wait_for(state="detached")
    assert page.evaluate("() => document.activeElement.textContent") == "note.txt"


def choose_access(visitor: Visitor, level: str) -> None:
    visitor.page.get_by_role("radio", name=level).check()
    visitor.press("Save")


def change_settings(visitor: Visitor) -> None:
    """Access, a policy that is checked while it is written, a website, CORS, and what would be decided."""
    page = visitor.page
    visitor.go("settings/pictures")
    choose_access(visitor, "Public")
    visitor.see("The access level is saved.")
    visitor.press("Change the policy")
    editor = visitor.field("Policy in JSON")
    text = editor.input_value()
    assert '"Principal": "*"' in text
    visitor.see("Anyone may")
    editor.fill(text.replace("s3:GetObject", "s3:GetObjekt"))
    page.locator(".policy .problem").get_by_text("GetObjekt").wait_for()
    editor.fill(text)
    visitor.field("Object key").fill("cat.png")
    visitor.press("Simulate")
    visitor.see("Allowed by statement 1")
    visitor.audit()
    visitor.finish("Bucket policy", "Cancel")
    visitor.press("Set the quota")
    visitor.field("Maximum size (GiB)").fill("2")
    visitor.finish("Quota", "Save")
    visitor.see("of 2")
    visitor.press("Set rate limits")
    visitor.field("Requests per second").fill("900")
    visitor.finish("Rate limits", "Save")
    visitor.see("At most 900 requests per second.")
    visitor.press("Add a site")
    visitor.field("Sites").fill("https://www.example.com")
    visitor.finish("CORS rule", "Save")
    visitor.see("The CORS rules are saved.")
    visitor.press("Serve as a website")
    visitor.field("Error page").fill("404.html")
    visitor.finish("Website", "Save")
    visitor.see("The website is saved.")
    visitor.see("The public objects of this bucket are served")
    visitor.press("Change the pages")
    assert visitor.field("Error page").input_value() == "404.html"
    visitor.finish("Website", "Cancel")
    visitor.press("Turn off")
    visitor.finish("Turn off the website", "Turn off")
    visitor.see("still public through the access mode public-read")
    page.locator(".notice.bad").get_by_role("button").click()
    visitor.see("The public objects of this bucket can be served")
    set_lifecycle(visitor)
    visitor.press("Edit the tags")
    visitor.field("One tag per line, up to fifty").fill("team=web")
    visitor.finish("Tags", "Save")
    visitor.see("team: web")
    visitor.go("buckets")
    page.get_by_role("row", name="pictures public").wait_for()
    assert page.get_by_text("public", exact=True).count() == 1
    visitor.go("settings/pictures")
    choose_access(visitor, "Private")
    page.get_by_role("button", name="Undo").wait_for(state="detached")
    visitor.press("Change the public access settings")
    visitor.field("Refuse new public policies").check()
    visitor.audit()
    visitor.finish("Block public access", "Save")
    visitor.see("New public policies are refused. ACLs are off.")
    choose_access(visitor, "Public")
    visitor.see("refuses public policies")
    visitor.press("Undo")


def set_lifecycle(visitor: Visitor) -> None:
    """A lifecycle rule is tried, added, disabled and removed."""
    visitor.press("Add a rule")
    visitor.field("Only this folder").fill("<b>logs")
    visitor.field("Delete objects after (days)").fill("30")
    visitor.field("Name").fill("logs")
    visitor.press("Preview")
    visitor.see("Today the rule would delete 0 objects")
    visitor.finish("New rule", "Add the rule")
    visitor.see("Objects in <b>logs/")
    visitor.press("Disable")
    visitor.finish("Disable the rule", "Disable")
    visitor.see("Disabled")
    visitor.audit()
    visitor.press("Remove the rule logs")
    visitor.finish("Remove the rule", "Remove")
    visitor.see("No rules. A rule deletes")


def lock_an_object(visitor: Visitor) -> None:
    """Object lock is turned on. A held or retained version stays, until a bypass deletes it."""
    visitor.go("buckets")
    visitor.press("New bucket")
    visitor.page.locator("dialog[open] input[name=name]").fill("vault")
    visitor.finish("New bucket", "Create")
    visitor.go("settings/vault")
    visitor.press("Turn on object lock")
    visitor.page.get_by_label("Keep each new version for").fill("3")
    visitor.audit()
    visitor.finish("Object lock", "Turn on permanently")
    visitor.see("Each new version is kept for 3 days, in governance mode.")
    put = "() => fetch('api/rest/buckets/vault/objects/k', {method: 'PUT', headers: {'x-console': '1'}, body: 'x'})"
    visitor.page.evaluate(put)
    visitor.go("buckets/vault/?show=k")
    visitor.press("Change the retention")
    visitor.page.get_by_label("Keep this version until").fill("2090-06-15T12:00")
    visitor.finish("Retention", "Save")
    visitor.see("2090")
    visitor.press("Change the retention")
    assert visitor.page.get_by_label("Keep this version until").input_value() == "2090-06-15T12:00"
    visitor.finish("Retention", "Save")
    for button, text in (("Set a hold", "Under legal hold."), ("Lift the hold", "No legal hold.")):
        visitor.press(button)
        visitor.see(text)
    visitor.page.get_by_title("Delete permanently").click()
    visitor.press("Delete permanently")
    visitor.see("The version is under governance retention until 2090")
    visitor.field("Bypass governance retention").check()
    visitor.finish("Delete a version", "Delete permanently")
    visitor.see("This object is deleted.")
    visitor.go("buckets")


def watch_changes(visitor: Visitor) -> None:
    """The feed is switched on, and a new object appears without a reload."""
    visitor.go("buckets/vault/")
    visitor.press("Live changes")
    visitor.press("Turn on the feed")
    visitor.see("Waiting for changes.")
    put = "() => fetch('api/rest/buckets/vault/objects/<b>new', {method: 'PUT', headers: {'x-console': '1'}})"
    visitor.page.evaluate(put)
    visitor.see("<b>new")
    visitor.audit()
    visitor.press("Turn off the feed, unless a target needs it")
    visitor.see("The change feed of this bucket is off")


def encrypt_an_object(visitor: Visitor) -> None:
    """A key is added, becomes the default of a bucket, and is rotated, disabled and removed."""
    visitor.go("encryption")
    visitor.press("New key")
    visitor.field("Name").fill("pay")
    visitor.audit()
    visitor.finish("New key", "Create")
    visitor.go("buckets")
    visitor.press("New bucket")
    visitor.page.locator("dialog[open] input[name=name]").fill("salaries")
    visitor.finish("New bucket", "Create")
    visitor.go("settings/salaries")
    visitor.press("Turn on encryption")
    visitor.page.get_by_label("Named key").fill("pay")
    visitor.page.get_by_label("Also encrypt the existing objects").check()
    visitor.finish("Encryption", "Save")
    visitor.see("New objects are encrypted: SSE-KMS, with the key pay.")
    put = "() => fetch('api/rest/buckets/salaries/objects/k', {method: 'PUT', headers: {'x-console': '1'}, body: 'x'})"
    visitor.page.evaluate(put)
    visitor.go("buckets/salaries/?show=k")
    visitor.see("SSE-KMS, with the key pay")
    visitor.go("encryption?show=pay")
    visitor.see("1 object, 0 uploads")
    visitor.audit()
    visitor.press("Rotate")
    visitor.see("The key was rotated to version 2.")
    visitor.press("Disable")
    visitor.finish("Disable the key", "Disable")
    visitor.press("Enable")
    visitor.call("DELETE", "rest/buckets/salaries/encryption")
    visitor.press("Remove")
    visitor.page.get_by_label("Type the name of the key").fill("pay")
    visitor.finish("Remove the key", "Remove permanently")
    visitor.see("1 object cannot be read, because the key pay was removed.")
    visitor.go("buckets")


def add_user(visitor: Visitor) -> tuple[str, str]:
    """A user who may only read and list one bucket. Returns the key, which is shown once."""
    visitor.go("users")
    visitor.press("New user")
    visitor.field("Name").fill("ann")
    visitor.field("Bucket or folder").fill("pictures")
    visitor.finish("New user", "Create")
    visitor.page.get_by_role("dialog", name="The new access key").wait_for()
    key = visitor.field("Access key").input_value(), visitor.field("Secret key").input_value()
    visitor.finish("The new access key", "I have saved it")
    visitor.press("ann", "link")
    visitor.see("read, list on pictures")
    visitor.press("Change")
    assert visitor.field("Bucket or folder").input_value() == "pictures"
    visitor.field("Write").check()
    visitor.finish("Change permissions", "Save")
    visitor.see("read, write, list on pictures")
    visitor.press("Change")
    assert visitor.field("Write").is_checked(), "the form starts from the current permissions"
    visitor.field("Write").uncheck()
    visitor.finish("Change permissions", "Save")
    visitor.see("read, list on pictures")
    return key


def write_policy(visitor: Visitor) -> None:
    """A new policy for users, given to one."""
    visitor.go("policies")
    visitor.press("New policy")
    visitor.field("Name").fill("Readers")
    visitor.see("The user may read objects and list objects")
    editor = visitor.field("Policy in JSON")
    text = editor.input_value()
    editor.fill(text.replace("s3:GetObject", "s3:HeadObject"))
    visitor.page.locator(".policy .problem.warn").get_by_text("did you mean s3:GetObject?").first.wait_for()
    editor.fill(text)
    visitor.finish("New policy", "Create")
    visitor.press("Readers", "link")
    visitor.page.get_by_label("Attach to a user").select_option("ann")
    visitor.press("Attach")
    visitor.page.get_by_role("button", name="Remove ann").wait_for()


def be_ordinary_user(browser: Browser, url: str, key: tuple[str, str], hidden: str) -> None:
    """She sees her bucket, but neither the `hidden` one nor the cluster, and may not change anything."""
    ann = Visitor(browser, url, phone=True, dark=True)
    ann.sign_in(*key)
    ann.settle()
    assert ann.page.locator("nav[aria-label=Pages] a").all_inner_texts() == ["Buckets"]
    assert ann.page.locator("tr[data-row] a.main").all_inner_texts() == ["pictures"]
    ann.go("users")
    ann.see("Page not found")
    ann.go("buckets/pictures/?show=cat.png")
    ann.page.get_by_role("dialog").get_by_role("button", name="Share").wait_for()
    assert ann.page.get_by_role("button", name="Delete", exact=True).count() == 0
    ann.go(f"buckets/{hidden}/")
    ann.see("You do not have permission to view this")
    ann.press("Sign out")
    ann.field("Access key or user name").wait_for()
    ann.close()


def scroll_large_folder(visitor: Visitor, bucket: str, count: int) -> None:
    """Many rows: few exist at a time, another screenful costs little, and the last one can be reached."""
    page = visitor.page
    visitor.go(f"buckets/{bucket}/0/")
    page.locator("tr[data-row]").first.wait_for()
    session = page.context.new_cdp_session(page)
    session.send("Performance.enable", {"timeDomain": "threadTicks"})

    def cpu_s() -> float:
        metrics = session.send("Performance.getMetrics")["metrics"]
        return next(float(each["value"]) for each in metrics if each["name"] == "TaskDuration")

    before, screens = cpu_s(), 20
    for _ in range(screens):
        page.evaluate("() => { document.querySelector('.rows').scrollTop += 600; }")
        page.wait_for_timeout(20)
    frame_s = (cpu_s() - before) / screens
    assert frame_s < FRAME_CPU_S_MAX, frame_s
    page.locator("tr[data-row] a.main").first.focus()
    while page.get_by_text("more below").count():
        page.keyboard.press("End")
        page.wait_for_timeout(500)
    page.keyboard.press("End")
    page.get_by_role("link", name=f"{count - 1:010}").wait_for()
    assert page.locator("tr[data-row]").count() < 100
    print(f"{count:,} rows: {1000 * frame_s:.0f} ms of CPU for each screenful")  # noqa: T201 - its report


def look_everywhere(browser: Browser, url: str) -> None:
    """Names, roles and contrast are right and nothing is wider than the screen: in light, in dark, and on a phone."""
    for style in ({}, {"dark": True}, {"phone": True}):
        visitor = signed_in(browser, url, **style)
        for place in SEEN:
            visitor.go(place)
            visitor.check_width()
            visitor.audit()
        if "phone" in style:
            visitor.press("More")
            visitor.press("Cluster", "link")
            visitor.see("Storage classes")
        visitor.close()


def main(url: str, large: str, count: str) -> None:
    """All steps, in order."""
    with chromium() as browser, tempfile.TemporaryDirectory() as folder:
        root = Visitor(browser, url)
        steps: list[tuple[str, Callable[[], object]]] = [
            ("sign in", lambda: sign_in_and_create_buckets(root)),
            ("upload", lambda: upload_and_look(root, Path(folder))),
            ("drag and drop", lambda: drop_files(signed_in(browser, url), Path(folder))),
            ("keyboard", lambda: use_keyboard(root)),
            ("versions, tags, deletion", lambda: change_objects(root, Path(folder))),
            (
                "resumed upload",
                lambda: resume_upload(root, written(Path(folder), "film.bin", Random(1).randbytes(80 << 20))),
            ),
            ("settings", lambda: change_settings(root)),
            ("users", lambda: be_ordinary_user(browser, url, add_user(root), large)),
            ("policies", lambda: write_policy(root)),
            ("overview", lambda: watch_cluster(root)),
            ("time axis", lambda: read_time_axis(root)),
            ("encryption", lambda: encrypt_an_object(root)),
            ("object lock", lambda: lock_an_object(root)),
            ("live changes", lambda: watch_changes(root)),
            ("targets", lambda: notify_a_target(root)),
            ("edges", lambda: add_an_edge(root)),
            ("replication", lambda: replicate_a_bucket(root)),
            ("search", lambda: search_a_bucket(root)),
            ("inventory", lambda: make_an_inventory(root)),
            ("encrypted objects", lambda: look_at_encrypted(root)),
            ("coding", lambda: code_a_bucket(root)),
            ("compression", lambda: compress_a_bucket(root)),
            ("rewrites", lambda: read_rewrite(root)),
            ("transitions", lambda: add_transition(root)),
            ("archives", lambda: restore_from_archive(root)),
            ("storage classes", lambda: edit_classes(root)),
            ("snapshots", lambda: look_into_the_past(root)),
            ("restore and clone", lambda: restore_and_clone(root)),
            ("history", lambda: keep_and_erase(root)),
            ("sorting", lambda: sort_objects(root)),
            ("renaming", lambda: rename_objects(root)),
            ("zip files", lambda: download_zip(root)),
            ("sorting a large folder", lambda: sort_large_folder(root, large, int(count))),
            ("large folder", lambda: scroll_large_folder(root, large, int(count))),
            ("live requests", lambda: trace_requests(root)),
            ("all pages", lambda: look_everywhere(browser, url)),
        ]
        for name, step in steps:
            try:
                step()
            except BaseException:
                root.page.screenshot(path=os.environ.get("TRILITH_SCREENSHOT", "/dev/null"), type="png")
                print(f"failed: {name}; errors of the page: {root.errors}")  # noqa: T201 - its report
                raise
            print(name, flush=True)  # noqa: T201 - its report
        root.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
