"""Steps on the overview: what it shows of the cluster, and of given samples and scrubs."""

import re
import time
from itertools import pairwise

from browser import Visitor, fetch

NOTICE_LABELS = """() => {
  const { clearRect, fillText } = CanvasRenderingContext2D.prototype;
  Object.assign(CanvasRenderingContext2D.prototype, {
    clearRect(...all) { this.canvas.labels = []; clearRect.apply(this, all); },
    fillText(text, x, y) { this.canvas.labels?.push([text, x]); fillText.call(this, text, x, y); },
  });
}"""
"""Makes each canvas keep the texts that are drawn on it, with their distances from the left."""

TIMES = """() => {
  const found = document.querySelector(".chart canvas")?.labels?.filter(([text]) => text.includes(":"));
  return found?.length > 1 && found;
}"""

JARGON = re.compile(r"\b(meta|api|steward)-\d|\bslots?\b|\bnodes?\b")

FIELDS = ("requests", "errors", "received_bytes", "sent_bytes", "median_ms", "p99_ms", "used_bytes", "total_bytes")


def watch_cluster(visitor: Visitor) -> None:
    """The overview has figures, disks, the endpoint and charts. Only the page Cluster names processes."""
    page = visitor.page
    visitor.go("overview")
    page.reload()  # otherwise it shows the previous status until the new one is there
    status = visitor.call("GET", "operator/status")
    visitor.see(
        "The cluster works" if any(one["severity"] == "advice" for one in status["findings"]) else "Everything works"
    )
    stored, objects, usable, lost = page.locator(".figures strong").all_inner_texts()
    assert (stored[-2:], usable[-2:], lost) == ("iB", "iB", "No drive")
    assert objects == f"{sum(one['objects'] for one in status['classes']):,}"
    assert page.locator(".host li > :first-child").all_inner_texts() == ["chunk-1", "chunk-2", "chunk-3"]
    assert "/c/chunk-1" in page.locator(".host li").first.inner_text()
    visitor.see("No full backup")
    endpoint = visitor.field("Endpoint").input_value()
    fetch(f"{endpoint}/minio/health/live")
    for client in page.get_by_role("group", name="Client").get_by_role("button").all():
        client.click()
        page.get_by_role("region", name=f"For {client.inner_text()}").get_by_text(endpoint).wait_for()
    assert page.locator(".chart canvas").count() == 4
    page.locator(".chart dd").first.get_by_text(re.compile(r"/s$")).wait_for()
    assert not JARGON.search(page.locator("main").inner_text())
    visitor.press("The cluster in detail", "link")
    for name in ("chunk-1", "chunk-3", "meta-1", "steward-1"):
        page.get_by_role("rowheader", name=name).wait_for()
    visitor.see("All 3 disks are on one drive: no protection against its loss.")
    assert "no drive" in page.get_by_role("row", name="STANDARD").first.inner_text()
    page.locator(".events li").first.wait_for()


def lose_a_host(visitor: Visitor) -> None:
    """Of three given hosts one is down. The overview names it and the remedy, and does not promise another loss."""
    page, status = visitor.page, visitor.call("GET", "operator/status")
    host = {"state": "up", "services": [], "remedy": ""}
    status["hosts"] = [host | {"name": f"10.0.0.{n}", "disks": [f"chunk-{n}"], "members": [f"meta-{n}"]} for n in "123"]
    status["tolerance"] = {"losses": "any one host", "detail": "without losing data or stopping"}
    status["backups"] = [
        {"destination": "/mnt/backup", "every_s": 86400, "age_s": 7200, "full": True, "progress": 0.4},
        {"destination": "target:far", "every_s": 86400, "age_s": None, "error": "AccessDenied: no", "progress": None},
    ]
    page.route("**/operator/status", lambda route: route.fulfill(json=status))
    visitor.go("overview")
    page.reload()
    visitor.see("Without losing data or stopping")
    for text in ("2 hours old", "AccessDenied: no"):
        visitor.see(text)
    assert page.get_by_role("progressbar", name="Backup").get_attribute("value") == "0.4"
    status["hosts"][2] |= {"state": "down", "remedy": "trilith host replace 10.0.0.3"}
    status["tolerance"] = {"losses": "less than usual", "detail": "any one host, once everything is up and repaired"}
    down = {"text": "the host 10.0.0.3 is down: run `trilith host replace 10.0.0.3`", "since": "2026-03-01T09:30:12Z"}
    down |= {"host": "10.0.0.3", "folder": "/srv/trilith", "command": "trilith up --detach --dir /srv/trilith"}
    problems = [one | {"severity": "degraded"} for one in (down, {"text": "2 chunks are lost"})]
    growth = {"severity": "degraded", "text": "the server is growing", "progress": True}
    growth |= {"waits_for": ["the objects to be rewritten"], "cancel_command": "trilith disk add --cancel"}
    status |= {"state": "degraded", "findings": [*problems, growth, {"severity": "fact", "text": "1 edge, 1 up"}]}
    page.reload()
    for text in ("The host 10.0.0.3 is down", "trilith host replace 10.0.0.3", "2 chunks are lost.", "Less than usual"):
        visitor.see(text)
    for text in ("Since ", "Host 10.0.0.3 · Folder /srv/trilith", down["command"]):
        assert text in page.locator(".state li").first.inner_text()
    visitor.see("Waiting for the objects to be rewritten")
    page.get_by_text("Cancel this change").click()
    visitor.see(growth["cancel_command"])
    growth["change"] = "add"
    page.reload()
    page.get_by_role("button", name="Cancel this change").click()
    visitor.see("the server releases all new folders")
    page.get_by_role("button", name="Undo the change").click()
    visitor.see("is not in progress")  # the real cluster responds, and it is not growing
    page.keyboard.press("Escape")
    assert page.get_by_text("1 edge, 1 up").is_hidden()
    page.get_by_text("1 informational message").click()
    visitor.see("1 edge, 1 up")
    assert not JARGON.search(page.locator("main").inner_text())
    visitor.audit()
    page.unroute("**/operator/status")
    page.reload()


