"""Steps on the overview: what it shows of the cluster and its traffic."""

import re
from itertools import pairwise

from browser import DESKTOP, PHONE, Visitor, fetch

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


def read_time_axis(visitor: Visitor) -> None:
    """The labels are evenly spaced, on the screen and in time, in a wide and in a narrow chart."""
    page = visitor.page
    page.evaluate(NOTICE_LABELS)
    for size in (PHONE | {"width": 600}, DESKTOP):
        page.set_viewport_size(size)
        visitor.go("buckets")
        visitor.go("overview")
        labels = page.wait_for_function(TIMES).json_value()
        seconds = [sum(int(part) * 60 ** (2 - at) for at, part in enumerate(text.split(":"))) for text, _ in labels]
        [step_s] = {(after - before) % 86_400 for before, after in pairwise(seconds)}
        gaps = [after - before for (_, before), (_, after) in pairwise(labels)]
        assert step_s > 0, labels
        assert max(gaps) - min(gaps) <= 2, labels
