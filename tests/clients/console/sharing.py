"""The tasks of sharing in Chromium, at a desk and on a phone. Arguments: the console's URL, and a folder for pictures.

The cluster has the bucket `photos`, the user `app` whose secret is in APP_SECRET, and an audit log.
"""

import os
import sys
from pathlib import Path
from urllib.error import HTTPError

from browser import Visitor, chromium, fetch

URL, PICTURES = sys.argv[1], Path(sys.argv[2])
HOSTILE = "<b>&.txt"
NO_PREVIEW = "There is no preview of this file."


def status(url):
    try:
        fetch(url)
    except HTTPError as error:
        with error:
            return error.code
    return 200


def look(visitor, name):
    visitor.settle()
    visitor.check_width()
    visitor.page.screenshot(path=PICTURES / f"{name}-{visitor.page.viewport_size['width']}.png")
    visitor.audit()


def switch(visitor, label):
    visitor.field(label).check()
    with visitor.page.expect_response(lambda response: "/public?" in response.url):
        visitor.press("Save")
    visitor.settle()


def revoke(visitor):
    visitor.press("Revoke")
    visitor.finish("Revoke the link", "Revoke")


def publish_a_folder(root):
    root.go("buckets/photos/logos/")
    root.press("Share this folder")
    switch(root, "Anyone can read the objects")
    address = root.field("Base URL of the objects").input_value()
    listing = address.replace("/logos/", "?list-type=2&prefix=logos/")
    assert (fetch(f"{address}a.txt"), status(listing), status(address.replace("logos/", "secret.txt"))) == (
        b"a",
        403,
        403,
    )
    switch(root, "Anyone can read and list the objects")
    assert (status(listing), status(listing.removesuffix("logos/"))) == (200, 403)
    root.see("partly public")
    look(root, "public")
    switch(root, "Not public")
    assert status(f"{address}a.txt") == status(listing) == 403
    root.finish("Share photos/logos/", "Close")


def remove_public_folders(root):
    """The dialogs say that public access ends, and a new file under the old name is private."""
    for button in ("Delete", "Rename"):
        root.call("PUT", "rest/buckets/photos/objects/old/open/a.txt", "a", {"content-type": "text/plain"})
        root.go("buckets/photos/old/open/")
        root.press("Share this folder")
        switch(root, "Anyone can read the objects")
        address = root.field("Base URL of the objects").input_value()
        root.finish("Share photos/old/open/", "Close")
        root.go("buckets/photos/old/")
        root.field("Select open/").check()
        root.press(button)
        if button == "Rename":
            root.field("New name").fill(f"new-{root.page.viewport_size['width']}")
        root.see("Public access to photos/old/open/ ends.")
        look(root, button.lower())
        root.finish(button, button)
        root.call("PUT", "rest/buckets/photos/objects/old/open/a.txt", "a", {"content-type": "text/plain"})
        assert status(f"{address}a.txt") == 403


def create_link(visitor, lifetime, previous=""):
    visitor.field(lifetime).check()
    visitor.press("Create a link")
    visitor.page.wait_for_function(
        "(old) => ![old, undefined].includes(document.querySelector('[aria-label=Link]')?.value)", arg=previous
    )
    return visitor.field("Link").input_value()


def share_a_folder(app, guest):
    app.go("buckets/photos/2026/")
    look(app, "folder")
    app.press("Share this folder")
    kept = create_link(app, "No expiry")
    app.page.wait_for_timeout(1100)  # links are sorted by their second
    ended = create_link(app, "30 days", kept)
    look(app, "links")
    guest.goto(ended)
    guest.screenshot(path=PICTURES / f"guest-{guest.viewport_size['width']}.png")
    guest.get_by_role("link", name="trip/").click()
    guest.get_by_role("link", name=HOSTILE).click()
    assert guest.inner_text("body") == "t"
    revoke(app)
    app.see("The link was revoked")
    guest.goto(ended)
    assert (guest.title(), status(kept)) == ("This link does not work", 200)
    app.page.locator(".versions").get_by_text("Until").wait_for(state="detached")
    revoke(app)
    app.page.get_by_role("heading", name="Links").wait_for(state="detached")
    app.finish("Share photos/2026/", "Close")


