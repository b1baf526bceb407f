"""A member from a fork never wins, and a member that was set back elects nobody who lacks what it had acknowledged."""

import shutil
from contextlib import asynccontextmanager, suppress

import pytest
import trio
from msgspec.structs import replace

from cluster.errors import Unavailable
from cluster.limits import KIB
from metaraft.protocol.commands.steward import Touch
from metaraft.storage.inspect import LANDMARKS_KEY
from tests.metaraft.cluster import (
    SMALL,
    Members,
    bucket_names,
    client_of,
    cluster_folder,
    equal_rows,
    led_by,
    members_of,
    new_bucket,
    soon,
)
from tests.metaraft.corruption import writing
from tests.metaraft.metadata import put
from tests.polling import until

SLOTS = 1, 2, 3


@pytest.fixture
def config():
    with cluster_folder(limits=replace(SMALL, journal_segment_bytes=4 * KIB, journal_tail_bytes=4 * KIB)) as made:
        yield made


def copy(config, source, target, slots=SLOTS):
    for slot in slots:
        shutil.rmtree(config.path(f"{target}-{slot}"), ignore_errors=True)
        shutil.copytree(config.path(f"{source}-{slot}"), config.path(f"{target}-{slot}"))


async def run(config, name, objects=0):
    """One run of all members. With `objects` it lasts until they have cut their logs."""
    async with members_of(config) as (members, client):
        bucket_id = (await client.commit(new_bucket(name), deadline=soon())).bucket.bucket_id
        for number in range(objects):
            await client.commit(put(str(number), bytes(1000), bucket=name, bucket_id=bucket_id), deadline=soon())
        await until(lambda: not objects or all(one.journal.first_index > 20 for one in members.running.values()))
        await until(client.status, equal_rows)


async def with_fork(config, *, starts=2, objects=0, is_of_earlier_release=False):
    """Leaves the original in `meta`, a fork in `fork`, and their common state in `common`."""
    await run(config, "common")
    copy(config, "meta", "common")
    for number in range(starts):
        await run(config, f"fork-{number}", objects * (not number))
    copy(config, "meta", "fork")
    copy(config, "common", "meta")
    await run(config, "original")
    for folder in config.path(".").glob("*-[123]") if is_of_earlier_release else ():
        with writing(folder / "store") as txn:
            assert txn.delete(LANDMARKS_KEY)


@asynccontextmanager
async def started(config, *slots):
    async with trio.open_nursery() as nursery, client_of(config) as client:
        await (members := Members(config, nursery)).start(*slots)
        yield members, client
        nursery.cancel_scope.cancel()


async def assert_no_leader(client):
    with pytest.raises(Unavailable):
        await client.commit(new_bucket("never"), deadline=soon(6))


@pytest.mark.sample(every=3)
@pytest.mark.parametrize(
    "fork",
    [
        {"starts": 1},  # it may have the same terms as the original
        {"starts": 3},
        {"starts": 3, "objects": 40},
        {"starts": 3, "is_of_earlier_release": True},
        {"starts": 3, "objects": 40, "is_of_earlier_release": True},
    ],
    ids=str,
)
async def test_the_majority_serves_and_names_the_member_from_a_fork(config, fork):
    await with_fork(config, **fork)
    copy(config, "fork", "meta", [3])
    async with started(config, *SLOTS) as (members, client):
        assert await bucket_names(client) == ["common", "original"]
        await client.commit(new_bucket("later"), deadline=soon())
        await until(lambda: members.forks == [3])
        assert [one.forks for one in await client.status()] == [(3,), (3,), ()]
    copy(config, "fork", "meta", [1, 2])
    async with started(config, 1, 3) as (_, client):  # the fork's folder is still whole
        assert await bucket_names(client) == ["common", *(f"fork-{number}" for number in range(fork["starts"]))]


async def test_a_member_from_before_the_fork_takes_no_side(config):
    await with_fork(config)
    copy(config, "common", "meta", [2])
    copy(config, "fork", "meta", [3])
    async with started(config, *SLOTS) as (_, client):
        await assert_no_leader(client)
        assert [one.forks for one in await client.status()] == [(3,), (), (1,)]


async def test_without_a_majority_nobody_leads_until_an_additional_member_starts(config):
    await with_fork(config)
    copy(config, "fork", "meta", [3])
    async with started(config, 1, 3) as (members, client):
        await assert_no_leader(client)
        await members.start(2)
        assert await bucket_names(client) == ["common", "original"]


async def with_lagging_follower(config):
    """Only two members get the bucket `last`, and one of them is then set back. Returns it, and the other two."""
    await run(config, "first")
    copy(config, "meta", "old")
    async with members_of(config) as (members, client):
        leader = await led_by(client)
        lagging, set_back = {*SLOTS} - {leader}
        await until(lambda: members.running[lagging].store.acknowledged == members.running[leader].journal.last_index)
        await client.commit(new_bucket("second"), deadline=soon())
        await until(client.status, equal_rows)
        await members.stop(lagging)
        await client.commit(new_bucket("last"), deadline=soon())
    copy(config, "old", "meta", [set_back])
    return set_back, lagging, leader


async def test_a_member_that_was_set_back_does_not_elect_one_that_lags(config):
    set_back, lagging, whole = await with_lagging_follower(config)
    async with started(config, set_back, lagging) as (members, client):
        await assert_no_leader(client)
        assert (await client.status())[set_back - 1].is_set_back
        await members.start(whole)
        assert await bucket_names(client) == ["first", "last", "second"]
        await until(client.status, lambda found: equal_rows(found) and not found[set_back - 1].is_set_back)
        await members.stop(whole)
        await client.commit(new_bucket("with-its-vote"), deadline=soon())


async def test_a_member_that_was_set_back_less_far_than_another_lags_does_not_campaign(config):
    async with members_of(config) as (members, client):
        await client.commit(new_bucket("first"), deadline=soon())
        await members.stop(1)
        await client.commit(new_bucket("second"), deadline=soon())
    copy(config, "meta", "old")
    async with started(config, 2, 3) as (members, client):
        await client.commit(new_bucket("last"), deadline=soon())
        await until(client.status, lambda found: equal_rows(found[1:]))
    copy(config, "old", "meta", [2])
    async with started(config, 2, 3) as (members, client):
        await until(lambda: members.running[2]._histories.has_matching_history(3))
        await members.stop(3)
        await members.start(1)
        with suppress(Unavailable):  # the two lead only if the member has caught up before the stop
            await client.commit(Touch(), deadline=soon(6))
        await members.start(3)
        assert await bucket_names(client) == ["first", "last", "second"]


async def test_members_from_three_different_times_elect_the_newest(config):
    _, lagging, _ = await with_lagging_follower(config)
    copy(config, "old", "meta", [lagging])
    async with started(config, *SLOTS) as (_, client):
        assert await bucket_names(client) == ["first", "last", "second"]
