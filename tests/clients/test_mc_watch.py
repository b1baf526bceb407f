"""MinIO's `mc watch` follows the change feed of a bucket."""

import json
import shutil
import threading

import pytest

from tests.clients.programs import Client, Programs
from tests.clients.scenarios.steps import new_name
from tests.driver import Http
from tests.polling import TIMEOUT_S, block_until

pytestmark = [pytest.mark.clients, pytest.mark.skipif(not shutil.which("mc"), reason="needs mc on PATH")]


def test_mc_watch_prints_the_changes_below_its_prefix(programs: Programs) -> None:
    access, bucket = programs.store.access, new_name("watch")
    line = ("mc", "--config-dir", programs.home / "mc")
    mc = Client(programs, *line)
    mc("alias", "set", "new", access.endpoint, access.access_key, access.secret_key)
    mc("mb", f"new/{bucket}")
    with programs.popen(*line, "watch", "--json", "--prefix", "in/", f"new/{bucket}") as watching:
        ending = threading.Timer(TIMEOUT_S, watching.kill)  # otherwise a missing line is awaited for ever
        ending.start()
        try:
            block_until(lambda: b'"feed":true' in Http(access)("GET", f"/buckets/{bucket}/feed").body)
            for key in ("out", "in/ü +%.txt"):
                mc("pipe", f"new/{bucket}/{key}", given=b"abc")
            mc("rm", f"new/{bucket}/in/ü +%.txt")
            put, removed = (json.loads(watching.stdout.readline())["events"] for _ in range(2))
        finally:
            ending.cancel()
            watching.kill()
    assert (put["size"], put["type"][:17], removed["type"]) == (3, "s3:ObjectCreated:", "s3:ObjectRemoved:Delete")
    assert put["path"] == removed["path"]
    assert put["path"].endswith(f"/{bucket}/in/ü +%.txt")
