"""Visits every page of the console and the dialogs of its buttons: `python everywhere.py STYLE FOLDER [PLACE...]`.

STYLE is `desktop` (light) or `phone` (dark). Each page and dialog must pass axe-core and fit the screen. Tab must reach
each of its controls and bring it into view, Enter must open each dialog, and Escape must close it and return the focus.
FOLDER receives a backup.
"""

import json
import re
import sys
from pathlib import Path
from urllib.parse import urlencode

from browser import chromium
from playwright.sync_api import expect
from store import OPERATOR_URL, Bucket, add_user, call, signed_in

MAIN = Path(__file__).parents[3] / "api/operator/console/static/main.js"

PLACES = (
    "overview",
    "buckets",
    "buckets/shop/",
    "buckets/shop/?find=order",
    "buckets/shop/?deleted=1",
    "buckets/shop/?show=prices.txt",
    "search/shop/?words=order",
    "changes/shop/",
    "settings/shop",
    "timeline/shop",
    "past/shop/?at=monday",
    "past/shop/?at=monday&show=prices.txt",
    "diff/shop?from=monday",
    "users",
    "users?show=ann",
    "groups",
    "groups?group=staff",
    "policies",
    "cluster",
    "backups",
    "backup",
    "requests",
    "logs",
    "logs/audit",
    "logs/alerts",
    "targets",
    "edges",
    "encryption",
    "encryption?show=pay",
    "configuration",
    "keys",
)

CONTROLS = "a[href], button, input, select, textarea, summary"
NOT_PRESSED = re.compile(r"Sign out|Close.*|Cancel|Upload.*|Download .*|Previous|Next|Copy|Run a check")
"""The buttons that leave the page or the dialog, or open a window of the browser."""

FOCUS = """() => {
    const element = document.activeElement;
    element.wasFocused = true;
    if (!element.matches("CONTROLS")) return element === document.body ? "end" : "";
    const box = element.getClientRects()[0];
    const x = box.left + box.width / 2;
    const heights = box.height > 60 ? [box.top + 12, box.bottom - 12] : [box.top + box.height / 2];
    const isCovered = !heights.some((y) => element.contains(document.elementFromPoint(x, y)));
    const isOutside = box.left < 0 || box.right > innerWidth;
    const isCut = element.matches("button") && (isOutside || element.scrollWidth > element.clientWidth + 1);
    const cover = document.elementFromPoint(x, heights[0])?.outerHTML.slice(0, 80) ?? "the window's edge";
    return isCovered || isCut ? `${isCut ? "cut off" : `covered by ${cover}`}: ${element.outerHTML.slice(0, 200)}` : "";
}""".replace("CONTROLS", CONTROLS)

UNREACHED = """(scope) => [...scope.querySelectorAll("CONTROLS")]
    .filter((one) => one.existed && !one.wasFocused && !one.matches(":disabled, [type=radio]") && one.checkVisibility())
    .map((one) => `Tab does not reach: ${one.outerHTML.slice(0, 200)}`)""".replace("CONTROLS", CONTROLS)

RESTART = """(scope) => {
    const controls = [...scope.querySelectorAll("CONTROLS")].filter((one) => one.checkVisibility());
    for (const one of controls) Object.assign(one, { existed: true, wasFocused: false });
    return controls.length;
}""".replace("CONTROLS", CONTROLS)


def fill(root, folder):
    """Give each page something to show. Returns the address of the backup's page."""
    shop = Bucket("shop", "enabled")
    shop.put("prices.txt", "orders/order-1.txt", "old/gone.txt")
    call("POST", f"{shop.url}/snapshots", {"label": "monday"})
    call("PUT", f"{shop.url}/history", {"window_s": 86400})
    call("POST", f"{shop.url}/links", {"key": "prices.txt", "expires_s": 0})
    shop.put("prices.txt", text="higher")
    shop.delete("old/gone.txt")
    add_user("ann", buckets=["shop"], rights=["read", "list"])
    root.call("POST", "iam", json.dumps({"Action": "CreateGroup", "GroupName": "staff"}))
    for path, body in (
        ("targets", {"name": "hook", "url": f"{OPERATOR_URL}/missing"}),
        ("edges", {"name": "lisbon"}),
        ("kms", {"name": "pay"}),
        ("backups/add", {"destination": folder, "every_s": 86400, "keep": 7}),
    ):
        assert not call("POST", f"{OPERATOR_URL}/{path}", body).get("error"), path
    return f"backup/shop/?{urlencode({'destination': folder})}"


