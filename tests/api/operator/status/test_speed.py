"""Equally slow syncs get different advice, by what their threads have waited for."""

from types import SimpleNamespace

import pytest

from cluster import waits
from cluster.waits import ResourcePressure, SyncTimes
from metaraft.server.ready_loop import ReadyLoop
from tests.api.operator.status.watched import watched


def usual_sync(*rounds):
    """Each round has the seconds of a sync at the drive and in the queue of a processor."""
    times, spent = SyncTimes(), []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(waits, "time", SimpleNamespace(perf_counter=lambda: sum(map(sum, spent))))
        patch.setattr(waits, "_processor_times", lambda: (0.0, sum(queued for _, queued in spent)))
        for one in 40 * rounds:
            times.time_sync(lambda one=one: spent.append(one))
        return times.typical_durations()


async def test_the_advice_names_the_cause(monkeypatch):
    table = [
        (usual_sync((0.06, 0.0)), ResourcePressure(), ["fact: the drive of meta-1 needs 60.0 ms"]),
        (usual_sync((0.002, 0.058), (0.03, 0.03)), ResourcePressure(), ["the processors of this host are busy"]),
        (usual_sync((0.06, 0.0)), ResourcePressure(faults_per_s=90), ["this host lacks memory"]),
        (usual_sync((0.06, 0.05)), ResourcePressure(0.1, 0.8), ["are busy", "usual for a hard drive"]),
        (usual_sync((0.6, 0.0)), ResourcePressure(), ["advice: the drive of meta-1 needs 600.0 ms"]),
        (usual_sync((0.002, 0.0)), ResourcePressure(0.7, 0.3), []),
    ]
    async with watched(members=1, chunkds=1) as w:
        for sync, w.cluster.apps.nodes.workers.pressure, expected in table:
            monkeypatch.setattr(ReadyLoop, "typical_sync_time", sync)
            texts = [
                "{severity}: {text}".format(**one) for one in (await w.facts())["findings"] if one["subject"] == "speed"
            ]
            assert all(part in text for part, text in zip(expected, texts, strict=True))


async def test_a_large_database_is_shown_only_on_a_slow_drive(monkeypatch):
    monkeypatch.setattr("metaraft.rows.lmdb.memory_bytes", lambda: 0)
    async with watched(members=1, chunkds=1) as w:
        for page_s, expected in ((0.0005, []), (0.008, ["fact"])):
            monkeypatch.setattr("metaraft.rows.cold_pages.PageFaultTracker.page_read_s", page_s)
            findings = (await w.facts())["findings"]
            assert [one["severity"] for one in findings if "does not fit into memory" in one["text"]] == expected
