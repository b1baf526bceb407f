"""The text and the exit code of `trilith status` in each state of docs/run/troubleshooting.md."""

import re
import shutil
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from api.steward.repair import reconciler
from chunkd import pollers
from chunkd.protocol import failure_detector
from cluster.errors import TrilithError
from cluster.identity import NodeIdentity
from cluster.limits import Limits
from metaraft.members.operator import connect_to_members
from metaraft.protocol.commands.disks import ChangeDisk, RemoveDisk
from metaraft.raft.membership import Change, PromoteLearner, ReplaceVoter
from metaraft.storage.member_folder import create_member_files
from tests.api.operator.scraping import scrape, value
from tests.api.operator.status.watched import disk_id, spread, watched
from tests.api.steward.replication.sites import two_sites
from tests.polling import TIMEOUT_S, until
from tests.steady import skip_idle_time

DOCS = Path(__file__).parents[4] / "docs"
FAULTS = (DOCS / "run/troubleshooting.md").read_text().partition("\n## Requests fail\n")[0]
HEADINGS = [
    *re.findall(r"^## (.+)$", FAULTS, re.MULTILINE),
    *re.findall(r"^### (Switch .+)$", (DOCS / "protect/second-site.md").read_text(), re.MULTILINE),
]
STATES = {}


def state(heading: str):
    """Register the scenario of a section."""
    return lambda scenario: STATES.setdefault(heading, scenario)


@pytest.mark.sample(every=4)
@pytest.mark.parametrize("heading", HEADINGS)
@pytest.mark.slow
async def test_the_status_shows_the_state_of_each_section(heading: str, monkeypatch: pytest.MonkeyPatch) -> None:
    await STATES[heading](monkeypatch)


def test_each_scenario_has_its_section() -> None:
    assert sorted(STATES) == sorted(HEADINGS)


@state("A disk is lost")
async def _(_monkeypatch: pytest.MonkeyPatch) -> None:
    async with watched(4) as w:
        await w.shows("ok", 0, "one drive: no protection against its loss", "\nusable: about ")
        await w.cluster.stop("chunk-2")
        at_risk = "Clients are served, but data is at risk: another failure can lose objects"  # there is only one drive
        one_finding = f"  chunk-2 is down. {at_risk}\n    - 4 chunks have too few"
        await w.shows("degraded", 8, one_finding, "chunk-2    down")
        assert value(await scrape(w.cluster), "trilith_under_replicated_chunks") == 4
        await w.cluster.start("chunk-2")
        await w.shows("ok", 0)
        shutil.rmtree(Path(w.cluster.config.base, "chunk-3"))
        await w.cluster.stop("chunk-3")  # as the daemon does within a second
        await w.shows(
            "degraded",
            8,
            f"chunk-3 is missing). {at_risk}. Mount the drive",
            "disk replace chunk-3",
            "    - 4 chunks have too few replicas\n",
        )


@state("A disk is lost, and cannot be replaced in place")
async def _(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reconciler, "SETTLE_S", 0.01)
    monkeypatch.setattr(reconciler, "POLL_S", 0.2)
    monkeypatch.setattr(failure_detector, "DOWN_S", 1.0)
    async with watched(6, chunkds=4, stewards=1, absent_after_s=1.0) as w:
        lost = w.files()[0].disk.name
        await w.cluster.stop(lost)
        await w.shows("degraded", 8, f"{lost} is down", "chunks have too few replicas")
        await w.cluster.start("steward-1")
        skip_idle_time()
        await until(w.status, lambda shown: shown[0] == 0)
        await w.shows("degraded", 0, f"{lost} is down; its replicas are being recreated on other disks")
        await w.commit(RemoveDisk(disk_id(int(lost[-1]))))
        # It has no supervisor.
        advice = f"{lost} was removed, but its chunk daemon is still set up on its host", f"disk remove {lost}"
        assert (await w.shows("ok", 0, *advice)).count(lost) == len(advice)


