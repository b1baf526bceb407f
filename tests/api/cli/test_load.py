"""The commands that set rate limits and trace requests."""

import json

import pytest

from api.operator.trace import recorder
from tests.api.cli.served import commands
from tests.api.served_cluster import served
from tests.api.users import add

pytestmark = pytest.mark.slow


async def test_limits_are_set_shown_and_removed():
    async with commands() as (trilith, cluster), served(cluster, operator=True) as access:
        await add(cluster, "ann")
        port = ("--endpoint", access.endpoint)
        for change, show in [
            (("bucket", "set", "default"), ("bucket", "show", "default")),
            (("user", "set", "ann", *port), ("user", "list", *port)),
        ]:
            await trilith(*change, "--limit-requests", "200", "--limit-bytes", "50MiB")
            assert "at most 200 requests and 50.0 MiB per second" in (await trilith(*show)).stdout
            assert "at least 64.0 KiB" in (await trilith(*change, "--limit-bytes", "50", code=2)).stderr
            await trilith(*change, "--limit-requests", "none", "--limit-bytes", "none")
            assert "per second" not in (await trilith(*show)).stdout


async def test_a_trace_prints_requests_and_fails_if_it_lacks_some(monkeypatch):
    async with commands() as (trilith, cluster), served(cluster, operator=True) as access:
        send = recorder.send_relay_request

        async def after_a_request(nodes, request):
            await cluster.get("/objects/absent")
            return await send(nodes, request)

        monkeypatch.setattr(recorder, "send_relay_request", after_a_request)
        trace = ("trace", "--endpoint", access.endpoint, "--status", "404", "--slower-than", "0ms", "--seconds", "0")
        assert "GET /objects/absent  NoSuchKey" in (await trilith(*trace)).stdout
        assert json.loads((await trilith(*trace, "--json")).stdout.splitlines()[0])["user"] == "root"
        monkeypatch.setattr(recorder, "BATCH_MAX", 0)
        assert "api-1 has dropped" in (await trilith(*trace, code=8)).stderr
