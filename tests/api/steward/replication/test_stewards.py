"""Several stewards divide a replication and a rewrite, and each key keeps its order when slices change hands."""

from collections import Counter
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest
import trio

from api.steward import lease
from api.steward.replication import target
from api.steward.replication.link import LinkSender
from api.steward.rewrites import worker
from cluster.errors import Unavailable
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.replication import RecordDeliveries, RecordDelivery
from metaraft.protocol.commands.rewrites import Rewrite
from metaraft.protocol.commands.steward import RenewShare, ReserveRateLimitTime
from metaraft.protocol.queries.rewrites import ListRewrites
from metaraft.state import lease as lease_rows
from tests.api.steward.replication.sites import BOTH, document, rule, site
from tests.api.steward.shares import assert_divided, fair_shares, read
from tests.polling import until


@pytest.fixture(autouse=True)
def commits(monkeypatch):
    """The commands that were applied, with their results. Stewards renew often, and no share expires by itself."""
    monkeypatch.setattr(lease, "RENEW_INTERVAL_S", 0.1)
    monkeypatch.setattr(worker, "POLL_S", 0.05)
    monkeypatch.setattr(lease_rows, "STEWARD_LEASE_MS", 10**9)
    monkeypatch.setattr(target, "CONNECTION_TIMEOUT_S", 3600.0)
    applied, commit = [], MetaClient.commit

    async def record(client, command, **options):
        applied.append((command, result := await commit(client, command, **options)))
        return result

    monkeypatch.setattr(MetaClient, "commit", record)
    return applied


@asynccontextmanager
async def replicating(running, *, foreign=False, **fields):
    async with site(foreign=foreign) as far, site(stewards=3) as near:
        await near.add_target(far, **fields)
        await near.ok("PUT", "/data?replication", document(rule(existing="Disabled")))
        for number in range(1, running + 1):
            await near.cluster.start(f"steward-{number}")
        yield near, far, await fair_shares(near.cluster, running)


async def hold_first_versions(near, far, keys):
    """Write two versions of each key. The first request for each key waits on the wire until the event is set."""
    held, released = set(), trio.Event()

    async def hold(line):
        if line.startswith("PUT /data/k") and line not in held:
            held.add(line)
            await released.wait()
        return False

    far.wire.drops = hold
    for key in range(keys):
        await near.put(f"k{key}", b"first")
        await near.put(f"k{key}", b"second")
    await until(lambda: len(held) == keys)
    return released


@pytest.mark.exhaustive
async def test_each_steward_does_its_part_of_a_replication_and_of_a_rewrite(commits):
    async with replicating(3) as (near, far, shares):
        for key in range(60):
            await near.put(key, b"x")
        await near.wait()
        assert await far.history() == await near.history()
        sent = Counter(one.epoch for one, _ in commits if isinstance(one, RecordDelivery))
        sent.update(one.epoch for one, _ in commits if isinstance(one, RecordDeliveries) for _ in one.notes)
        assert_divided("replication", {name: sent[share.epoch] for name, share in shares.items()})

        await near.ok("DELETE", "/data?replication")
        await near.trilith("bucket", "set", "data", "--encrypt", "--existing")
        await until(lambda: sum(isinstance(one, Rewrite) for one, _ in commits) == 60)
        swapped = Counter(one.epoch for one, _ in commits if isinstance(one, Rewrite))
        assert_divided("rewrite", {name: swapped[share.epoch] for name, share in shares.items()})
        assert (sent.total(), (await read(near.cluster, ListRewrites())).buckets) == (60, {})


@pytest.mark.slow
async def test_a_steward_keeps_its_slices_while_its_requests_are_in_flight(commits):
    async with replicating(1, foreign=True) as (near, far, shares):
        released = await hold_first_versions(near, far, 6)
        await near.cluster.start("steward-2")

        def granted(name):
            return [result for one, result in commits if isinstance(one, RenewShare) and one.holder == name]

        await until(lambda: sum(one.must_stop for one in granted("steward-1")) >= 4 or len(granted("steward-2")) > 99)
        assert {one.share for one in granted("steward-1")} == {shares["steward-1"]}
        released.set()
        await fair_shares(near.cluster, 2)
        await near.caught_up()
        assert await far.history() == await near.history()


@BOTH
@pytest.mark.exhaustive
async def test_the_late_requests_of_a_killed_steward_change_no_order(foreign, monkeypatch):
    async with replicating(1, foreign=foreign) as (near, far, _):
        released = await hold_first_versions(near, far, 6)
        monkeypatch.setattr(LinkSender, "_requeue_key", AsyncMock())  # a killed process reports nothing
        await near.cluster.stop("steward-1")
        monkeypatch.setattr(lease_rows, "STEWARD_LEASE_MS", 2000)
        for name in ("steward-2", "steward-3"):
            await near.cluster.start(name)
        await near.caught_up()
        late = set()

        async def record_response(line):
            late.update([line] if line.startswith("PUT") else [])

        far.wire.drops_response = record_response
        released.set()
        await until(lambda: len(late) == 6)
        assert await far.history() == await near.history()


@pytest.mark.exhaustive
async def test_the_wait_fails_and_names_the_one_steward_that_cannot_reach_the_target(monkeypatch):
    async with replicating(3) as (near, _, shares):
        probe = target.RemoteTarget.probe

        async def fail_on_one(remote):
            if remote._pace._share == shares["steward-2"]:
                raise Unavailable("CannotConnect", "no route")
            await probe(remote)

        monkeypatch.setattr(target.RemoteTarget, "probe", fail_on_one)
        assert "no route (on steward-2)" in await near.wait(code=1)
        monkeypatch.setattr(target.RemoteTarget, "probe", probe)
        assert "up to date" in await near.wait()


@pytest.mark.exhaustive
async def test_all_bytes_to_a_limited_target_are_reserved_and_an_unfinished_body_delays_no_hand_over(commits):
    async with replicating(2, bytes_per_s=20_000) as (near, far, _):
        for key in range(8):
            await near.put(key, bytes(5000))
        await near.caught_up()
        reserved = [one for one, _ in commits if isinstance(one, ReserveRateLimitTime)]
        assert (len({one.rate for one in reserved}), len({one.epoch for one in reserved})) == (1, 2)
        assert 2000 <= sum(one.span_ms for one in reserved) <= 2500
        await near.put("large", bytes(5_000_000))
        await until(lambda: "PUT /data/large" in far.wire.requests)
        await near.cluster.start("steward-3")
        await fair_shares(near.cluster, 3)
        assert (await near.link())["waiting"] == 1