class Walk:
    """The problems that one visitor finds."""

    def __init__(self, visitor):
        self.visitor, self.page, self.problems, self.seen = visitor, visitor.page, {}, set()
        self.dialogs = self.page.locator("dialog[open]")

    def scope(self):
        return self.dialogs.last if self.dialogs.count() else self.page.locator("body")

    def inspect(self, where):
        self.visitor.settle()
        found = []
        for check in (self.visitor.audit, self.visitor.check_width):
            try:
                check()
            except AssertionError as error:
                found.append(f"{check.__name__}: {error}")
        ends, scope = 0, self.scope().element_handle()
        for _ in range(8 * scope.evaluate(RESTART) + 20):  # a field for a date takes several presses
            self.page.keyboard.press("Tab")
            result, unreached = scope.evaluate(f"(scope) => [({FOCUS})(), ({UNREACHED})(scope)]")
            found.append(result)
            ends += result == "end"
            if ends == 2 or not unreached:
                break
        for problem in {*found, *unreached} - {"", "end"}:
            if problem not in self.problems:
                print(f"{where}: {problem}", flush=True)  # noqa: T201 - its report
            self.problems.setdefault(problem, where)

    def open_dialogs(self, where):
        depth, buttons = self.dialogs.count(), self.scope().locator("button:visible:enabled:not([type=submit], nav *)")
        label = (
            "(all) => all.map((one) => one.form && one.type === 'submit' ? '' : one.ariaLabel ?? one.innerText.trim())"
        )
        for name in dict.fromkeys(buttons.evaluate_all(label)):
            button = self.scope().get_by_role("button", name=name, exact=True).first
            if not name or NOT_PRESSED.fullmatch(name) or not button.count() or not button.is_enabled():
                continue
            address, opener = self.page.url, button.element_handle()
            opener.press("Enter")
            self.visitor.settle()
            if self.dialogs.count() > depth:
                self.visit_dialog(f"{where} > {name}")
                if not opener.evaluate("(one) => !one.isConnected || one === document.activeElement"):
                    self.problems[f"the focus does not return to {name}"] = where
            if self.page.url != address:
                self.page.goto(address)
                self.visitor.settle()

    def visit_dialog(self, where):
        depth, title = self.dialogs.count(), self.dialogs.last.get_attribute("aria-label")
        if (identity := (where.partition("/")[0].partition("?")[0], title)) not in self.seen:
            self.seen.add(identity)
            self.inspect(where)
            self.open_dialogs(where)
        if self.dialogs.count() == depth:
            self.page.keyboard.press("Escape")
            expect(self.dialogs).to_have_count(depth - 1, timeout=90_000)

    def visit(self, place, select=None):
        print(place, flush=True)  # noqa: T201 - its report
        self.visitor.go(place)
        if select:
            self.visitor.field(f"Select {select}").press("Space")
        assert self.page.get_by_text("Page not found").count() == 0, place
        self.inspect(place)
        self.open_dialogs(place)


def check_the_walk(root):
    """The walk finds a button that has no name, is too wide, and is out of the keyboard's reach."""
    walk = Walk(root)
    root.go("nowhere")
    button = "Object.assign(document.createElement('button'), { tabIndex: -1, style: 'width: 2000px' })"
    root.page.evaluate(f"document.querySelector('main').append({button})")
    walk.inspect("a faulty page")
    assert all(text in str(walk.problems) for text in ("button-name", "check_width", "does not reach")), walk.problems
    root.page.reload()


def main(style, folder, *only):
    pages = re.findall(r"^  (\w+): \{ title:", MAIN.read_text(), re.MULTILINE)
    assert set(pages) == {re.split("[/?]", place)[0] for place in PLACES}, "each page needs a place in this walk"
    with chromium() as browser:
        root = signed_in(browser, phone=style == "phone", dark=style == "phone")
        root.page.on("dialog", lambda question: question.accept())
        check_the_walk(root)
        backup, walk = fill(root, folder), Walk(root)
        for place in only or PLACES:
            walk.visit(backup if place == "backup" else place)
        walk.visit("buckets/shop/", select="orders/")
        root.press("Sign out")
        root.see("You are signed out")
        walk.inspect("the sign-in page")
        print(f"{len(only or PLACES) + 2} pages and {len(walk.seen)} dialogs")  # noqa: T201 - its report
        assert not walk.problems, "\n".join(f"{where}: {problem}" for problem, where in walk.problems.items())
        root.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
