"""Fills a new cluster of three hosts, and takes the pictures of the README and the manual. `make pictures` runs it."""

import json
import subprocess
import sys

from browser import DESKTOP, Visitor, chromium
from walk import signed_in

PAINT = """async ([path, hue]) => {
  const canvas = new OffscreenCanvas(1200, 700), pen = canvas.getContext("2d");
  const sky = pen.createLinearGradient(0, 0, 0, 500);
  sky.addColorStop(0, `hsl(${hue} 50% 55%)`);
  sky.addColorStop(1, "hsl(35 90% 80%)");
  pen.fillStyle = sky;
  pen.fillRect(0, 0, 1200, 700);
  for (const hill of [1, 2, 3]) {
    pen.fillStyle = `hsl(${hue} 35% ${55 - 12 * hill}%)`;
    for (let x = 0; x < 1200; x += 1) pen.fillRect(x, 280 + 95 * hill + 50 * Math.sin(x / 170 + hill * hue), 1, 700);
  }
  await fetch(path, { method: "PUT", headers: { "x-console": "1" }, body: await canvas.convertToBlob() });
}"""

PLACES = {
    "objects": ("buckets/photos/2026/", "Winter.png"),
    "object": ("buckets/photos/2026/?show=2026/Hills at dawn.png", ", current"),
    "settings": ("settings/photos", "Each object has"),
    "timeline": ("timeline/backups", "release-4.2"),
    "configuration": ("configuration", "Trusted proxies"),
}
"""For each picture, its page and a text that appears late."""

HEALTHY = """["Everything works", "Without losing data or stopping", "/mnt/backup"]
  .every(text => document.body.innerText.includes(text))"""
"""The console has the first of these texts only while the status has neither a problem nor advice."""

LOADED = "!document.body.innerText.includes('Loading') && [...document.images].every(image => image.complete)"


def fill(visitor: Visitor) -> None:
    """Three buckets with a few objects."""
    for bucket in ("backups", "photos", "website"):
        visitor.call("PUT", f"rest/buckets/{bucket}")
    visitor.call("PUT", "rest/buckets/photos/versioning", json.dumps({"versioning": "enabled"}))
    visitor.call("PUT", "rest/buckets/website/access", json.dumps({"access": "public-read"}))
    for day in range(1, 6):
        visitor.call("PUT", f"rest/buckets/backups/objects/db-{day}.tar", "x" * (day << 20))
    visitor.call("PUT", "rest/buckets/backups/history", json.dumps({"window_s": 604_800}))
    for day, label in enumerate(("release-4.2", "before-migration", "before-cleanup"), 1):
        visitor.call("POST", "rest/buckets/backups/snapshots", json.dumps({"label": label}))
        visitor.call("PUT", f"rest/buckets/backups/objects/db-{day}.tar", "y" * (day << 20))
    visitor.call("PUT", "rest/buckets/backups/schedules", json.dumps({"schedules": [{"every_s": 86_400, "keep": 30}]}))
    visitor.call("PUT", "rest/buckets/photos/objects/2026/drafts/notes.txt", "x" * 1023)
    for number, name in enumerate(("Hills at dawn", "Hills at dawn", "Coast", "Old town", "Valley", "Winter")):
        visitor.page.evaluate(PAINT, [f"api/rest/buckets/photos/objects/2026/{name}.png", 190 + 17 * number])


def take_overview(visitor: Visitor, file: str) -> None:
    """Take the overview down to its backups, once it shows a healthy cluster.

    On a busy machine the status gives advice on the processors for a while. The page updates itself, so it is checked
    again after the picture is taken.
    """
    visitor.go("overview")
    visitor.page.reload()  # without this, the content has the outline of the focus
    while True:
        visitor.page.wait_for_function(f"() => {HEALTHY} && {LOADED}", timeout=600_000)
        end = visitor.page.get_by_role("heading", name="Connect a client").bounding_box()["y"]
        visitor.page.set_viewport_size(DESKTOP | {"height": int(end)})
        visitor.page.screenshot(path=file)
        if visitor.page.evaluate(f"() => {HEALTHY}"):
            break
    visitor.page.set_viewport_size(DESKTOP)


def main(url: str, folder: str, *back_up: str) -> None:
    """Take all pictures. `back_up` is the command that saves a full backup."""
    with chromium() as browser:
        visitor = signed_in(browser, url)
        fill(visitor)
        subprocess.run(back_up, check=True)
        for name, (place, text) in PLACES.items():
            visitor.go(place)
            visitor.page.reload(wait_until="networkidle")
            visitor.see(text)
            visitor.page.wait_for_function(f"() => {LOADED}")
            visitor.page.screenshot(path=f"{folder}/{name}.png")
        visitor.go("backups")
        visitor.press("Back up now")
        visitor.page.get_by_text("Runs", exact=True).click()
        visitor.page.get_by_role("link", name="Browse and restore").nth(1).wait_for()
        visitor.see("completed")
        visitor.page.locator(".notice").wait_for(state="detached")
        visitor.page.screenshot(path=f"{folder}/backups.png", clip={"x": 0, "y": 0, "width": 1280, "height": 560})
        visitor.go("cluster")
        visitor.press("Drain chunk-4")
        visitor.see("are copied")
        visitor.page.screenshot(path=f"{folder}/drain.png")
        visitor.press("Cancel")
        take_overview(visitor, f"{folder}/overview.png")
        visitor.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