def held_request(visitor, pattern, act):
    """The first request to `pattern` that `act` causes. It waits until the caller continues or answers it."""
    held = []

    def hold(route):
        held.append(route)

    visitor.page.route(pattern, hold, times=1)
    act()
    while not held:
        visitor.page.wait_for_timeout(20)
    return held[0]


def open_the_next_object(visitor, name, preview):
    """The buttons stay in place when the preview arrives. Otherwise a click at that moment would miss them."""
    dialog = visitor.page.get_by_role("dialog", name=name)
    button = dialog.get_by_role("button", name="Share", exact=True)
    link = held_request(visitor, "**/api/links", lambda: visitor.press("Next"))
    before = button.bounding_box()["y"]
    link.continue_()
    dialog.locator(preview).wait_for()
    assert button.bounding_box()["y"] == before


def open_damaged_media(root):
    names = ("a.png", "b.png", "c.mp4", "d.mp3")
    for name in names:
        root.call("PUT", f"rest/buckets/photos/objects/bad/{name}", "x", {"content-type": "application/octet-stream"})
    root.go(f"buckets/photos/bad/?show=bad/{names[0]}")
    root.see(NO_PREVIEW)
    for name in names[1:]:
        open_the_next_object(root, name, f"text={NO_PREVIEW}")
    look(root, "damaged")


def reach_the_object_port_late(root):
    """A preview goes through the console while the object port has not answered, and to the port once it has."""
    root.go("buckets/photos/2026/?show=2026/a.txt")
    probe = held_request(root, "**/ports.json?*", root.page.reload)
    assert root.page.locator("iframe.preview").get_attribute("src").startswith(f"{URL}/")
    with root.page.expect_request_finished(lambda request: "ports.json" in request.url):
        probe.continue_()
    root.settle()
    open_the_next_object(root, "b.txt", "iframe")
    origin = probe.request.url.partition(".well-known")[0]
    assert root.page.locator("iframe.preview").get_attribute("src").startswith(origin)


def share_an_object(app):
    app.press("a.txt", "link")
    app.see("0cc175b9c0f1b6a831c399e269772661")
    look(app, "object")
    open_the_next_object(app, "b.txt", "iframe")
    app.press("Share")
    assert fetch(create_link(app, "1 year")) == b"b"
    revoke(app)
    app.see("The link was revoked")


def read_the_cluster(root):
    for place, text in (
        ("configuration", "audit.enabled"),
        ("logs/audit", "s3:PutBucketPolicy"),
    ):
        root.go(place)
        if place == "logs/audit":  # later reads fill the newest lines
            root.field("Text").fill(text)
            root.press("Show")
        root.see(text)
        look(root, place.rpartition("/")[2])


with chromium() as browser:
    for size in ({"width": 1360, "height": 800}, {"width": 390, "height": 780}):
        root, app = (Visitor(browser, URL, phone=size["width"] < 400) for _ in range(2))
        for visitor in (root, app):
            visitor.page.set_viewport_size(size)
        root.sign_in(os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"])
        for key in ("logos/a.txt", "secret.txt", "2026/a.txt", "2026/b.txt", "2026/trip/%3Cb%3E%26.txt"):
            content = "t" if "trip" in key else key[-5]
            root.call("PUT", f"rest/buckets/photos/objects/{key}", content, {"content-type": "text/plain"})
        publish_a_folder(root)
        remove_public_folders(root)
        app.sign_in("app", os.environ["APP_SECRET"])
        share_a_folder(app, browser.new_page(viewport=size))
        share_an_object(app)
        read_the_cluster(root)
        open_damaged_media(root)
        reach_the_object_port_late(root)
        root.close()
        app.close()
