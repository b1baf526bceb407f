"""Steps with the search and the inventories of a bucket."""

from browser import Visitor


def search_a_bucket(visitor: Visitor) -> None:
    """A search by tag and name leads to an object, whose key stays text."""
    visitor.call("PUT", "rest/buckets/searched")
    for key in ("in%2F%3Cb%3E1.txt", "in%2F2.txt"):
        visitor.call("PUT", f"rest/buckets/searched/objects/{key}")
    tags = '{"TagSet": {"Tag": [{"Key": "team", "Value": "a+b"}]}}'
    visitor.call("PUT", "s3/searched/in%2F%3Cb%3E1.txt?tagging", tags)
    visitor.go("buckets/searched/")
    visitor.page.get_by_role("button", name="Advanced search").click()
    visitor.field("Tags").fill("team=other")
    visitor.press("Search")
    visitor.see("No object was found")
    visitor.field("Tags").fill("team=a+b")
    visitor.field("Name contains").fill("*.TXT")
    visitor.field("Stored after").fill("2020-01-01T00:00")
    visitor.press("Search")
    visitor.see("1 object found")
    visitor.check_width()
    visitor.audit()
    visitor.press("in/<b>1.txt", "link")
    visitor.page.get_by_role("dialog").wait_for()
    visitor.press("Close")


def make_an_inventory(visitor: Visitor) -> None:
    """An inventory of the searched bucket is added, makes a report, and is removed."""
    visitor.call("PUT", "rest/buckets/listed")
    visitor.go("settings/searched")
    visitor.press("Add an inventory")
    visitor.field("Bucket for the reports").fill("listed/all")
    visitor.page.locator("dialog[open] select").select_option(label="On request")
    visitor.audit()
    visitor.finish("Add an inventory", "Add")
    visitor.press("Create a report now")
    visitor.see("has 2 objects")
    visitor.check_width()
    visitor.audit()
    visitor.page.get_by_role("link", name="report of").click()
    visitor.see("manifest.checksum")
    visitor.go("settings/searched")
    visitor.press("Remove the inventory default")
    visitor.finish("Remove the inventory", "Remove")
    visitor.see("No inventory")
