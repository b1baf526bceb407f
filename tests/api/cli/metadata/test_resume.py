"""`trilith resume`, and what a restored cluster leaves alone until then."""

import pytest
import trio
from click.testing import CliRunner

from api.cli.main import main
from api.cli.metadata import resume
from tests.api.operator.status.watched import Watched, watched
from tests.api.steward.replication.sites import site
from tests.polling import until
from tests.replicas import Replica


@pytest.fixture
def run(monkeypatch):
    async def run(cluster, *words):
        monkeypatch.setattr(resume, "load_cluster_config", lambda _: cluster.config)
        return await trio.to_thread.run_sync(CliRunner().invoke, main, ["resume", *words])

    return run


@pytest.mark.slow
async def test_nothing_is_sent_or_deleted_until_the_cluster_is_resumed(run):
    async def paused():
        return {one["name"] for one in (await w.facts())["workers"] if one["state"] == "paused"}

    async with site() as far, site(restored=True, horizon_s=0.5) as near:
        w = Watched(near.cluster, "")
        await w.fill(1)
        await near.cluster.call("DELETE", "/objects/k0")
        await near.add_target(far)
        await near.put("a")
        await near.replicate()
        workers = {"replication", "subscriptions", "lifecycle", "past", "rewriting", "orphans", "garbage_collection"}
        workers |= {"backups", "surplus", "inventory", "lifecycle_ranges", "early_collection"}
        await until(paused, workers.__eq__)
        assert f"replication of data to far ({far.url}/data)" in (await run(near.cluster, "--plan")).stdout
        assert (await run(near.cluster)).exit_code != 0
        assert (await paused(), await far.history(), len(w.files())) == (workers, {}, 3)
        assert (await run(near.cluster, "--yes")).stdout.endswith("resumed\n")
        assert (await run(near.cluster)).stdout == "nothing is paused\n"
        await until(far.history)
        await until(lambda: not w.files())


@pytest.mark.slow
async def test_lost_objects_need_a_choice_while_orphans_may_have_their_content(run, monkeypatch):
    monkeypatch.setattr("api.operator.admin.check.replicas.SETTLE_S", 0)
    async with watched(1, restored=True) as w:
        files = w.files()
        content = files[0].read_bytes()
        for file in files:
            file.unlink()
        planned = await run(w.cluster, "--plan")
        assert (
            planned.exit_code,
            "1 object or upload has missing data, which is not on any disk" in planned.stderr,
        ) == (
            0,
            True,
        )
        Replica(files[0].disk, files[0].name[:-8] + "0" * 8).write_bytes(content)
        refused = await run(w.cluster, "--yes")
        assert (refused.exit_code != 0, "ObjectsLost" in refused.stderr, (await w.facts())["paused"]) == (True,) * 3
        assert (await run(w.cluster, "--yes", "--force")).exit_code == 0
        assert not (await w.facts())["paused"]
