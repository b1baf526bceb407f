"""All metric families, from a cluster in this process that uses every feature."""

from contextlib import suppress
from functools import partial
from pathlib import Path
from unittest.mock import MagicMock, patch

import trio

from api.edge.server.metrics import Metrics as EdgeMetrics
from api.operator.metrics import handler
from api.runtime.http.counters import RequestCounters
from cluster.config import MetricsConfig
from cluster.errors import Unavailable
from cluster.identity import make_ca
from cluster.memory import memory_budget
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.backups import (
    BackupProgress,
    BackupSchedule,
    ReportBackup,
    SetBackupSchedule,
    StartBackup,
)
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.replication import SetReplication
from metaraft.protocol.commands.targets import SetTarget
from metaraft.protocol.iam.rates import Rates
from metaraft.protocol.messages import MemberStatus, MirrorStatus
from metaraft.protocol.model import ErasureCoded
from metaraft.protocol.replication import ReplicationRuleSet
from metaraft.protocol.targets import Target
from tests.api.users import operator
from tests.api.whole_cluster import running_cluster
from tests.metaraft import memory_member

_OF_STEWARD = ("repair_active", "worker_success_timestamp_seconds", "garbage_oldest_due_seconds")


def edge_families():
    """The metric families of an edge, by name."""
    return _by_name(EdgeMetrics("edge", RequestCounters(), *[MagicMock()] * 4))


async def cluster_families():
    """The metric families of the operator port by name, including those that have no value yet."""
    found = {}

    def encode(collector):
        found.update(_by_name(collector))
        return b""

    mirrored = partial(MemberStatus, mirror=MirrorStatus("current"), database_bytes=1, map_bytes=2)
    with (
        patch.object(handler, "choose_encoder", lambda _: (encode, "text/plain")),
        patch.object(memory_member, "MemberStatus", mirrored),
        patch.multiple(memory_budget, limit=1 << 30, host_bytes=1 << 29),
    ):
        async with running_cluster(metrics=MetricsConfig(buckets=("default",)), stewards=1) as cluster:
            await _use_every_feature(cluster)
            with trio.fail_after(60):
                while not all(getattr(found.get(f"trilith_{name}"), "samples", None) for name in _OF_STEWARD):
                    await operator(cluster, "GET", "/metrics")
    return found


def _by_name(collector):
    return {family.name + "_total" * (family.type == "counter"): family for family in collector.collect()}


async def _use_every_feature(cluster):
    await cluster.get("/objects/none")
    await cluster.put("/buckets/default/quota", b'{"bytes_max": 1, "objects_max": 1}')
    cluster.apps.rates.count_bytes(("user", "ann"), Rates(bytes_per_s=1), 1000)
    with suppress(Unavailable):
        cluster.apps.rates.check_bandwidth_backlog(("user", "ann"))
    await cluster.apps.meta.commit(CreateBucket("coded", "root", ErasureCoded(2, 1)), deadline=trio.current_time() + 60)
    rule = b'{"id": "a", "target": "hook", "events": ["s3:ObjectAcl:Put"]}'
    for path, body in (
        ("/targets", b'{"name": "hook", "url": "http://127.0.0.1:1"}'),
        ("/notifications/default", rule),
        ("/edges", b'{"name": "near"}'),
        ("/standbys", b'{"name": "far"}'),
    ):
        await cluster.call("POST", path, body, app=cluster.apps.operator)
    await cluster.apps.meta.commit(SetTarget(Target("far", "s3", "")), deadline=trio.current_time() + 60)
    await cluster.call("PUT", "/buckets/coded/versioning", b'{"versioning": "enabled"}')
    rules = SetReplication("coded", ReplicationRuleSet(b"", ("far",), ()))
    await cluster.apps.meta.commit(rules, deadline=trio.current_time() + 60)
    meta, start = MetaCalls(cluster.apps.meta, cluster.config.timings), StartBackup("/b", "host", full=True)
    await meta.commit(ReportBackup("/b", (await meta.commit(start)).revision, BackupProgress(), ended=True))
    for command in (start, SetBackupSchedule("/b", BackupSchedule(86400))):
        await meta.commit(command)
    await cluster.apps.status.poll()
    make_ca(Path(cluster.config.base, "tls"), "test")
    await cluster.start("steward-1")
