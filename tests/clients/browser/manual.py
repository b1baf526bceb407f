"""Chromium follows all links of a website twice, and prints what it got as JSON. test_website.py runs it:

python manual.py http://manual.s3-website.localhost:9000/
"""

import json
import sys

from playwright.sync_api import sync_playwright

FLAGS = (
    "--disable-gpu",
    "--disable-background-networking",
    "--disable-component-update",
    "--host-resolver-rules=MAP *.localhost 127.0.0.1 , MAP * ~NOTFOUND",
)
STYLED = "getComputedStyle(document.body).maxWidth == '800px'"
SHOWN = "[...document.images].every((image) => image.naturalWidth > 0)"


def browse(browser, start):
    """One visitor with an empty cache: the heading of each page, and the status and Cache-Status of each response."""
    page, headings, responses, waiting = browser.new_page(), {}, {}, [start]
    page.set_default_timeout(90_000)
    page.on("response", lambda got: responses.setdefault(got.url, (got.status, got.headers.get("cache-status"))))
    while waiting:
        if (url := waiting.pop()) not in headings:
            page.goto(url)
            assert page.evaluate(f"{STYLED} && {SHOWN}"), url
            headings[url] = page.locator("h1").first.inner_text()
            links = page.evaluate("[...document.links].map((link) => link.href.split('#')[0])")
            waiting += [link for link in links if link.startswith(start) and link.endswith((".html", "/"))]
    for path in ("docs", "no/such/page"):
        page.goto(start + path)
        headings[page.url] = page.locator("h1").first.inner_text()
    page.goto(f"{start}docs/")
    page.get_by_role("link", name="Sharing and websites").first.click()
    page.get_by_role("heading", name="Publish a static website").wait_for()
    return {"headings": headings, "responses": responses}


with sync_playwright() as playwright:
    chromium = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=FLAGS)
    json.dump([browse(chromium, sys.argv[1]) for _ in range(2)], sys.stdout)
