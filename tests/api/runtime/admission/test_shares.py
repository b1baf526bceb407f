"""A busy caller leaves places, connections, buffers and rounds of the event loop to the others."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from api.core.data.buffers import SMALL_BYTES, BufferPool
from api.runtime.admission.request_slots import AdmissionTicket, RequestSlots
from api.runtime.admission.time_sharing import TURNS_PER_ROUND
from chaos.harness.http_client import Connection
from cluster.fairness import current_caller
from cluster.limits import CHUNK_BYTES, MIB, Limits
from tests.api.runtime.server.local_server import read_answer
from tests.api.served_cluster import served
from tests.api.users import ANN, ANN_SECRET, BOB, add_ann_and_bob, cluster_of_ann_and_bob
from tests.api.whole_cluster import refused, running_cluster
from tests.polling import until
from tests.steady import skipping_idle_time


def fill(slots, caller):
    while slots.acquire_nowait(caller):
        pass


class Crowd:
    """Connections of Ann and the root user, with uploads that wait for their only byte."""

    def __init__(self, cluster, root):
        self.slots = cluster.apps.object.port.request_slots
        self._root, self._connections, self._uploads = root, [], []

    def connect(self, *, ann=False):
        access = replace(self._root, access_key="ANNKEY", secret_key=ANN_SECRET) if ann else self._root
        self._connections.append(Connection(access))
        return self._connections[-1]

    async def begin_upload(self, connection):
        self._uploads.append(stream := await connection._connect())
        head = f"PUT /buckets/crowd/objects/{len(self._uploads)} HTTP/1.1\r\n{connection._head}Content-Length: 1"
        await stream.send_all(head.encode() + b"\r\n\r\n")
        await until(lambda: len(self.slots.receiving) == len(self._uploads))

    async def finish(self):
        """Complete the uploads and close all connections. Return whether all uploads succeeded."""
        statuses = []
        while self._uploads:
            await self._uploads[-1].send_all(b"x")
            statuses.append((await read_answer(self._uploads.pop())).status)
        for one in self._connections:
            one.close_nowait()
        await until(lambda: not self.slots.connections)
        return {*statuses} <= {200, 201}


@asynccontextmanager
async def crowded(**changed):
    limits = Limits(disk_reserve_bytes=0, free_bytes_min=0, **changed)
    async with cluster_of_ann_and_bob(chunkds=1, limits=limits) as cluster, served(cluster) as root:
        assert (await cluster.call("PUT", "/buckets/crowd", key=ANN)).status == 201
        yield Crowd(cluster, root)


async def test_only_the_user_with_most_places_waits_and_its_wait_ends():
    async with cluster_of_ann_and_bob(chunkds=1) as cluster:
        places = cluster.apps.object.port.request_slots
        fill(places.slots, "user ann")
        cluster.apps.request_limit.requests_max = 32  # as after an overload
        assert (await cluster.call("GET", "/buckets", key=BOB)).status == 200
        with skipping_idle_time():
            error = refused(await cluster.call("GET", "/buckets", key=ANN), 503, "SlowDown")
        assert (error["limit"], places.slots.held) == ({"requests_in_flight_max": 32}, {"user ann": 456})


@pytest.mark.parametrize(("s3", "path"), [(True, "/"), (False, "/buckets")])
async def test_naming_the_key_of_a_user_takes_a_place_of_the_address(s3, path):
    async with running_cluster(chunkds=1) as cluster, served(cluster) as root, trio.open_nursery() as nursery:
        await add_ann_and_bob(cluster)
        places, statuses = cluster.apps.object.port.request_slots, []
        places.wait_s = 600
        fill(places.slots, "127.0.0.1")

        async def send(secret):
            connection = Connection(replace(root, access_key="ANNKEY", secret_key=secret), s3=s3)
            statuses.append((await connection.request("GET", path)).status)
            connection.close_nowait()

        nursery.start_soon(send, "not-the-secret")
        await until(lambda: [*places.slots.waiting.callers] == ["127.0.0.1"])
        await send(ANN_SECRET)
        places.slots.release("127.0.0.1")
        await until(lambda: statuses == [200, 403 if s3 else 401])


async def test_look_ups_of_unknown_keys_are_limited_and_known_users_pass(monkeypatch):
    monkeypatch.setattr("api.runtime.admission.request_slots.LOOK_UP_WAIT_S", 0)
    async with running_cluster(chunkds=1) as cluster, served(cluster) as root:
        await add_ann_and_bob(cluster)
        slots = cluster.apps.object.port.request_slots.lookup_slots

        async def statuses(key, secret):
            found = []
            for s3, path in ((True, "/"), (False, "/buckets")):
                connection = Connection(replace(root, access_key=key, secret_key=secret), s3=s3)
                found.append((await connection.request("GET", path)).status)
                connection.close_nowait()
            return found

        fill(slots, "192.0.2.1")
        assert await statuses("UNKNOWN", "wrong") == [403, 401]
        assert await statuses("ANNKEY", ANN_SECRET) == [200, 200]
        assert slots.held == {"192.0.2.1": 456}
        fill(slots, "127.0.0.1")
        for _ in ("cached", "outdated"):
            assert await statuses("UNKNOWN", "wrong") == await statuses("ANNKEY", "wrong") == [503, 503]
            assert await statuses("ANNKEY", ANN_SECRET) == [200, 200]
            monkeypatch.setattr("api.core.access.keyring.Keyring._is_cached_key_current", lambda *_: False)


@pytest.mark.parametrize("cap", ["connections_max", "connections_per_address_max"])
async def test_a_user_cannot_keep_all_connections_busy_and_health_checks_always_pass(cap):
    async with crowded(**{cap: 18}) as crowd:
        for _ in range(2):
            connections = [crowd.connect(ann=True) for _ in range(17)]
            assert [(await one.request("GET", "/buckets")).status for one in connections] == [200] * 17
            for one in connections[:16]:
                await crowd.begin_upload(one)
            refusal = await connections[16].request("PUT", "/buckets/crowd/objects/a", body=b"x")
            assert (refusal.status, refusal.headers["connection"]) == (503, "close")
            assert (await crowd.connect(ann=True).request("GET", "/buckets")).status == 200
            for _ in range(2):
                await crowd.begin_upload(crowd.connect())
            assert (await crowd.connect().request("GET", "/buckets")).status == 503
            assert (await crowd.connect().request("GET", "/minio/health/live")).status == 200
            assert await crowd.finish()


async def test_slow_uploads_leave_the_request_slots_to_others(monkeypatch):
    monkeypatch.setattr("api.runtime.server.port.SLOW_AFTER_S", -1)
    monkeypatch.setattr("api.runtime.admission.request_slots.SLOW_AFTER_S", 0)
    async with crowded(requests_in_flight_max=2) as crowd:
        for _ in range(5):
            await crowd.begin_upload(crowd.connect())
        assert (await crowd.connect().request("GET", "/buckets")).status == 200
        assert await crowd.finish()
        assert not crowd.slots.slow_uploads
        assert not crowd.slots.receiving


@pytest.mark.parametrize("size", [SMALL_BYTES, CHUNK_BYTES])
async def test_buffers_stay_free_for_others_and_go_first_to_who_holds_least(size, nursery):
    pool, lent = BufferPool(Limits(), wait_s=600), {"busy": [], "other": []}

    async def take_all(caller):
        current_caller.set(caller)
        while True:
            lent[caller].append(await pool.acquire(size))

    for caller in lent:
        nursery.start_soon(take_all, caller)
        await wait_all_tasks_blocked()
    busy, other = map(len, lent.values())
    for _ in range(3):
        lent["busy"].pop().release()
        await wait_all_tasks_blocked()
    assert len(lent["busy"]) == busy - 3
    assert len(lent["other"]) > other > 0


@pytest.mark.parametrize("moves_bodies", [False, True])
async def test_a_caller_with_many_tasks_gets_few_turns_in_each_round(moves_bodies):
    places, done = RequestSlots(Limits()), []

    async def enter(client):
        ticket = AdmissionTicket(places, trio.current_time(), lambda _caller: None, client)
        await ticket.admit()
        return ticket

    async def step():
        await (busy.throttle(MIB, 0, may_refuse=False) if moves_bodies else enter("busy"))
        done.append(1)

    busy = await enter("busy")
    assert not places.is_shared
    await enter("single")
    async with trio.open_nursery() as nursery:
        for _ in range(300):
            nursery.start_soon(step)
        for _ in range(5):
            await trio.lowlevel.checkpoint()
        assert 0 < len(done) <= 5 * TURNS_PER_ROUND
    assert len(done) == 300
