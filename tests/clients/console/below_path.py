"""The console below a path of the host that also serves the objects: `python below_path.py SITE PATH`."""

import json
import sys
import tempfile
from pathlib import Path

import mapped_port
from browser import Visitor, chromium, written
from walk import signed_in

PAGE = """<body><script>
fetch("%s/console/api/session", { headers: { "x-console": "1" }, credentials: "include" })
  .then((response) => response.status, () => "refused").then((result) => document.body.append(`${origin} ${result}`));
</script>"""


def upload_folder_and_preview_pdf(visitor: Visitor) -> None:
    page = visitor.page
    visitor.go("buckets/files/")
    with tempfile.TemporaryDirectory() as folder:
        written(Path(folder), "papers/2026/a.pdf", page.pdf())
        with page.expect_file_chooser() as chooser:
            visitor.press("Upload a folder")
        chooser.value.set_files(Path(folder, "papers"))
        page.get_by_role("link", name="papers/", exact=True).wait_for()
    with page.expect_event("framenavigated", lambda frame: frame.url.startswith("chrome-extension:")) as viewer:
        visitor.go("buckets/files/papers/2026/?show=papers/2026/a.pdf")
    viewer.value.locator("#pagelength", has_text="1").wait_for(state="attached")


def main(site: str, path: str) -> None:
    with chromium("--no-proxy-server") as browser:
        root = signed_in(browser, site + path)
        mapped_port.use_objects(root)
        upload_folder_and_preview_pdf(root)

        everybody = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::files/*"}
        root.call("PUT", "rest/buckets/files/policy", json.dumps({"Version": "2012-10-17", "Statement": [everybody]}))
        root.call("PUT", "rest/buckets/files/objects/stored.html", PAGE % path, {"content-type": "text/html"})
        root.page.goto(f"{site}/files/stored.html")
        root.see("null refused")

        root.page.goto(site)  # the object port leads to the console
        root.settle()
        key = {"access_key": "reader", "secret_key": "the-secret-of-reader"}
        permissions = {"buckets": ["files"], "rights": ["read", "list"]}
        root.call("POST", "operator/users", json.dumps({"name": "reader", **key, **permissions}))
        root.press("Sign out")
        root.field("Access key or user name").wait_for()
        root.sign_in(*key.values())
        root.go("buckets/files/")
        root.page.get_by_role("button", name="Live changes").wait_for()
        assert root.page.locator("a[href*=settings], a[href*=timeline]").count() == 0


if __name__ == "__main__":
    main(*sys.argv[1:])
