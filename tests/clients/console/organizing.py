"""Steps that sort, rename, and download as a zip file. The cluster has the archive GLACIER."""

import json
import zipfile

from browser import Visitor
from objects import names

OBJECTS = "rest/buckets/mixed/objects"


def keys(visitor: Visitor, prefix: str) -> list[str]:
    """The keys with a prefix."""
    return [one["key"] for one in visitor.call("GET", f"{OBJECTS}?prefix={prefix}")["objects"]]


def rename(visitor: Visitor, old: str, new: str) -> None:
    """Select a row, and ask for a new name."""
    visitor.field(f"Select {old}").check()
    visitor.press("Rename")
    visitor.field("New name").fill(new)
    visitor.press("Rename")


def sort_objects(visitor: Visitor) -> None:
    """Each column sorts both ways, and folders stay first."""
    visitor.call("PUT", "rest/buckets/mixed")
    for key, size in (("c.txt", 20), ("a.txt", 3), ("b.txt", 1023), ("docs/1", 1), ("docs/deep/2", 2)):
        visitor.call("PUT", f"{OBJECTS}/{key}", "x" * size)
    visitor.go("buckets/mixed/")
    for column, order in (("Size", "bca"), ("Size", "acb"), ("Changed", "bac"), ("Name", "abc"), ("Name", "cba")):
        visitor.press(column)
        visitor.settle()
        assert names(visitor.page) == ["docs/", *(f"{name}.txt" for name in order)], (column, order)
    visitor.press("Name")


def sort_large_folder(visitor: Visitor, bucket: str, count: int) -> None:
    """The page says so while only a part of a folder is sorted."""
    page = visitor.page
    visitor.go(f"buckets/{bucket}/0/")
    visitor.press("Name")
    if count > 10_000:
        visitor.see("Only the first 10,000 names are sorted.")
        page.get_by_role("link", name=f"{9999:010}").wait_for()
        visitor.press("Sort more")
    page.get_by_role("link", name=f"{min(count, 110_000) - 1:010}").wait_for()
    page.locator(".partial").wait_for(state="detached" if count <= 110_000 else "visible")
    visitor.go("buckets")


def rename_objects(visitor: Visitor) -> None:
    """A renamed object keeps all that it has. No object is replaced, and none is lost to a concurrent upload."""
    page = visitor.page
    headers = {"x-amz-meta-by": "me", "content-language": "de", "x-amz-server-side-encryption": "aws:kms"}
    visitor.call("PUT", f"{OBJECTS}/cold", "cold", headers | {"x-amz-storage-class": "GLACIER"})
    tags = {"TagSet": {"Tag": [{"Key": "kind", "Value": "cold"}]}}
    visitor.call("PUT", "s3/mixed/cold?tagging", json.dumps(tags))
    before = visitor.call("GET", f"{OBJECTS}/cold?metadata")
    page.reload()
    rename(visitor, "cold", "a.txt")
    visitor.see("An object with the new name already exists.")
    visitor.audit()
    visitor.field("New name").fill("docs/é?#")
    visitor.finish("Rename", "Rename")
    after = visitor.call("GET", f"{OBJECTS}/docs/%C3%A9%3F%23?metadata")
    for field in ("size", "content_type", "metadata", "headers", "encryption", "storage_class"):
        assert after[field] == before[field], field
    assert visitor.call("GET", "s3/mixed/docs/%C3%A9%3F%23?tagging") == tags
    assert keys(visitor, "cold") == []

    def upload_first(route) -> None:
        url = route.request.url.replace("rest/_trilith/transactions", f"{OBJECTS}/c.txt")
        route.fetch(url=url, method="PUT", headers={"x-console": "1"}, post_data="newer")
        route.continue_()

    page.route("**/_trilith/transactions", upload_first)
    rename(visitor, "c.txt", "d.txt")
    visitor.see("c.txt was renamed to d.txt.")
    page.unroute("**/_trilith/transactions")
    assert (keys(visitor, "c.txt"), visitor.call("GET", f"{OBJECTS}/d.txt?metadata")["size"]) == ([], 5)

    visitor.call("PUT", f"{OBJECTS}/papers/1", "there first")
    rename(visitor, "docs/", "docs/inner")
    visitor.see("A folder cannot be moved into itself.")
    visitor.field("New name").fill("papers")
    visitor.press("Rename")
    visitor.see("A folder with this name already exists.")
    visitor.press("Merge")
    visitor.see("1 object could not be renamed")
    visitor.see("An object with the new name already exists.")
    visitor.finish("Rename", "Cancel")
    visitor.press("Clear")
    assert keys(visitor, "docs/") == ["docs/1"]
    assert keys(visitor, "papers/") == ["papers/1", "papers/deep/2", "papers/é?#"]
    back = {"op": "rename", "bucket": "mixed", "key": "docs/é?#", "source": {"key": "papers/é?#"}}
    visitor.call("POST", "rest/_trilith/transactions", json.dumps({"operations": [back]}))
    rename(visitor, "papers/", "texts")
    visitor.see("papers/ was renamed to texts.")
    assert (keys(visitor, "papers/"), keys(visitor, "texts/")) == ([], ["texts/1", "texts/deep/2"])


def download_zip(visitor: Visitor) -> None:
    """Objects and folders arrive as one file. The dialog names the archived object that the file lacks."""
    for name in ("a.txt", "docs/", "texts/"):
        visitor.field(f"Select {name}").check()
    visitor.press("Download")
    visitor.see("1 object cannot be read")
    visitor.audit()
    with visitor.page.expect_download() as download:
        visitor.finish("Download as a zip file", "Download the others")
    assert download.value.suggested_filename == "mixed.zip"
    with zipfile.ZipFile(download.value.path()) as archive:
        found = {name: archive.read(name) for name in archive.namelist()}
    assert found == {"a.txt": b"xxx", "docs/1": b"x", "texts/1": b"there first", "texts/deep/2": b"xx"}
