"""Lifecycle on real processes: kills in the middle of a scan, and clocks that are ten years ahead."""

import json
import time

import pytest
import trio

from api.host.session import run_with_cluster
from chaos.bench.bulk_load import BulkLoad
from chaos.harness import clock_offset
from chaos.harness.processes import ClusterProcesses
from metaraft.protocol.commands.locks import SetBucketLock, SetRetention
from metaraft.protocol.commands.steward import ConfirmClock
from metaraft.protocol.locks import BucketLock, Retention
from tests.driver import Http
from tests.long_timeouts import init_cluster
from tests.polling import block_until

pytestmark = pytest.mark.probe

OBJECTS = 15_000
TEN_YEARS_S = 3653 * 86_400
RULES = "/buckets/default/lifecycle"


def rule(prefix, **expiration):
    return {"Prefix": prefix, "Status": "Enabled", "Expiration": expiration}


def scan(http):
    response = http("GET", RULES)
    return response.json["scan"] if response.status == 200 else {"expired": 0, "complete": False}


def status(roles):
    return Http(roles.access(operator=True))("GET", "/status").json


def test_a_kill_of_the_leader_and_of_the_steward_changes_nothing(tmp_path):
    roles = ClusterProcesses(init_cluster(tmp_path / "c"))
    load = trio.run(BulkLoad.begin, roles)
    load.grow_to_key_count(OBJECTS)
    load.install_on_members()
    with roles:
        http = Http(roles.access())
        assert http("PUT", "/objects/stays", b"data").status == 201
        victims = (status(roles)["leader"], "steward-1")
        assert http("PUT", RULES, json.dumps([rule("loaded/", Date="2020-01-01")]).encode()).status == 204
        expired = 0
        for name in victims:
            block_until(lambda before=expired: scan(http)["expired"] > before)
            roles.kill(name)
            expired = block_until(lambda: scan(http)["expired"])
        assert expired < OBJECTS, "both kills were in the middle"
        for name in victims:
            roles.start(name)
        block_until(lambda: scan(http)["complete"])
        assert status(roles)["lifecycle"]["expired"] == OBJECTS
        assert [one["key"] for one in http("GET", "/objects").json["objects"]] == ["stays"]
        roles.wait_for_status(lambda found: found["state"] == "ok")


def test_nothing_expires_and_no_retention_ends_under_a_clock_ten_years_ahead(tmp_path):
    offset, members = clock_offset.ClockOffset(tmp_path / "clock"), ("meta-1", "meta-2", "meta-3")
    wrapped = dict.fromkeys((*members, "steward-1"), clock_offset.clock_offset_command(tmp_path / "clock"))
    with ClusterProcesses(init_cluster(tmp_path / "c"), wrap=wrapped) as roles:
        http = Http(roles.access())
        assert http("PUT", "/buckets/default/versioning", b'{"versioning": "enabled"}').status == 200
        assert http("PUT", "/objects/logs/a", b"data").status == 201
        version = http("PUT", "/objects/locked", b"data").headers["x-version-id"]
        until = Retention("COMPLIANCE", int(time.time() + 365 * 86_400) * 1000)
        for command in (SetBucketLock("default", BucketLock()), SetRetention("default", "locked", until)):
            run_with_cluster(
                roles.config, lambda meta, _, one=command: meta.commit(one, deadline=trio.current_time() + 60)
            )
        assert http("DELETE", "/objects/locked").status < 300
        old_versions = {"Prefix": "", "Status": "Enabled", "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
        rules = json.dumps([rule("logs/", Days=30), old_versions]).encode()

        def scan_now():
            """The statuses of reads of the object and of the locked version, after a whole scan."""
            block_until(lambda: http("PUT", RULES, rules).status == 204)
            block_until(lambda: scan(http)["complete"])
            return http("GET", "/objects/logs/a").status, http("GET", f"/objects/locked?version={version}").status

        offset.set(TEN_YEARS_S)
        block_until(lambda: status(roles).get("clock_unconfirmed_s", 0) > TEN_YEARS_S / 2)
        for restarted in (False, True):
            for act in (roles.kill, roles.start) if restarted else ():
                for name in wrapped:
                    act(name)
            assert scan_now() == (200, 200)
            assert http("DELETE", f"/objects/locked?version={version}").json["code"] == "ObjectLocked"

        confirm = ConfirmClock(int(time.time() + TEN_YEARS_S) * 1000)
        run_with_cluster(roles.config, lambda meta, _: meta.commit(confirm, deadline=trio.current_time() + 60))
        block_until(lambda: scan_now() == (404, 404))
