"""Puts each form of the console through the same checks. test_forms.py runs it for each file `forms_of_*.py`:

    AWS_ACCESS_KEY_ID=A AWS_SECRET_ACCESS_KEY=S python form_table.py http://127.0.0.1:9001 forms_of_buckets [ROW...]

Such a file has a list `ROWS`. It may also have a list `CASES` of functions that take a `Visitor` and an `Api`.
"""

import json
import os
import re
import sys
import time
from collections import Counter
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any

from browser import DESKTOP, WAIT_MS, Visitor, chromium
from playwright.sync_api import expect

ROOT = os.environ.get("AWS_ACCESS_KEY_ID", ""), os.environ.get("AWS_SECRET_ACCESS_KEY", "")


class Api:
    """Another client of the server's APIs, which does not go through the page. `NAME` in a path is the row's name."""

    def __init__(self, visitor, name):
        self._visitor, self.name = visitor, name

    def __call__(self, method, path, body=None, headers=None):
        """Send a request, which must succeed, and return its JSON. A GET of something absent returns None."""
        response = self._visitor.page.request.fetch(
            f"{self._visitor.url}/console/api/{path.replace('NAME', self.name)}",
            method=method,
            headers={"x-console": "1", **(headers or {})},
            data=body if body is None or isinstance(body, str) else json.dumps(body),
        )
        if response.status == 404 and (method == "GET" or path == "iam"):
            return None
        assert response.ok, (method, path, response.text())
        return json.loads(response.text() or "null")

    def iam(self, action, **parameters):
        return self("POST", "iam", {"Action": action, **parameters})


@dataclass
class Step:
    """The user presses the buttons `open`, enters `fields` by their labels, and presses `button`.

    Afterwards the stored value must match `stored`: each key of a dictionary in it, and each item of a list. `then` is
    a button to press after the success. `place` is the page, if it is not that of the row, and `link` is followed there
    first.
    """

    open: tuple[str, ...]
    fields: dict[str, str | bool]
    stored: Any
    button: str = "Save"
    then: str = ""
    place: str = ""
    link: str = ""


@dataclass
class Row:
    """The forms for one setting or action. The row gets a bucket with its `name`, and `read` returns what is stored.

    `prepare` runs first. `extend` runs after `create`, and adds what the form does not show and must keep. `interfere`
    changes the value while the form of `change` is open. The reopened form must show `shows`, which by default are
    those fields of `create` that it has.
    """

    name: str
    read: Callable[[Api], Any]
    create: Step
    change: Step | None = None
    remove: Step | None = None
    place: str = "settings/NAME"
    prepare: Callable[[Api], object] = lambda _api: None
    extend: Callable[[Api], object] = lambda _api: None
    interfere: Callable[[Api], object] | None = None
    shows: dict[str, str | bool] = field(default_factory=dict)


def matches(found, wanted):
    if isinstance(wanted, dict):
        return isinstance(found, dict) and all(matches(found.get(name), one) for name, one in wanted.items())
    if isinstance(wanted, list):
        return isinstance(found, list) and len(found) == len(wanted) and all(map(matches, found, wanted, strict=True))
    return found == wanted


def find_field(visitor, label):
    """The field whose label is `label`, or has an explanation after it."""
    dialogs = visitor.page.locator("dialog[open]")
    scope = dialogs.last if dialogs.count() else visitor.page
    return scope.get_by_label(re.compile(rf"^\s*{re.escape(label)}\s*($|[A-Z.])"))


def enter(visitor, fields):
    for label, value in fields.items():
        found = find_field(visitor, label).first
        if isinstance(value, bool):
            found.set_checked(value)
        elif found.evaluate("(field) => field.tagName") == "SELECT":
            found.select_option(label=value)
        else:
            found.fill(value)


def shown(visitor, label):
    read = "(f) => f.selectedOptions?.[0].text ?? (['checkbox', 'radio'].includes(f.type) ? f.checked : f.value)"
    return find_field(visitor, label).first.evaluate(read)


@contextmanager
def questions(visitor, *, accept):
    """Answer the questions of the browser, and collect them."""
    asked = []

    def answer(dialog):
        asked.append(dialog.message)
        dialog.accept() if accept else dialog.dismiss()

    visitor.page.on("dialog", answer)
    yield asked
    visitor.page.remove_listener("dialog", answer)


@contextmanager
def offline(visitor):
    visitor.set_offline(True)
    yield
    visitor.set_offline(False)
    visitor.errors[:] = [error for error in visitor.errors if "ERR_INTERNET_DISCONNECTED" not in error]


@contextmanager
def writes(visitor):
    """Count the requests of the page that may have changed something. A page may not wait for the response."""
    counts, sent = Counter(), []

    def add(request):
        sent.append(request)

    def drop_refused(response):
        if not response.ok and response.request in sent:
            sent.remove(response.request)

    visitor.page.on("request", add)
    visitor.page.on("response", drop_refused)
    yield counts
    visitor.page.remove_listener("request", add)
    visitor.page.remove_listener("response", drop_refused)
    for request in sent:
        body = (request.post_data_buffer or b"").decode(errors="replace")
        if request.method != "GET" and not re.search(r'/plan\b|/access/check|"Action":"(Get|List)', request.url + body):
            counts[request.method, request.url, body] += 1


