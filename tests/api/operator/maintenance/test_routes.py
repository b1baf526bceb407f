"""Disks and checks through the operator port."""

import json
import os
from contextlib import asynccontextmanager

import pytest
import trio

from api.operator.admin.disks import requests
from api.operator.admin.requested_work import CHECK, BackgroundProcess
from api.operator.maintenance import slow_work
from cluster.config import FILE_NAME, dump
from cluster.disk import lock_file
from cluster.local.sections import remove_chunkd_section
from tests.api.cli.served import NO_KEYS, Trilith
from tests.api.operator.administrators import root_of, statement
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, refused, running_cluster
from tests.polling import until


@asynccontextmanager
async def remote_commands(**options):
    async with running_cluster(chunkds=4, **options) as cluster, served(cluster, operator=True) as port:
        keys = {"AWS_ACCESS_KEY_ID": ACCESS, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_ENDPOINT_URL": port.endpoint}
        yield Trilith(NO_KEYS | keys), cluster


async def first_disk(trilith):
    return json.loads((await trilith("disk", "list", "--json")).stdout)[0]


async def test_a_remote_command_shows_the_plan_and_changes_nothing_unless_confirmed() -> None:
    async with remote_commands() as (trilith, cluster):
        weigh = ("disk", "set", "chunk-1", "--weight", "7")
        assert "would have weight 7" in (await trilith(*weigh, code=1)).stdout
        await trilith("disk", "drain", "chunk-1", "--plan", "--yes")
        await trilith("disk", "remove", "chunk-1", "--plan", "--yes")
        disk = await first_disk(trilith)
        assert (disk["weight"], disk["state"], disk["folder"]) == (100, "active", str(cluster.config.path("chunk-1")))
        await trilith(*weigh, "--yes")
        await trilith("disk", "drain", "chunk-1", "--yes")
        assert (await first_disk(trilith)).items() >= {"weight": 7, "state": "draining"}.items()
        assert "CannotDrain" in (await trilith("disk", "drain", "chunk-2", "--yes", code=1)).stderr
        removed = (await trilith("disk", "remove", "chunk-1", "--yes")).stdout
        assert f"`trilith disk remove chunk-1 --dir {cluster.config.base}`" in removed
        assert "Keep the drive mounted, because it also has the metadata of meta-1" in removed
        assert (await first_disk(trilith))["name"] == "chunk-2"


async def test_the_server_itself_refuses_risks_bad_requests_and_readers() -> None:
    async with running_cluster() as cluster:
        root = await root_of(cluster)
        refused(await root.operate("POST", "/disks/chunk-1/drain"), 409, "CannotDrain")
        refused(await root.operate("POST", "/disks/chunk-1/remove"), 409, "NotDrained")
        refused(await root.operate("POST", "/disks/other/drain"), 404, "UnknownNode")
        refused(await root.operate("POST", "/disks/chunk-1/set"), 400, "InvalidArgument")
        refused(await root.operate("POST", "/disks/chunk-1/drain?plan=true"), 400, "InvalidArgument")
        refused(await root.operate("POST", "/disks/chunk-1/set", {"weight": -1}), 400, "MalformedJSON")
        refused(await root.operate("POST", "/checks", {"read": "a\0"}), 400, "MalformedJSON")
        held = lock_file(BackgroundProcess(cluster.config, CHECK).state_file(".lock"))
        refused(await root.operate("POST", "/checks"), 409, "CheckRunning")
        os.close(held)
        reader = await root.add_user("reader", "ClusterReadOnly")
        assert (await reader.operate("GET", "/hosts")).json["hosts"][0]["disks"] == ["chunk-1", "chunk-2", "chunk-3"]
        for path in ("/checks", "/disks/chunk-1/set", "/disks/chunk-1/drain", "/disks/chunk-1/remove"):
            refused(await reader.operate("POST", path), 403, "AccessDenied")


async def test_a_right_that_is_revoked_during_the_plan_has_no_effect(monkeypatch) -> None:
    async with running_cluster(chunkds=4) as cluster:
        root, plan_drain = await root_of(cluster), requests.plan_drain
        ann = await root.add_user("ann", statement("Allow", "trilith:ManageDisks"))

        async def revoking(*arguments, **options):
            await root.done("DeleteUserPolicy", UserName="ann", PolicyName="p0")
            return await plan_drain(*arguments, **options)

        monkeypatch.setattr(requests, "plan_drain", revoking)
        refused(await ann.operate("POST", "/disks/chunk-1/drain"), 403, "AccessDenied")
        assert {one["state"] for one in (await root.operate("GET", "/disks")).json["disks"]} == {"active"}


@pytest.mark.slow
async def test_a_failure_after_the_status_200_reaches_the_command_and_the_audit_log(monkeypatch) -> None:
    monkeypatch.setattr(slow_work, "KEEPALIVE_INTERVAL_S", 0)
    async with remote_commands() as (trilith, cluster):
        assert "is being drained" in (await trilith("disk", "drain", "chunk-1", "--yes")).stdout
        assert "UnknownNode" in (await trilith("disk", "drain", "other", code=3)).stderr
        file = cluster.config.path("audit") / "api-1.jsonl"
        await until(lambda: file.exists() and "UnknownNode" in file.read_text())
        lines = [(line["action"], line["status"]) for line in map(json.loads, file.read_text().splitlines())]
        assert lines == [("trilith:DrainDiskPlan", 200), ("trilith:DrainDisk", 200), ("trilith:DrainDiskPlan", 599)]


async def test_work_is_limited_and_ends_when_its_client_goes_away(monkeypatch) -> None:
    began, ended = trio.Event(), trio.Event()

    async def endless(*_arguments, **_options):
        began.set()
        try:
            await trio.sleep_forever()
        finally:
            ended.set()

    monkeypatch.setattr(requests, "plan_drain", endless)
    monkeypatch.setattr(slow_work, "KEEPALIVE_INTERVAL_S", 0.01)
    monkeypatch.setattr(slow_work, "RUNNING_MAX", 1)
    async with running_cluster(chunkds=1) as cluster, served(cluster, operator=True):
        async with await trio.open_tcp_stream("127.0.0.1", cluster.apps.process.ports["operator"]) as stream:
            head = f"POST /disks/chunk-1/drain HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {ACCESS}:{SECRET}\r\n\r\n"
            await stream.send_all(head.encode())
            await until(began.is_set)
            refused(await cluster.call("POST", "/checks", app=cluster.apps.operator), 503, "SlowDown")
        await until(ended.is_set)


async def test_a_client_that_goes_away_while_the_server_stops_does_not_fail_the_server(monkeypatch) -> None:
    began, server = trio.Event(), trio.CancelScope()

    async def endless(*_arguments, **_options):
        began.set()
        try:
            await trio.sleep_forever()
        finally:
            server.cancel()  # ClientGone is on its way through the nursery of the work

    monkeypatch.setattr(requests, "plan_drain", endless)
    monkeypatch.setattr(slow_work, "KEEPALIVE_INTERVAL_S", 0.01)
    async with running_cluster(chunkds=1) as cluster:
        with server:
            async with served(cluster, operator=True):
                async with await trio.open_tcp_stream("127.0.0.1", cluster.apps.process.ports["operator"]) as stream:
                    key = f"Authorization: Bearer {ACCESS}:{SECRET}"
                    await stream.send_all(f"POST /disks/chunk-1/drain HTTP/1.1\r\nHost: a\r\n{key}\r\n\r\n".encode())
                    await began.wait()
                await trio.sleep_forever()


async def test_the_status_names_a_removed_disk_until_its_host_has_dropped_it() -> None:
    async def commands():
        findings = (await cluster.call("GET", "/status", app=cluster.apps.operator)).json["findings"]
        return [one["command"] for one in findings if "was removed, but" in one["text"]]

    async with remote_commands(stewards=1) as (trilith, cluster):
        cluster.config.path(FILE_NAME).write_text(dump(cluster.config))
        await cluster.start("steward-1")
        await trilith("disk", "drain", "chunk-1", "--yes")
        await trilith("disk", "remove", "chunk-1", "--yes")
        (command,) = await until(commands)
        assert command.endswith(f"disk remove chunk-1 --dir {cluster.config.base}")
        remove_chunkd_section(cluster.config.base, "chunk-1")
        await until(commands, lambda found: not found)
