"""Measures the cost of access checks, by comparing signed GETs of a small object by root and by a user with a long
policy.

The two users alternate on one cluster, so that their ratio stays valid when the machine's speed changes.
"""

from dataclasses import dataclass, replace
from pathlib import Path

import msgspec
import trio

from api.client.endpoint import Access
from api.core.access.permissions import POLICY_NAME
from api.operator.admin.action import connected
from chaos.bench.servers import Servers
from chaos.bench.throughput import Operation, Target, content, getter, send, send_json, timed
from chaos.harness.local_cluster import LocalCluster
from cluster.limits import KIB
from metaraft.protocol.iam.commands import SetInlinePolicy
from metaraft.protocol.iam.model import Entity
from metaraft.protocol.iam.queries import GetIdentity

CLIENTS = 8
STATEMENTS = 20

_KEY = f"{STATEMENTS - 1}/object"
"""The key of the object that the benchmark reads. Only the last statement of the policy allows reading this key."""


@dataclass
class Cost:
    """The totals over all rounds for one user. `cpu_s` is the CPU time of all server processes."""

    caller: str
    access: Access
    requests: int = 0
    took_s: float = 0
    cpu_s: float = 0

    def __str__(self) -> str:
        rate, cpu_ms = self.requests / self.took_s, 1000 * self.cpu_s / self.requests
        return f"{self.caller:<26} {rate:>7.0f} requests/s  {cpu_ms:>6.2f} ms of CPU per request"


async def run(folder: Path, *, rounds: int, seconds: float) -> list[Cost]:
    """Start a new cluster in `folder`, run `rounds` rounds of GETs as root and as a restricted user, and return the
    totals for each."""
    cluster = LocalCluster(folder / "cluster")
    async with cluster.running():
        target = Target(cluster.access(), s3=True)
        await send(target.connection(), "PUT", target.path(_KEY), content(KIB))
        target.close()
        costs = [Cost("root", cluster.access()), Cost(f"user with {STATEMENTS} statements", await _add_user(cluster))]
        servers = Servers.of(cluster)
        for cost in costs:
            await _round(replace(cost), servers, seconds)  # warm-up round, not included in the results
        for number in range(rounds):
            for cost in reversed(costs) if number % 2 else costs:
                await _round(cost, servers, seconds)
    return costs


async def _add_user(cluster: LocalCluster) -> Access:
    user = {"name": "reader", "buckets": ["default"], "rights": ["read"]}
    key = msgspec.json.decode((await send_json(cluster.access(operator=True), "POST", "/users", user)).body)
    statements = [
        {"Effect": "Allow", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::default/{number}/*"}
        for number in range(STATEMENTS)
    ]
    document = msgspec.json.encode({"Version": "2012-10-17", "Statement": statements}).decode()
    async with connected(cluster.config) as (meta, _):
        deadline = trio.current_time() + 60
        account = (await meta.read(GetIdentity(key["access_key"]), deadline=deadline)).user.account
        await meta.commit(SetInlinePolicy(Entity("user", account, "reader"), POLICY_NAME, document), deadline=deadline)
    return replace(cluster.access(), access_key=key["access_key"], secret_key=key["secret_key"])


async def _round(cost: Cost, servers: Servers, seconds: float) -> None:
    """Run one round of GETs, and add its requests, duration and CPU time to `cost`.

    This function counts the requests itself, because `timed` excludes the warm-up requests while the CPU time includes
    them.
    """
    target = Target(cost.access, s3=True)

    def make(client: int) -> Operation:
        get = getter(target, [_KEY], KIB)(client)

        async def counted() -> None:
            await get()
            cost.requests += 1

        return counted

    began, cpu_s = trio.current_time(), servers.cpu_s()
    await timed(cost.caller, CLIENTS, KIB, seconds, make)
    cost.took_s += trio.current_time() - began
    cost.cpu_s += servers.cpu_s() - cpu_s
    target.close()