@state("A host is lost")
async def _(monkeypatch: pytest.MonkeyPatch) -> None:
    spread(monkeypatch, {})
    monkeypatch.setattr(reconciler, "POLL_S", 0.2)
    async with watched(2, members=3, stewards=1) as w:
        await w.cluster.start("steward-1")
        await until(w.facts, lambda facts: facts["at_risk"] is False)
        await w.shows("ok", 0, "layout: survives the loss of any one of three hosts\n")
        for name in ("meta-3", "chunk-3"):
            await w.cluster.stop(name)
        texts = (
            "  the host 10.0.0.3 is down. Clients are served, and no data is at risk. Start the machine",
            " host replace 10.0.0.3 --dir ",
            "on a host that is up",
        )
        layout = "layout, once all nodes are up and all chunks have their replicas:\n"
        shown = await w.shows("degraded", 8, *texts, "2 chunks have too few replicas", layout)
        assert not re.search("does not respond|chunk-3 is down|process restart", shown)
        _, *rows, remedy, needed = (await w.run("host", "list"))[1].splitlines()
        assert needed.startswith("do not stop 10.0.0.1, 10.0.0.2: ")
        assert [row.split()[:2] for row in rows] == [["10.0.0.1", "up"], ["10.0.0.2", "up"], ["10.0.0.3", "down"]]
        assert rows[2].split()[2:] == ["-", "-", "chunk-3", "meta-3"]
        assert f"{remedy.removeprefix('the host 10.0.0.3 is down.')}\n" in shown
        await w.cluster.start("meta-3")
        await w.shows(
            "degraded", 8, "  chunk-3 is down. ", "where  10.0.0.3:/", "trilith process restart chunk-3 --dir /"
        )


@state("A member is corrupt, or its disk is lost")
async def _(_monkeypatch: pytest.MonkeyPatch) -> None:
    async with watched(1, members=3) as w:
        await w.cluster.stop("meta-2")
        assert "NotConnected" not in await w.shows("degraded", 0, "meta-2 does not respond: ", "meta-2     down")


@pytest.mark.slow
async def test_a_member_whose_replacement_was_interrupted_is_named_until_it_votes() -> None:
    async with watched(members=3) as w:
        config, successor = w.cluster.config, "ab" * 16
        async with connect_to_members(config, NodeIdentity(config.cluster_id, "meta-1")) as operator:

            async def is_done(change: Change, *, voter: bool) -> bool:
                with suppress(TrilithError):
                    await operator.change_membership(change)
                assigned = (await operator.wait_for_leader(TIMEOUT_S)).in_force.assignments[2]
                return (assigned.incarnation, assigned.voter) == (successor, voter)

            await w.cluster.stop("meta-2")
            await until(lambda: is_done(ReplaceVoter(2, successor), voter=False))
            shutil.rmtree(config.path("meta-2"))
            create_member_files(config, config.member[1], incarnation=successor)
            await w.cluster.start("meta-2")
            await w.shows("degraded", 0, "meta-2 does not vote yet")
            await until(lambda: is_done(PromoteLearner(2, successor), voter=True))
            await w.shows("ok", 0)


@state("The quorum is lost")
async def _(_monkeypatch: pytest.MonkeyPatch) -> None:
    async with watched(1, members=3, metadata_deadline_s=3.0) as w:
        for name in ("meta-1", "meta-2"):
            await w.cluster.stop(name)
        await w.shows("unavailable", 8, "no leader has a majority of the members", "meta-1 does", "meta-2 does")


@state("A disk is full")
async def _(_monkeypatch: pytest.MonkeyPatch) -> None:
    limits = Limits(disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0)
    async with watched(1, limits=limits) as w:
        first, second, _ = w.cluster.apps.nodes.up()
        await first.set_capacity(1 << 20, deadline=trio.current_time() + TIMEOUT_S)
        await w.shows("degraded", 0, "chunk-1 is full: ")
        await second.set_capacity(1 << 20, deadline=trio.current_time() + TIMEOUT_S)
        await w.shows("unavailable", 8, "1 disk is neither full nor read-only; a write needs 2")


