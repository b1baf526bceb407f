"""Garbage collection keeps pace in the simulator."""

from types import SimpleNamespace

import click
import pytest
import trio

from api.steward import garbage_backlog, orphans
from chaos.sim.garbage import overwrites, scenarios
from chaos.sim.garbage.scenarios import make_garbage
from cluster.limits import Timings

DAY_S = 86_400


@pytest.mark.sample(every=3)
@pytest.mark.parametrize("scenario", scenarios.SCENARIOS)
def test_a_scenario_violates_nothing(scenario):
    assert scenarios.simulate(0, scenario=scenario).broken == ""


@pytest.mark.long
@pytest.mark.sample("14400-3600-1", "20-2-4096", rest="soak")
@pytest.mark.parametrize(
    ("seconds", "horizon_s", "shards"),
    [(4 * 3600, 3600, 1), (DAY_S, 3600, 1), (DAY_S, 3600, 10), (20, 2, 4096), (200, 20, 4096)],
)
def test_a_disk_with_2000_puts_a_second_frees_what_is_due(seconds, horizon_s, shards):
    outcome = overwrites.simulate(0, seconds=seconds, horizon_s=horizon_s, shards=shards)
    click.echo(outcome.counts)
    assert outcome.broken == ""
    assert outcome.counts["puts"] == pytest.approx(2000 * seconds * shards / 4096, rel=0.02)


def test_the_steward_reports_backlog_rate_and_age(monkeypatch):
    monkeypatch.setattr("chaos.sim.chunks.metadata.ROWS_MAX", 500)
    monkeypatch.setattr(garbage_backlog, "DUE_TIMES_MAX", 4)

    async def scenario(site):
        site.delete_call_s.update(dict.fromkeys(site.daemons, 1.0))
        make_garbage(site, 1100)
        await trio.sleep_until(25)
        state, slow = site.nodes.workers.garbage, site.daemons[0]
        assert (state.chunks, state.due_at) == (0, None)
        site.steward.disconnect(slow.name, 48)
        await trio.sleep_until(47)
        assert (state.chunks, state.per_s, state.skipped_disks) == (1100, 0, [slow.disk.disk_id])
        assert 30 < state.due_at < 34
        await trio.sleep_until(57)
        assert state.chunks == pytest.approx(len(slow.disk.replicas), abs=100)
        assert 60 < state.per_s <= 100
        await trio.sleep_until(68)
        assert (state.chunks, state.due_at, state.skipped_disks) == (0, None, [])

    assert scenarios.simulate(0, scenario=scenario).broken == ""


@pytest.mark.parametrize("is_replaced", [False, True])
def test_each_sweep_covers_the_next_part_of_a_large_disk(is_replaced, monkeypatch):
    monkeypatch.setattr(orphans, "PART_REPLICAS_MAX", 16)
    monkeypatch.setattr(orphans, "PAGE_CHUNKS", 1)

    async def scenario(site):
        ids = [
            bytes([first]) + bytes([rest]) * 31
            for first in range(256)
            for rest in (0, 255)
            if first % 64 in (0, 1, 62, 63)
        ]
        site.put_object("kept", ids)
        await trio.sleep(3)
        looked_up = []

        async def read(query, deadline):
            looked_up.append(query.chunk_ids[0])
            return site.state.answer_query(query)

        meta = SimpleNamespace(read=read, state_time_ms=0)
        sweep = None
        for part in (1, 2, 3, 0):
            if sweep is None or is_replaced:
                meta.state_time_ms += 4 * 3_600_000
                sweep = orphans.OrphanSweep(meta, site.nodes, Timings())
            looked_up.clear()
            await sweep.delete_orphans_on_disk(site.nodes.up()[0])
            assert looked_up == ids[8 * part : 8 * part + 8]

    assert scenarios.simulate(0, scenario=scenario).broken == ""
