"""Snapshots and histories in the status and in the metrics."""

import time

import trio

from api.operator.status.bucket_snapshots import summarize_snapshots
from metaraft.protocol.commands.bucket_snapshots import MaintainSnapshots
from metaraft.protocol.queries.bucket_snapshots import ListSnapshotSummaries
from tests.api.protocols.rest.bucket_snapshots.snapshot_calls import B, send, take
from tests.api.whole_cluster import running_cluster
from tests.polling import TIMEOUT_S

HOUR_MS = 3_600_000


async def test_the_status_and_the_metrics_have_what_the_past_keeps_and_a_late_schedule():
    async with running_cluster() as cluster:
        await cluster.put(B)
        await cluster.put(f"{B}/objects/a", bytes(200_000))
        await take(cluster, "monday")
        await send(cluster, "DELETE", "/objects/a")
        await send(cluster, "PUT", "/schedules", {"schedules": [{"every_s": 3600, "keep": 2}]})
        await cluster.call("PUT", "/buckets/default/history", b'{"window_s": 60}')

        notes = (await cluster.call("GET", "/status", app=cluster.apps.operator)).json["notes"]
        assert notes == [
            "1 snapshot and 1 history preserve 0.2 MiB of replaced and deleted objects, most of it in photos"
        ]
        metrics = (await cluster.call("GET", "/metrics", app=cluster.apps.operator)).body.decode().splitlines()
        assert {"trilith_snapshots 1.0", "trilith_past_kept_bytes 200000.0", "trilith_past_buckets 2.0"} <= {*metrics}

        async def pasts():
            return (
                await cluster.apps.meta.read(ListSnapshotSummaries(), deadline=trio.current_time() + TIMEOUT_S)
            ).pasts

        waiting, now_ms = await pasts(), int(time.time() * 1000)
        late = summarize_snapshots(waiting, waiting[-1].next_ms + HOUR_MS)
        assert (late.late_bucket, late.late_s) == ("photos", 3600), "the first snapshot counts too"
        assert abs(waiting[-1].next_ms - now_ms) < HOUR_MS / 2
        await cluster.apps.meta.commit(MaintainSnapshots("photos"), deadline=trio.current_time() + TIMEOUT_S)
        taken = await pasts()
    next_ms = taken[-1].next_ms
    assert (next_ms % HOUR_MS, next_ms > waiting[-1].next_ms) == (0, True)
    assert [summarize_snapshots(taken, next_ms + hours * HOUR_MS).late_s for hours in (-1, 0, 1)] == [0, 0, 3600]
    assert summarize_snapshots(taken, next_ms).late_bucket == ""
