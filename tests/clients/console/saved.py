"""`python saved.py URL DESTINATION`: brings an object back on the page of a backup."""

import os
import sys

from browser import Visitor, chromium


def bring_back_from_backup(visitor: Visitor, destination: str) -> None:
    """The backup has `default/papers/<b>tax.txt`, which was deleted since."""
    visitor.go("overview")
    visitor.press(destination, "link")
    visitor.press("Restore objects")
    for name in ("default", "papers/"):
        visitor.press(name, "link")
    visitor.see("<b>tax.txt")
    visitor.audit()
    visitor.check_width()
    visitor.press("Restore <b>tax.txt")
    visitor.press("Restore")
    visitor.see("1 object was restored")
    visitor.page.reload()
    visitor.see("Latest restore")
    visitor.audit()
    visitor.press("Show the result")
    visitor.see("1 object was restored")


if __name__ == "__main__":
    with chromium() as browser:
        root = Visitor(browser, sys.argv[1])
        root.sign_in(os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"])
        bring_back_from_backup(root, sys.argv[2])
        root.close()
