"""`trilith class`, `--class`, and the commands on nodes that must leave a class enough disks."""

import json
import re

import trio
from msgspec import convert

from api.cli.disks import classes
from api.host import session
from api.host.admin.processes import _outage_reason
from api.operator.admin.action import Admin
from api.operator.admin.disks.movement import why_disk_is_needed
from api.operator.schema import StatusFacts
from cluster.exit_codes import CommandExit
from metaraft.protocol.commands.classes import SetClassDisks
from metaraft.protocol.queries.chunks import GetSpace
from tests.api.cli.served import NO_KEYS, Trilith
from tests.api.core.classes.site import ids, running_site
from tests.api.served_cluster import served
from tests.polling import until


async def test_a_class_is_added_used_changed_and_removed(monkeypatch, tmp_path):
    async with (
        running_site() as site,
        served(site.cluster) as access,
        served(site.cluster, operator=True) as operator,
    ):
        apps = site.cluster.apps
        monkeypatch.setattr(classes, "load_cluster_config", lambda _: site.cluster.config)
        monkeypatch.setattr(
            session, "run_with_cluster", lambda _, act: trio.from_thread.run(act, apps.meta, apps.nodes)
        )
        keys = {"AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key}
        trilith = Trilith(NO_KEYS | keys | {"AWS_ENDPOINT_URL": access.endpoint})
        add = ("class", "add", "GLACIER_IR", "--disks", "chunk-4,chunk-5,chunk-6")
        assert "4+2 needs 6 disks" in (await trilith(*add, "--coded", "4+2", code=CommandExit.REFUSED)).stderr
        await trilith(*add, "--coded", "2+1", "--copies", "2", code=CommandExit.USAGE)
        move = ("default", "--move-days", "1", "--to", "GLACIER_IR")
        for verb in ("set", "plan"):
            refused = await trilith("lifecycle", verb, *move, code=CommandExit.REFUSED)
            assert "InvalidStorageClass: the storage class 'GLACIER_IR' is not defined" in refused.stderr
        await trilith(*add, "--coded", "2+1")
        await trilith("lifecycle", "plan", *move)
        await trilith("class", "set", "GLACIER_IR", "--disks", "chunk-5,chunk-6", "--disks", "chunk-7")

        (tmp_path / "a").write_text("text")
        await trilith("put", "-r", str(tmp_path), "default/")
        for stored in (1, 0):  # an equal file is stored again only if its class differs
            done = await trilith("put", "-r", str(tmp_path), "default/", "--class", "GLACIER_IR", "--json")
            assert len(json.loads(done.stdout)["stored"]) == stored
        await trilith("cp", "default/a", "default/b", "--class", "GLACIER_IR")
        assert "storage_class    GLACIER_IR" in (await trilith("stat", "default/b")).stdout
        for name in ("default", "default/b"):
            assert not re.search("None|True|False|[{}]", (await trilith("stat", name)).stdout)
        listed = (await trilith("class", "list", "--endpoint", operator.endpoint)).stdout.splitlines()
        assert listed[2].split()[:4] == ["GLACIER_IR", "2+1", "8", "B"]
        assert listed[2].endswith("chunk-5,chunk-6,chunk-7")

        await trilith("class", "remove", "GLACIER_IR", code=CommandExit.REFUSED)
        await trilith("rm", "default/a")
        await trilith("rm", "default/b")
        await trilith("class", "remove", "GLACIER_IR")
        assert not any(disk.pool for disk in (await site.read(GetSpace())).space.disks)


async def test_no_disk_is_drained_or_stopped_that_a_class_needs():
    async with running_site() as site:
        cluster = site.cluster
        await site.add_class()

        async def why_not_drained(number):
            disk = (await site.read(GetSpace())).space.disks[number - 1]
            return await why_disk_is_needed(Admin(cluster.config, site.meta, cluster.apps.nodes), disk, 0)

        assert await why_not_drained(4) is None
        assert "2 other disks accept new chunks" in await why_not_drained(1)
        await site.commit(SetClassDisks("STANDARD_IA", ids({4, 5, 6})))
        assert "2+1 needs 3 disks" in await why_not_drained(4)
        assert await why_not_drained(1) is None

        await cluster.stop("chunk-4")
        facts = convert(await until(site.status, lambda found: not found["chunkds"][3]["up"]), StatusFacts)
        assert "erasure coding 2+1 could not be read" in _outage_reason(cluster.config, "chunk-5", facts)
        assert _outage_reason(cluster.config, "chunk-1", facts) is None
        assert facts.bucket_copies == [3]
