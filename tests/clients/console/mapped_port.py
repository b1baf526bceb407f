"""The console of a container whose object port has another number outside: `python mapped_port.py URL`.

tests/deploy/test_image.py runs this in the environment of the walk.
"""

import sys
from pathlib import Path

from browser import Visitor, chromium, fetch
from walk import signed_in

PICTURE = '<svg xmlns="http://www.w3.org/2000/svg" width="7" height="7"><text>a drawing</text></svg>'


def use_objects(visitor: Visitor) -> None:
    """Preview, download and share objects of the new bucket `files`."""
    page = visitor.page
    visitor.call("PUT", "rest/buckets/files")
    for key, kind in (("page.html", "text/html"), ("picture.svg", "image/svg+xml")):
        visitor.call("PUT", f"rest/buckets/files/objects/{key}", PICTURE, {"content-type": kind})
        visitor.go(f"buckets/files/?show={key}")
        if kind == "text/html":
            page.frame_locator("iframe.preview").get_by_text(PICTURE).wait_for()  # as text
        else:
            width = "(image) => image.decode().then(() => image.naturalWidth)"
            assert page.get_by_alt_text(f"Preview of {key}").evaluate(width) == 7
        with page.expect_download() as download:
            visitor.press("Download")
        assert (download.value.suggested_filename, Path(download.value.path()).read_text()) == (key, PICTURE)
        visitor.press("Share")
        visitor.press("Create a link")
        assert fetch(visitor.field("Link").input_value()).decode() == PICTURE
        visitor.finish("Share a link", "Close")


def main(url: str) -> None:
    with chromium("--no-proxy-server") as browser:
        visitor = signed_in(browser, url)
        use_objects(visitor)
        visitor.go("overview")
        visitor.see("cannot reach the object port at this address")


if __name__ == "__main__":
    main(*sys.argv[1:])