def read_time_axis(visitor: Visitor) -> None:
    """The labels are evenly spaced, on the screen and in time, for samples of a minute up to half an hour."""
    page, begin_s = visitor.page, 1_800_000_020
    page.evaluate(NOTICE_LABELS)
    for span_s in (60, 100, 150, 1795):
        samples = [dict.fromkeys(FIELDS, 1) | {"at_s": begin_s + at_s} for at_s in range(0, span_s + 1, 5)]
        traffic = {"process": "api-1", "step_s": 3600, "samples": samples}
        visitor.go("buckets")
        page.route("**/operator/traffic?*", lambda route, _, traffic=traffic: route.fulfill(json=traffic))
        visitor.go("overview")
        labels = page.wait_for_function(TIMES).json_value()
        page.unroute("**/operator/traffic?*")
        seconds = [sum(int(part) * 60 ** (2 - at) for at, part in enumerate(text.split(":"))) for text, _ in labels]
        [step_s] = {(after - before) % 86_400 for before, after in pairwise(seconds)}
        gaps = [after - before for (_, before), (_, after) in pairwise(labels)]
        assert step_s > 0, labels
        assert max(gaps) - min(gaps) <= 2, labels


def read_scrubs(visitor: Visitor) -> None:
    """A disk's row says when its last scrub ended, and how far the current scrub is. The page also shows a repair."""
    page, ended_ms = visitor.page, 1000 * (int(time.time()) - 3 * 86_400)
    visitor.go("cluster")
    with page.expect_response("**/operator/status") as response:
        page.reload()
    status = response.value.json()
    for disk, (last_ms, percent) in zip(status["chunkds"], ((0, 46.5), (ended_ms, 12), (ended_ms, 0)), strict=True):
        disk |= {"scrubbed_ms": last_ms, "scrub_percent": percent}
    page.route("**/operator/status", lambda route: route.fulfill(json=status))
    for text in ("the first scrub is 46 % done", "3 days ago; the next scrub is 12 % done", "3 days ago"):
        page.get_by_role("cell", name=text, exact=True).wait_for()
    for step, text in (
        ("counting", "700 chunks checked so far"),
        ("restoring", "3 copies done, remaining amount unknown"),
    ):
        status["repair"] = {"step": step, "chunks": 0, "checked": 700, "made": 3, "left": 1, "left_bytes": 0}
        page.get_by_text(text).wait_for()
    page.unroute("**/operator/status")


def read_standbys(visitor: Visitor) -> None:
    """The overview of a standby names its primary, and shows its lag."""
    page, status = visitor.page, visitor.call("GET", "operator/status")
    own = {"name": "nas2", "state": "behind", "lag_s": 90, "lag_bytes": 3 << 20, "primary": "https://nas1:9000"}
    status |= {"role": "standby", "standbys": [own], "protection": None, "backups": None}
    page.route("**/operator/status", lambda route: route.fulfill(json=status))
    visitor.go("overview")
    page.get_by_text("This server is a standby of https://nas1:9000").wait_for()
    assert re.search(r"behind\s+\d.+\s3(\.0)? MiB", page.get_by_role("row", name="nas2").inner_text())
    page.unroute("**/operator/status")
