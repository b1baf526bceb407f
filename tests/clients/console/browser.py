"""Chromium as a user of the console: fills in forms by their labels, and records every error of the pages."""

import json
import runpy
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

from playwright.sync_api import Browser, ConsoleMessage, Locator, Page, Response, sync_playwright

WAIT_MS = 90_000

FLAGS = (
    "--disable-gpu",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND , EXCLUDE 127.0.0.1 , EXCLUDE localhost",
)

DESKTOP, PHONE = {"width": 1280, "height": 800}, {"width": 390, "height": 780}

AXE_OPTIONS = {
    "runOnly": ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"],
    "resultTypes": ["violations"],
    "iframes": False,  # a frame shows the content of an object
}


@cache
def axe_source() -> str:
    """The script of axe-core, in the release that requirements/axe.json names."""
    folder = runpy.run_path(str(Path(__file__).parents[1] / "environments.py"))["node_modules"]("axe")
    return (folder / "node_modules/axe-core/axe.min.js").read_text()


class Visitor:
    """One person at one page, with a session of its own."""

    def __init__(self, browser: Browser, url: str, *, phone: bool = False, dark: bool = False) -> None:
        self._context = browser.new_context(
            viewport=PHONE if phone else DESKTOP,
            has_touch=phone,
            color_scheme="dark" if dark else "light",
            locale="en-GB",
            accept_downloads=True,
        )
        self._context.set_default_timeout(WAIT_MS)
        self.url = url
        self.page: Page = self._context.new_page()
        self.errors: list[str] = []
        self._audited = False
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.on("console", self._note)
        self.page.on("response", self._check)

    def _note(self, message: ConsoleMessage) -> None:
        expected = "the server responded with a status of 4" in message.text
        of_audit = self._audited and "Applying inline style" in message.text
        if message.type == "error" and not expected and not of_audit:
            self.errors.append(message.text)

    def _check(self, response: Response) -> None:
        """Nothing comes from elsewhere than this host."""
        if not response.url.startswith((self.url.rpartition(":")[0], "data:", "blob:")):
            self.errors.append(f"a response from {response.url}")

    def sign_in(self, access_key: str, secret_key: str) -> None:
        """Open the console and sign in."""
        self.page.goto(f"{self.url}/")
        self.field("Access key or user name").fill(access_key)
        self.field("Secret key").fill(secret_key)
        self.press("Sign in")
        self.page.locator(".frame").wait_for()

    def go(self, place: str) -> None:
        """Open a page by its address, and wait until it has its data."""
        self.page.goto(f"{self.url}/console/#/{place}")
        self.settle()

    def settle(self) -> None:
        """Wait until nothing is loading."""
        self.page.locator(".frame, .sign-in").wait_for()
        self.page.wait_for_timeout(100)
        self.page.locator("[aria-busy=true]").first.wait_for(state="detached")

    def field(self, label: str) -> Locator:
        """The field with a label, in the uppermost dialog if there is one."""
        return self._top().get_by_label(label, exact=True)

    def press(self, name: str, role: Any = "button") -> None:
        """Press a button, or follow a link. If that adds a dialog, wait for the later frame in which it opens."""
        self._top().get_by_role(role, name=name, exact=True).first.click()
        self.page.locator("dialog:not([open])").first.wait_for(state="detached")

    def finish(self, title: str, name: str) -> None:
        """Press a button of the dialog with this title, which then closes."""
        dialog = self.page.get_by_role("dialog", name=title, exact=True)
        dialog.get_by_role("button", name=name, exact=True).last.click()
        dialog.wait_for(state="detached")

    def see(self, text: str) -> Locator:
        """Wait until a text is in view."""
        found = self.page.get_by_text(text, exact=False).first
        found.wait_for()
        return found

    def call(self, method: str, path: str, body: str | None = None, headers: dict[str, str] | None = None) -> Any:
        """Send a request with the session of the page. It must succeed. Returns its JSON, if it has any."""
        options = {"method": method, "headers": {"x-console": "1", **(headers or {})}, "body": body}
        send = "(given) => fetch(...given).then(async (response) => [response.status, await response.text()])"
        status, text = self.page.evaluate(send, [f"api/{path}", options])
        assert status < 300, (path, status, text)
        return json.loads(text or "null")

    def _top(self) -> Locator:
        dialogs = self.page.locator("dialog[open]")
        return dialogs.last if dialogs.count() else self.page.locator("body")

    def audit(self) -> None:
        """Check names, roles, contrast and so on by axe-core. The page refuses the styles that it tries to add."""
        self._audited = True
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate(axe_source())
        found = self.page.evaluate("(options) => axe.run(options)", AXE_OPTIONS)
        problems = [
            f"{each['id']}: {node['html'][:200]} {node['failureSummary'][:300]}"
            for each in found["violations"]
            if each["impact"] in ("serious", "critical") or "best-practice" not in each["tags"]
            for node in each["nodes"][:3]
        ]
        assert not problems, "\n".join([self.page.url, *problems])

    def check_width(self) -> None:
        """The page and its dialogs do not scroll sideways, and no number is cut off."""
        cut = "(cells) => cells.filter((cell) => cell.scrollWidth > cell.clientWidth).map((cell) => cell.textContent)"
        assert self.page.locator("td.number").evaluate_all(cut) == [], self.page.url
        wide = "(all) => all.filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.tagName)"
        assert self.page.locator("html, .content, dialog[open] > article").evaluate_all(wide) == [], self.page.url

    def close(self) -> None:
        """Close the page. Fails if there was an error in it."""
        self._context.close()
        assert self.errors == [], self.errors

    def set_offline(self, offline: bool) -> None:
        """Cut the connection, or restore it."""
        self._context.set_offline(offline)


@contextmanager
def chromium(*flags: str) -> Iterator[Browser]:
    """Headless Chromium of Debian."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=[*FLAGS, *flags])
        try:
            yield browser
        finally:
            browser.close()


def fetch(url: str) -> bytes:
    """What somebody without a key gets."""
    with urllib.request.urlopen(url, timeout=WAIT_MS / 1000) as response:
        found: bytes = response.read()
    return found


def written(folder: Path, name: str, data: bytes) -> Path:
    """A file to upload."""
    path = folder / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)
    return path
