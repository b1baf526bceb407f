"""Steps with the timeline of a bucket: snapshots, the history, differences, restore, clone and erase."""

import io
import zipfile
from pathlib import Path

from browser import Visitor

BUCKET = "rest/buckets/shop"


def keys(visitor: Visitor, bucket: str = BUCKET) -> dict[str, int]:
    """The size of each object."""
    return {entry["key"]: entry["size"] for entry in visitor.call("GET", f"{bucket}/objects")["objects"]}


def wait_for_jobs(visitor: Visitor, count: int) -> None:
    """Wait until the timeline shows this many jobs as done."""
    visitor.page.locator(".jobs .badge").get_by_text("done").nth(count - 1).wait_for()


def look_into_the_past(visitor: Visitor) -> None:
    """A snapshot is taken before a mistake. It is then compared, browsed and downloaded, and one object comes back."""
    page = visitor.page
    visitor.call("PUT", BUCKET)
    for key in ("prices.txt", "orders/<b>1.txt", "orders/2.txt"):
        visitor.call("PUT", f"{BUCKET}/objects/{key}", "good")
    visitor.go("buckets/shop/")
    visitor.press("Timeline")
    visitor.see("No snapshots yet")
    visitor.press("Take a snapshot")
    visitor.field("Label").fill("no spaces")
    visitor.press("Take")
    visitor.see("A label has 1 to 63 letters")
    visitor.field("Label").fill("monday")
    visitor.finish("Take a snapshot", "Take")
    for key in ("orders/<b>1.txt", "orders/2.txt"):
        visitor.call("DELETE", f"{BUCKET}/objects/{key}")
    for key in ("prices.txt", "new.txt"):
        visitor.call("PUT", f"{BUCKET}/objects/{key}", "spoiled")

    visitor.press("Changes since monday")
    visitor.see("4 differences")
    assert page.locator(".differences .badge").all_inner_texts() == ["added", "deleted", "deleted", "changed"]
    visitor.see("orders/<b>1.txt")
    visitor.press("Timeline", "link")
    visitor.see("holds 12 bytes")
    visitor.press("Alias of monday")
    assert visitor.field("Alias").input_value().endswith("-s3alias")
    visitor.finish("Read it with an S3 client", "Close")

    visitor.press("Browse monday")
    with page.expect_download() as saved:
        visitor.press("Download prices.txt")
    assert Path(saved.value.path()).read_bytes() == b"good"
    visitor.press("orders/", "link")
    visitor.press("Download all")
    with page.expect_download() as saved:
        visitor.finish("Download as a zip file", "Download")
    assert len(zipfile.ZipFile(io.BytesIO(Path(saved.value.path()).read_bytes())).namelist()) == 2
    visitor.press("2.txt", "link")
    visitor.press("Restore object")
    visitor.finish("Restore object", "Restore object")
    assert keys(visitor) == {"new.txt": 7, "orders/2.txt": 4, "prices.txt": 7}


def restore_and_clone(visitor: Visitor) -> None:
    """The restore of a folder is undone, and changes nothing else. Then all is restored, and the snapshot is cloned."""
    visitor.go("past/shop/orders/?at=monday")
    visitor.press("Restore this folder")
    visitor.see("1 to restore.")
    visitor.finish("Restore shop to monday", "Restore")
    wait_for_jobs(visitor, 1)
    visitor.call("PUT", f"{BUCKET}/objects/later.txt", "")
    visitor.press("Undo")
    visitor.see("1 to delete.")
    visitor.press("Restore")
    wait_for_jobs(visitor, 2)
    assert keys(visitor) == {"later.txt": 0, "new.txt": 7, "orders/2.txt": 4, "prices.txt": 7}

    visitor.press("Restore monday")
    visitor.see("1 to restore, 1 to replace, 2 to delete.")
    visitor.field("Keep objects that were created since").check()
    visitor.see("1 to restore, 1 to replace, 2 to keep.")
    visitor.audit()
    visitor.finish("Restore shop to monday", "Restore")
    wait_for_jobs(visitor, 3)
    good = {"orders/2.txt": 4, "orders/<b>1.txt": 4, "prices.txt": 4}
    assert keys(visitor) == good | {"later.txt": 0, "new.txt": 7}

    visitor.press("Clone monday")
    visitor.field("Name of the new bucket").fill("shop-test")
    visitor.finish("Clone monday", "Clone")
    visitor.page.locator(".jobs li", has_text="shop-test").get_by_text("done").wait_for()
    assert keys(visitor, f"{BUCKET}-test") == good


def keep_and_erase(visitor: Visitor) -> None:
    """A schedule and a history are set, a time is browsed, a key is erased, and a snapshot is removed."""
    visitor.go("timeline/shop")
    visitor.press("Add a schedule")
    visitor.field("Take a snapshot every").fill("12")
    visitor.page.get_by_label("Unit").select_option("hours")
    visitor.finish("Schedule", "Save")
    visitor.see("A snapshot every 12 hours, keeping 7.")
    visitor.see("by the schedule")
    visitor.press("Keep a history")
    visitor.finish("History", "Save")
    visitor.see("Every change is kept for 7 days.")
    visitor.page.locator(".window").get_by_text("Browse").click()
    visitor.see("later.txt")

    visitor.go("timeline/shop")
    visitor.field("Time").fill("2020-01-01T12:00")
    visitor.see("This time is outside the history.")
    visitor.call("DELETE", f"{BUCKET}/objects/new.txt")
    visitor.press("Erase a key")
    visitor.page.locator("dialog[open] input").fill("new.txt")
    visitor.finish("Erase a key", "Erase permanently")
    visitor.see("1 previous version erased.")
    visitor.call("POST", f"{BUCKET}/snapshots", '{"label": "spare"}')
    visitor.press("Remove the schedule for every 12 hours")
    visitor.finish("Remove the schedule", "Remove")
    visitor.press("Remove spare")
    visitor.finish("Remove the snapshot", "Remove permanently")
    past = visitor.call("GET", f"{BUCKET}/snapshots")
    assert past["schedules"] == []
    assert "spare" not in [one["label"] for one in past["snapshots"]]
