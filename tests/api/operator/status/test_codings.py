"""What `trilith status` says about erasure-coded buckets."""

import time
from unittest.mock import MagicMock

import pytest

from api.cli.local.status import _space_lines
from api.operator.schema import CodingFacts
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.commands.chunks import ConvertChunks
from metaraft.protocol.commands.disks import ChangeDisk
from metaraft.protocol.model import CODED_BYTES_MIN, ErasureCoded, Replicated
from tests.api.operator.status.watched import disk_id, watched
from tests.driver import Site
from tests.polling import until
from tests.seeded import random_bytes


async def test_the_status_shows_free_space_protection_and_what_cannot_be_read():
    async with watched() as seen:
        await seen.commit(SetScheme("default", ErasureCoded(2, 1)))
        await seen.shows("ok", 0, "iB with erasure coding 2+1; ", "the loss of any one disk")
        await seen.commit(ChangeDisk(disk_id(1), weight=0))
        assert "survive" not in await seen.shows(
            "degraded", 0, "too few disks for 1 bucket with erasure coding (default): 2+1 needs"
        )
        await seen.commit(ChangeDisk(disk_id(1), weight=100))
        await seen.shows("ok", 0)
        await seen.cluster.put("/objects/k", random_bytes(CODED_BYTES_MIN))
        await until(lambda: len(seen.files()) == 3)
        await seen.cluster.stop("chunk-1")
        await seen.shows("degraded", 8, "1 chunk has too few replicas or fragments")
        await seen.cluster.stop("chunk-2")
        await seen.shows("unavailable", 8, "1 chunk cannot be read until a disk that has it is back")


@pytest.mark.simulated
def test_the_class_standard_has_the_default_coding_of_a_server():
    (site := Site()).start(drives=4)
    facts = site.status()
    (standard,), (coding,) = facts["classes"], facts["codings"]
    assert (standard["scheme"], standard["usable_bytes"]) == ("2+2", coding["usable_bytes"])
    assert standard["usable_bytes"] > facts["usable_bytes"]
    assert site.run("class", "list").stdout.splitlines()[1].split()[:2] == ["STANDARD", "2+2"]


async def test_a_previous_coding_is_shown_until_its_objects_are_rewritten():
    async with watched() as seen:
        await seen.commit(SetScheme("default", ErasureCoded(2, 1)))
        await seen.cluster.put("/objects/k", random_bytes(CODED_BYTES_MIN))
        await seen.commit(SetScheme("default", Replicated(3)))
        await seen.shows("ok", 0, "objects keep their previous protection until they are converted")
        await seen.commit(ConvertChunks(1000))
        texts = (
            "objects that still have erasure coding 2+1 survive",
            "previous protection until they are rewritten: default",
        )
        assert "iB with erasure coding" not in await seen.shows("ok", 0, *texts)
        await seen.commit(ChangeDisk(disk_id(1), weight=0))
        waiting = "waiting to be rewritten, because 2+1 needs"
        assert "disk add" not in await seen.shows("degraded", 0, waiting)


@pytest.mark.parametrize("coded_bytes", [900, 1100])
def test_less_free_space_for_coded_objects_than_for_copies_is_explained(coded_bytes):
    codings = [CodingFacts(2, 2, 1, carried=True, usable_bytes=coded_bytes)]
    facts = MagicMock(capacity=None, usable_bytes=1000, copies=3, codings=codings)
    (line,) = _space_lines(facts, in_full=False)
    assert ("which needs free space on 4 disks at the same time" in line) == (coded_bytes < 1000)


@pytest.mark.simulated
def test_the_two_copies_that_a_server_chose_for_unequal_drives_cause_no_advice():
    site = Site()
    site.servers = [server := site.new_server(drives=0, is_alone=True)]
    server.drives = [server.new_drive(name, gib) for name, gib in (("a", 800), ("b", 400), ("c", 400))]
    server.command = ["server", *(drive.folder for drive in server.drives), "--console-address=:9001"]
    site.launch(server)
    site.wait_ok()
    assert site.http.s3("PUT", "/files").status == 200
    time.sleep(60)
    facts = site.status()
    assert facts["bucket_copies"] == [2]
    assert "some buckets have only" not in str(facts)
