"""Requests for bucket snapshots in the native API."""

import json
import time

from api.runtime.http.timestamps import iso_time
from tests.polling import until

B = "/buckets/photos"


async def send(cluster, method, path, body=None, **more):
    return await cluster.call(method, B + path, None if body is None else json.dumps(body).encode(), **more)


async def take(cluster, label):
    taken = await send(cluster, "POST", "/snapshots", {"label": label})
    assert taken.status == 201, taken.body
    return taken.json


async def now(cluster):
    """A time that is after all changes so far, and before all later ones.

    Changes are dated by state time, which falls behind the wall clock in a stall and gets ahead of it in skipped time.
    """

    async def state_ms():
        return max(member.state_time_ms for member in await cluster.apps.meta.status())

    moment_ms = await until(state_ms) + 1
    await until(state_ms, lambda state: min(state, time.time() * 1000) > moment_ms)
    return iso_time(moment_ms)
