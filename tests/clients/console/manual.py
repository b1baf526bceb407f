"""Chromium reads the manual's website: `manual.py URL PAGE...`. TRILITH_PICTURES names a folder for screenshots."""

import os
import sys

from browser import WAIT_MS, chromium

BACKGROUND = "getComputedStyle(document.body).backgroundColor"
WHITE = "rgb(255, 255, 255)"


def main(url, *places):
    with chromium() as browser:
        context = browser.new_context(color_scheme="dark", permissions=["clipboard-read", "clipboard-write"])
        context.set_default_timeout(WAIT_MS)
        page, requests, errors = context.new_page(), [], []
        context.on("request", lambda request: requests.append(request.url))
        context.on("response", lambda response: response.status < 400 or errors.append(response.url))
        page.on("pageerror", lambda error: errors.append(str(error)))
        for place in places:
            diagrams = page.goto(f"{url}{place}").text().count('class="mermaid"')
            page.wait_for_function(f"document.querySelectorAll('div.mermaid').length == {diagrams}")
            assert page.evaluate(BACKGROUND) != WHITE
            take_picture(page, place.replace("/", "-"))

        page.goto(f"{url}use/snapshots/")
        page.locator("label[title='Switch to light mode']").click()
        page.wait_for_function(f"{BACKGROUND} == '{WHITE}'")
        block = page.locator("pre:has(code[data-copy])").first
        block.get_by_title("Copy to clipboard").click()
        copied = page.evaluate("navigator.clipboard.readText()")
        assert f"$ {copied.splitlines()[0]}" in block.inner_text(), copied
        take_picture(page, "light")

        page.get_by_role("textbox", name="Search").press_sequentially("unschedule")
        page.locator(".md-search-result a[href*='reference/commands']").first.wait_for()
        assert [one for one in requests if not one.startswith((url, "data:", "blob:"))] == []
        assert errors == [], errors


def take_picture(page, name):
    if folder := os.environ.get("TRILITH_PICTURES"):
        page.screenshot(path=f"{folder}/manual-{name}.png")


if __name__ == "__main__":
    main(*sys.argv[1:])
