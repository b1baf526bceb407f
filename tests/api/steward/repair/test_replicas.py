"""Repair leaves out a daemon that hangs, and copies from one whose disk has failed."""

from pathlib import Path
from typing import Any

import pytest
import trio

from api.core.data import nodes
from api.steward.repair.reconciler import Reconciler
from chunkd.protocol import failure_detector
from cluster.errors import Unavailable
from tests.api.steward.local_steward import replicas, rows, steward, stored
from tests.polling import until


@pytest.mark.exhaustive
async def test_a_daemon_that_hangs_is_not_called_and_its_replicas_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes, "DOWN_S", 2.0)
    async with steward(tmp_path, nodes=4) as (o, s):
        for key in "abcdefgh":
            await stored(o, key)
        hung, called = o.disks.clients[0], []

        async def no_status(**_: Any) -> None:
            await trio.lowlevel.checkpoint()
            raise Unavailable("DeadlineExceeded", "the process is stopped")

        async def no_response(*arguments: Any, **_: Any) -> None:
            called.append(arguments)
            await no_status()

        monkeypatch.setattr(hung, "status", no_status)
        for method in ("has_chunks", "copy_from"):
            monkeypatch.setattr(hung, method, no_response)
        await until(lambda: o.disks.nodes.status()[0].silent)
        repair = Reconciler(o.meta, o.disks.nodes, o.disks.config.timings)
        found = await repair.scan_replicas(s.epoch)
        assert (found.under_replicated, found.lost, found.remaining_repair_work) == (0, 0, 0)
        for chunk_id in rows(o):
            o.disks.chunk_file(1, bytes.fromhex(chunk_id)).unlink(missing_ok=True)
        await repair.repair_all(s.epoch)
        assert {*replicas(o).values()} == {3}
        assert hung.connected
        assert not called


async def test_a_failed_disk_is_a_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failure_detector, "DOWN_S", 0.5)
    async with steward(tmp_path) as (o, s):
        await stored(o, "k")
        (chunk_id,) = map(bytes.fromhex, rows(o))
        o.disks.files[0].fail = True
        await o.put("other", bytes(20_000))
        await until(lambda: o.disks.nodes.status()[0].liveness == "down")
        for number in (1, 2):
            o.disks.chunk_file(number, chunk_id).unlink()
        await Reconciler(o.meta, o.disks.nodes, o.disks.config.timings).repair_all(s.epoch)
        assert replicas(o)[chunk_id.hex()] == 3
