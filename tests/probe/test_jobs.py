"""A rename and a restore on real processes, with kills in the middle of each."""

import json

import pytest
import trio

from chaos.bench.bulk_load import BulkLoad
from chaos.harness.processes import ClusterProcesses
from tests.driver import Http
from tests.long_timeouts import init_cluster
from tests.polling import block_until

pytestmark = pytest.mark.probe

OBJECTS = 10_000
BUCKET = "/buckets/default"


def run_with_kills(roles, order):
    """Kill the leader, and the steward with it, once the job has changed a key. Returns the counts at its end."""
    http, victims = (
        Http(roles.access()),
        (Http(roles.access(operator=True))("GET", "/status").json["leader"], "steward-1"),
    )
    path = f"{BUCKET}/jobs/{http('POST', f'{BUCKET}/jobs', json.dumps(order).encode()).json['id']}"

    def job(accept):
        response = http("GET", path)
        return response.status == 200 and accept(response.json) and response.json

    block_until(lambda: job(lambda one: one["counts"]["created"]))
    for name in victims:
        roles.kill(name)
    assert block_until(lambda: job(bool))["state"] == "running", "the kills were in the middle"
    for name in victims:
        roles.start(name)
    ended = block_until(lambda: job(lambda one: one["state"] != "running"))
    assert ended["state"] == "done"
    return {name: count for name, count in ended["counts"].items() if count and name != "bytes"}


def test_each_key_gets_one_step_although_the_leader_and_the_steward_are_killed(tmp_path):
    roles = ClusterProcesses(init_cluster(tmp_path / "c"))
    load = trio.run(BulkLoad.begin, roles)
    load.grow_to_key_count(OBJECTS)
    load.install_on_members()
    with roles:
        http = Http(roles.access())

        def folders():
            return http("GET", f"{BUCKET}/objects?delimiter=/").json["prefixes"]

        assert http("POST", f"{BUCKET}/snapshots", b'{"label": "good"}').status == 201
        rename = {"kind": "rename", "prefix": "loaded/", "to_prefix": "moved/"}
        assert (run_with_kills(roles, rename), folders()) == ({"created": OBJECTS}, ["moved/"])
        restored = run_with_kills(roles, {"kind": "restore", "to": "good"})
        assert (restored, folders()) == ({"created": OBJECTS, "deleted": OBJECTS}, ["loaded/"])