@state("A node is slow")
async def _(_monkeypatch: pytest.MonkeyPatch) -> None:
    async with watched(1, chunkds=4) as w:
        nodes = w.cluster.apps.nodes
        with nodes.track_read(nodes.node(disk_id(2))) as latency:
            latency.add(5.0)
        assert "chunk-2" not in await w.shows("ok", 0, "up: 1 of 1 member, 4 of 4 disks\n")
        assert re.search(r"chunk-2    ok .* \d[\d.]* ms", (await w.status("--all"))[1])
        await w.commit(ChangeDisk(disk_id(2), state="draining"))
        await w.shows("ok", 0, "  draining")


@state("Chunks are lost")
async def _(_monkeypatch: pytest.MonkeyPatch) -> None:
    async with watched(2) as w:  # no steward counts
        for number, file in enumerate(w.files()[:3]):
            file.flip(-1)
            node = w.cluster.apps.nodes.node(disk_id(int(file.disk.name[-1])))
            assert (
                await node.report_corrupt_replica(bytes.fromhex(file.name), deadline=trio.current_time() + TIMEOUT_S)
                == "bad"
            )
            await w.shows("degraded", 8, "1 chunk has no replica; " if number == 2 else "1 chunk has too few")
        assert value(await scrape(w.cluster), "trilith_lost_chunks") == 1


@state("Replicas share a host or a drive")
async def _(monkeypatch: pytest.MonkeyPatch) -> None:
    spread(monkeypatch, {4: 2})
    async with watched(12, members=3, chunkds=4, stewards=1) as w:
        on = [{file.name for file in w.files() if file.disk.name == name} for name in ("chunk-2", "chunk-4")]
        crowded = len(on[0] & on[1])
        await w.shows(
            "degraded",
            0,
            f"  {crowded} chunks have several replicas on one host or drive\n",
            "chunk-4 is on the host of chunk-2 but in another zone",
            " disk set chunk-4 --zone z2 --dir ",
            "no protection against the loss of host 10.0.0.2: a write may be acknowledged by chunk-2, chunk-4 alone",
        )
        found = await scrape(w.cluster)
        names = ("crowded_chunks", "wrong_zone_disks", "survives_host_loss")
        assert [value(found, f"trilith_{name}") for name in names] == [crowded, 1, 0]
        await w.commit(ChangeDisk(disk_id(4), zone="z2"))
        await w.cluster.start("steward-1")
        await w.shows("ok", 0, "survives the loss of any one of three hosts")


@state("An API process or a steward is down")
async def _(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pollers, "DOWN_S", 1.0)
    async with watched(stewards=1, apis=2) as w:
        await w.cluster.start("steward-1")
        await w.shows("degraded", 0, "  api-2 is down\n", "api-2      down")
        await until(
            lambda: w.status("--all"), lambda shown: "api-1      up" in shown[1] and "steward-1  up" in shown[1]
        )
        await w.cluster.stop("steward-1")
        await w.shows("degraded", 0, "  steward-1 is down\n", "steward-1  down")
        assert value(await scrape(w.cluster), "trilith_service_up", service="steward-1") == 0


async def replication_note(site) -> str:
    status = (await site.cluster.call("GET", "/status", app=site.cluster.apps.operator)).json
    return next(one["text"] for one in status["findings"] if one["subject"] == "replication")


@state("Switch to the second site")
async def the_other_site_is_down(_: pytest.MonkeyPatch) -> None:
    async with two_sites() as (near, far):
        far.wire.is_truncated = True
        await near.replicate()
        await near.put("k", b"12345")
        await until(lambda: replication_note(near), lambda note: "1 version" in note and "behind" in note)


@state("Switch back to the first site")
async def the_other_site_has_everything(_: pytest.MonkeyPatch) -> None:
    async with two_sites() as (near, far):
        await near.put("k", b"12345")
        await near.replicate()
        await until(lambda: replication_note(near), lambda note: "up to date" in note)
        assert await far.history() == await near.history()
