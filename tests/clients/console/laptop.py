"""The console of a cluster that has grown to three hosts. test_laptop.py runs this in the environment of the walk:

    python laptop.py URL                 previews and downloads default/note.txt
    python laptop.py URL PIN DISK LAST   also removes DISK, and cannot drain LAST; PIN is that of the certificate

TRILITH_SCREENSHOTS names a folder for a picture of each step, on a desktop and on a phone.
"""

import os
import sys
from pathlib import Path
from urllib.parse import urlsplit

from browser import DESKTOP, PHONE, Visitor, chromium
from walk import signed_in


def look(visitor: Visitor, name: str) -> None:
    """The page is accessible, and fits a phone and a desktop."""
    for kind, size in (("phone", PHONE), ("desktop", DESKTOP)):
        visitor.page.set_viewport_size(size)
        if folder := os.environ.get("TRILITH_SCREENSHOTS"):
            visitor.page.screenshot(path=f"{folder}/{name}-{kind}.png")
        visitor.check_width()
    visitor.audit()


def read_an_object(visitor: Visitor) -> None:
    """Preview and download come from the console's own host. A link for others has the public URL."""
    visitor.go("buckets/default/?show=note.txt")
    visitor.page.frame_locator("iframe.preview").get_by_text("written on the laptop").wait_for()
    with visitor.page.expect_download() as download:
        visitor.press("Download")
    assert Path(download.value.path()).read_text() == "written on the laptop"
    shared = visitor.call("POST", "links", '{"bucket": "default", "key": "note.txt"}')["url"]
    assert shared.startswith("https://10.99.0.1:9000/")


def change(visitor: Visitor, title: str, action: str, plan: str, outcome: str) -> None:
    """The open dialog shows the plan, and after the action the outcome."""
    visitor.see(plan)
    look(visitor, f"{action}-plan")
    visitor.press(action)
    visitor.see(outcome)
    look(visitor, f"{action}-done")
    visitor.finish(title, "Done")


def remove_a_disk(visitor: Visitor, disk: str, last: str) -> None:
    """Weight, drain and remove a disk. A drain that the other disks cannot carry is not offered."""
    page = visitor.page
    visitor.go("overview")
    look(visitor, "overview")
    visitor.go("cluster")
    row = page.locator(".disks tr", has_text=disk)
    visitor.press(f"Weight of {disk}")
    visitor.field("Weight").fill("150")
    change(visitor, f"Weight of {disk}", "Change", "would have weight 150", "has weight 150")
    visitor.press(f"Drain {disk}")
    change(visitor, f"Drain {disk}", "Drain", "are copied", "is being drained")
    visitor.press(f"Keep {disk}")
    change(visitor, f"Keep {disk}", "Stop draining", "would accept new chunks", "accepts new chunks again")
    visitor.press(f"Drain {disk}")
    visitor.see("are copied")
    visitor.press("Drain")
    visitor.finish(f"Drain {disk}", "Done")
    row.get_by_text("drained", exact=True).wait_for(timeout=400_000)
    look(visitor, "cluster")
    visitor.press(f"Remove {disk}")
    change(visitor, f"Remove {disk}", "Remove", "has no chunks left, and can be removed", "open a shell on 10.99.0.1")
    row.wait_for(state="detached")
    visitor.press(f"Drain {last}")
    visitor.see("This change is refused: only 2 other disks accept new chunks")
    assert page.get_by_role("dialog").get_by_role("button", name="Drain").is_disabled()
    look(visitor, "refused")
    visitor.press("Cancel")


def run_a_check(visitor: Visitor) -> None:
    """The check goes on while another page is open."""
    visitor.press("Run a check")
    visitor.field("Also read and verify the stored bytes").check()
    look(visitor, "check-plan")
    visitor.finish("Run a check", "Run")
    visitor.go("buckets")
    visitor.go("cluster")
    visitor.see("none corrupt").scroll_into_view_if_needed()
    assert visitor.page.locator(".check .badge").inner_text() == "no differences"
    look(visitor, "check-done")


def main(url: str, pin: str = "", *disks: str) -> None:
    """The browser reaches only the host in the URL."""
    only_host = f"--host-resolver-rules=MAP * ~NOTFOUND , EXCLUDE {urlsplit(url).hostname}"
    with chromium(only_host, "--no-proxy-server", f"--ignore-certificate-errors-spki-list={pin}") as browser:
        visitor = signed_in(browser, url)
        read_an_object(visitor)
        if disks:
            remove_a_disk(visitor, *disks)
            run_a_check(visitor)
        visitor.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
