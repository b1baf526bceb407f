"""In each layout, `trilith stat --chunks` names the host and file of each replica, and a read repairs any of them."""

import json
from pathlib import Path

import pytest

from tests.driver import wait
from tests.replicas import overwrite

pytestmark = pytest.mark.simulated


@pytest.mark.parametrize(("hosts", "drives"), [(1, 1), (1, 4), (3, 1)])
@pytest.mark.parametrize("size", [20_000, 1 << 20])
def test_each_replica_that_is_shown_is_repaired_after_a_read(site, hosts, drives, size):
    def replicas():
        done = wait(
            lambda: site.run("stat", "--chunks", "files/k", "--json", code=None), lambda one: not one.returncode
        )
        return json.loads(done.stdout)["chunks"][0]["replicas"]

    def content(replica):
        return Path(replica["file"]).read_bytes()[replica["file_offset"] :][: replica["size"]]

    def errors():
        return sum(disk["errors"] for disk in site.status()["chunkds"])

    site.start(hosts=hosts, drives=drives)
    body, found = site.put("k", size), replicas()
    assert {one["host"] for one in found} == ({one.address for one in site.servers} if hosts > 1 else {"localhost"})
    if len(found) == 1:
        assert (hosts, drives, content(found[0])) == (1, 1, body)
        return
    for number in range(len(found)):
        replica = replicas()[number]
        valid, before = content(replica), errors()
        overwrite(Path(replica["file"]), replica["file_offset"], bytes([valid[0] ^ 1]))
        assert site.http.s3("GET", "/files/k").body == body
        wait(errors, lambda count, before=before: count > before)  # before `stat`, which would find the damage too
        assert content(replicas()[number]) == valid
