"""Measures the cost of access checks, by comparing signed GETs of a small object by root and by a user with a long
policy.

The two users alternate on one cluster, so that the ratio of their request rates stays valid when the machine's speed
changes.
"""

from dataclasses import dataclass, replace
from pathlib import Path

import msgspec
import trio

from api.core.access.permissions import POLICY_NAME
from api.operator.admin.action import connect_to_cluster
from chaos.bench.servers import ServerProcesses
from chaos.bench.throughput import (
    Operation,
    TargetBucket,
    make_get_clients,
    measure_throughput,
    send_expecting_success,
    send_json,
    unique_content,
)
from chaos.harness.local_cluster import LocalCluster
from cluster.limits import KIB
from metaraft.protocol.iam.commands import SetInlinePolicy
from metaraft.protocol.iam.model import Entity
from metaraft.protocol.iam.queries import GetIdentity
from trilith._client.settings import ConnectionSettings

CLIENTS = 8
STATEMENTS = 20

_KEY = f"{STATEMENTS - 1}/object"
"""The key of the object that the benchmark reads. Only the last statement of the policy allows reading this key."""


@dataclass
class CallerTotals:
    """The totals over all rounds for one user. `cpu_s` is the CPU time of all server processes."""

    caller: str
    access: ConnectionSettings
    requests: int = 0
    took_s: float = 0
    cpu_s: float = 0

    def __str__(self) -> str:
        rate, cpu_ms = self.requests / self.took_s, 1000 * self.cpu_s / self.requests
        return f"{self.caller:<26} {rate:>7.0f} requests/s  {cpu_ms:>6.2f} ms of CPU per request"


async def run(folder: Path, *, rounds: int, seconds: float) -> list[CallerTotals]:
    """Start a new cluster in `folder`, run `rounds` rounds of GETs as root and as a restricted user, and return the
    totals for each."""
    cluster = LocalCluster(folder / "cluster")
    async with cluster.running():
        target = TargetBucket(cluster.access(), s3=True)
        await send_expecting_success(target.new_connection(), "PUT", target.path(_KEY), unique_content(KIB))
        target.close()
        costs = [
            CallerTotals("root", cluster.access()),
            CallerTotals(f"user with {STATEMENTS} statements", await _add_user(cluster)),
        ]
        servers = ServerProcesses.from_cluster(cluster)
        for cost in costs:
            await _run_round(replace(cost), servers, seconds)  # warm-up round, not included in the results
        for number in range(rounds):
            for cost in reversed(costs) if number % 2 else costs:
                await _run_round(cost, servers, seconds)
    return costs


async def _add_user(cluster: LocalCluster) -> ConnectionSettings:
    user = {"name": "reader", "buckets": ["default"], "rights": ["read"]}
    key = msgspec.json.decode((await send_json(cluster.access(operator=True), "POST", "/users", user)).body)
    statements = [
        {"Effect": "Allow", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::default/{number}/*"}
        for number in range(STATEMENTS)
    ]
    document = msgspec.json.encode({"Version": "2012-10-17", "Statement": statements}).decode()
    async with connect_to_cluster(cluster.config) as (meta, _):
        deadline = trio.current_time() + 60
        account = (await meta.read(GetIdentity(key["access_key"]), deadline=deadline)).user.account
        await meta.commit(SetInlinePolicy(Entity("user", account, "reader"), POLICY_NAME, document), deadline=deadline)
    return replace(cluster.access(), access_key=key["access_key"], secret_key=key["secret_key"])


async def _run_round(cost: CallerTotals, servers: ServerProcesses, seconds: float) -> None:
    """Run one round of GETs, and add its requests, duration and CPU time to the user's totals in `cost`.

    This function counts the requests itself, because `measure_throughput` excludes the warm-up requests while the CPU
    time includes them.
    """
    target = TargetBucket(cost.access, s3=True)

    def make_client(client: int) -> Operation:
        get = make_get_clients(target, [_KEY], KIB)(client)

        async def get_and_count() -> None:
            await get()
            cost.requests += 1

        return get_and_count

    began, cpu_s = trio.current_time(), servers.cpu_s()
    await measure_throughput(cost.caller, CLIENTS, KIB, seconds, make_client)
    cost.took_s += trio.current_time() - began
    cost.cpu_s += servers.cpu_s() - cpu_s
    target.close()