class Run:
    """The checks of one row."""

    def __init__(self, visitor, row):
        self.visitor, self.row, self.api = visitor, row, Api(visitor, row.name)

    def stored(self):
        return self.row.read(self.api)

    def open(self, step):
        """Come from another page, and open the form."""
        self.visitor.go("nowhere")
        self.visitor.see("Page not found")
        self.visitor.go((step.place or self.row.place).replace("NAME", self.row.name))
        if step.link:
            self.visitor.press(step.link, "link")
            self.visitor.settle()
        for button in step.open:
            self.visitor.press(button)
            self.visitor.settle()

    def form(self, step):
        if step.fields:
            return find_field(self.visitor, next(iter(step.fields))).first.locator("xpath=ancestor::form[1]")
        return self.visitor.page.locator("dialog[open]").last

    def button(self, step, name=""):
        return self.form(step).get_by_role("button", name=name or step.button, exact=True).last

    def submit(self, step, name="", clicks=1):
        """Press the button, and wait until it has gone."""
        button = self.button(step, name).element_handle()
        button.click(click_count=clicks)
        button.wait_for_element_state("hidden")

    def check_stored(self, step):
        deadline = time.monotonic() + WAIT_MS / 1000
        while not matches(found := self.stored(), step.stored):
            assert time.monotonic() < deadline, (found, step.stored)
            self.visitor.page.wait_for_timeout(200)
        if step.then:
            self.visitor.press(step.then)

    def create(self):
        """Typing changes nothing, and leaving asks first. After a failure, a double click on the retry saves once."""
        visitor, step, before = self.visitor, self.row.create, self.stored()
        self.open(step)
        enter(visitor, step.fields)
        visitor.settle()
        if step.fields:
            with questions(visitor, accept=False) as asked, visitor.page.expect_event("dialog"):
                visitor.page.evaluate("() => setTimeout(() => { location.hash = '#/edges?leaving'; })")
            visitor.page.wait_for_url(lambda url: "leaving" not in url)
            assert "Discard" in asked[0]
        expect(self.button(step)).to_be_enabled(timeout=WAIT_MS)
        with offline(visitor):
            self.button(step).click()
            self.button(step, "Try again").wait_for()
        assert self.stored() == before
        with writes(visitor) as counts:
            self.submit(step, "Try again", clicks=2)
            self.check_stored(step)
        assert set(counts.values()) == {1}, counts

    def save_unchanged(self, step):
        """The reopened form shows what was entered, and saving it changes nothing."""
        self.row.extend(self.api)
        before = self.stored()
        self.open(step)
        self.form(step).wait_for()
        entered = {name: one for name, one in self.row.create.fields.items() if find_field(self.visitor, name).count()}
        wanted = self.row.shows or entered
        assert wanted
        assert {label: shown(self.visitor, label) for label in wanted} == wanted
        if step.open:  # a form within a page has no button until it is changed
            self.submit(step)
        assert self.stored() == before, (self.stored(), before)

    def change(self, step):
        """A change from outside is reported, and is not overwritten. Then the user's change is saved."""
        self.open(step)
        if self.row.interfere:
            enter(self.visitor, step.fields)
            self.row.interfere(self.api)
            theirs = self.stored()
            self.button(step).click()
            expect(self.visitor.see("changed elsewhere after you opened it")).to_be_in_viewport()
            assert self.stored() == theirs
            self.submit(step, "Load the current values")
        enter(self.visitor, step.fields)
        self.submit(step)
        self.check_stored(step)

    def remove(self, step):
        """Nothing is removed until the user confirms."""
        before = self.stored()
        self.open(step)
        enter(self.visitor, step.fields)
        assert self.stored() == before
        self.submit(step)
        self.check_stored(step)

    def run(self):
        self.api("PUT", "rest/buckets/NAME")
        self.row.prepare(self.api)
        self.create()
        if self.row.change:
            self.save_unchanged(self.row.change)
            self.change(self.row.change)
        if self.row.remove:
            self.remove(self.row.remove)


def run_case(visitor, case):
    api = Api(visitor, case.__name__.replace("_", "-")[:63])
    api("PUT", "rest/buckets/NAME")
    visitor.page.set_viewport_size(DESKTOP)
    visitor.go("nowhere")
    case(visitor, api)


def main(url, table, *only):
    """Run all rows and cases of a table, or those named."""
    module = import_module(table)
    work = {row.name: lambda visitor, row=row: Run(visitor, row).run() for row in module.ROWS}
    work |= {one.__name__: lambda visitor, one=one: run_case(visitor, one) for one in getattr(module, "CASES", ())}
    with chromium() as browser:
        visitor = Visitor(browser, url)
        visitor.sign_in(*ROOT)
        for name in only or work:
            print(name, flush=True)  # noqa: T201 - its report
            try:
                work[name](visitor)
            except BaseException:
                visitor.page.screenshot(path=os.environ.get("TRILITH_SCREENSHOT", "/dev/null"), type="png")
                print(f"errors of the page: {visitor.errors}")  # noqa: T201 - its report
                raise
        visitor.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
