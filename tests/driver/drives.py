"""Steps of the scenarios in which the drives of a server change."""

import json
import re

from cluster.limits import MIB
from tests.driver.commands import wait
from tests.seeded import random_bytes


def restart_with(site, drives, *options):
    server = site.servers[0]
    with site.stopped():
        server.drives = drives
        own = [word for word in server.command if str(word).startswith("--") and "address" in word]
        server.command = ["server", *(drive.folder for drive in drives), *own, *options]
    wait(site.status, lambda found: found["state"] != "silent")


def schemes(site, *buckets):
    found = (json.loads(site.run("bucket", "show", name, "--json").stdout) for name in buckets)
    return [one.get("coded") or one["copies"] for one in found]


def assert_has(site, objects):
    for key, body in objects.items():
        assert site.http.s3("GET", f"/files/{key}").body == body


def leave_upload(site, key="film"):
    upload = re.search(rb"<UploadId>(.*)</UploadId>", site.http.s3("POST", f"/files/{key}?uploads=").body)[1].decode()
    part = site.http.s3("PUT", f"/files/{key}?partNumber=1&uploadId={upload}", random_bytes(2 * MIB))
    return upload, part.headers["etag"]
