"""A wrong clock shows in the status, and counts only when it is confirmed."""

import json
import time

import trio
from click.testing import CliRunner

from api.cli.main import main
from api.runtime.http.timestamps import parse_iso_ms
from cluster.config import FILE_NAME, dump
from metaraft.protocol.commands.steward import Touch
from tests.api.whole_cluster import running_cluster

THREE_DAYS_S = 3 * 86_400


async def test_status_names_the_command_that_lets_gained_time_count(monkeypatch):
    async with running_cluster(members=1) as cluster:
        await trio.Path(cluster.config.base, FILE_NAME).write_text(dump(cluster.config))

        async def clock(*words, given=None):
            line = ["clock", "--json", "--dir", cluster.config.base, *words]
            return await trio.to_thread.run_sync(lambda: CliRunner().invoke(main, line, input=given))

        async def notes():
            await cluster.apps.meta.commit(Touch(), deadline=trio.current_time() + 60)
            found = (await cluster.call("GET", "/status", app=cluster.apps.operator)).json["notes"]
            return [note for note in found if not note.startswith("no mirror")]

        assert await notes() == []
        true_ns = time.time_ns
        monkeypatch.setattr(time, "time_ns", lambda: true_ns() + THREE_DAYS_S * 10**9)
        [note] = await notes()
        assert note.startswith("retention and expiry are up to 3 days late")
        assert note.endswith("trilith clock --confirm")
        assert (await clock("--confirm", given="n\n")).exit_code == 1
        shown = json.loads((await clock()).stdout)
        assert round((parse_iso_ms(shown["clock"]) - parse_iso_ms(shown["passed"])) / 86_400_000) == 3
        confirmed = json.loads((await clock("--confirm", "--yes")).stdout)
        assert (confirmed["passed"], confirmed["unconfirmed_s"]) == (confirmed["clock"], 0)
        assert await notes() == []
