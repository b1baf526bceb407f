"""A cluster in one process with a steward, both ports on sockets, and a webhook that keeps what it takes."""

import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import trio

from chaos.harness.http_client import Connection
from chaos.harness.webhook import Webhook
from tests.api.cli.served import as_root
from tests.api.served_cluster import served
from tests.api.whole_cluster import WholeCluster, running_cluster
from tests.polling import until
from tests.steady import skipping_idle_time
from trilith._client.settings import ConnectionSettings


class Inbox(Webhook):
    """Takes all requests but those whose body has one of the texts in `rejects`."""

    def __init__(self):
        super().__init__(self._take)
        self.taken, self.rejects = [], []

    def _take(self, posted):
        if any(text.encode() in posted.body for text in self.rejects):
            return 422
        self.taken.append(posted)
        return 204

    @property
    def records(self):
        return [record for posted in self.taken for record in posted.json.get("Records", ())]

    @property
    def keys(self):
        return [record["s3"]["object"]["key"] for record in self.records]


@dataclass
class NotifyingCluster:
    cluster: WholeCluster
    access: ConnectionSettings
    operator: ConnectionSettings
    nursery: trio.Nursery
    inbox: Inbox = field(default_factory=Inbox)

    @property
    def trilith(self):
        return as_root("--endpoint", self.operator.endpoint)

    async def json(self, *words, code=0):
        return json.loads((await self.trilith(*words, "--json", code=code)).stdout)

    async def s3(self, method, path, body="", access=None):
        path += "=" if "?" in path and "=" not in path else ""  # the signer takes the query as canonical
        connection = Connection(access or self.access, s3=True)
        try:
            return await connection.request(method, path, body=body.encode())
        finally:
            connection.close_nowait()

    async def another_inbox(self):
        inbox = Inbox()
        await self.nursery.start(inbox.run)
        return inbox

    async def until(self, look, accept=bool):
        """Wait without sitting through the steward's pauses."""
        with skipping_idle_time():
            return await until(look, accept)

    async def delivery(self, accept, target=0):
        """Wait until the state of the first bucket of a target is accepted."""

        async def look():
            return (await self.cluster.done("GET", "/targets", app=self.cluster.apps.operator))["targets"]

        return (await self.until(look, lambda found: accept(found[target]["buckets"][0])))[target]["buckets"][0]


@asynccontextmanager
async def running_site(*, steward=True, **options):
    async with (
        running_cluster(stewards=1, **options) as cluster,
        served(cluster) as access,
        served(cluster, operator=True) as operator,
        trio.open_nursery() as nursery,
    ):
        cluster.write_key()
        site = NotifyingCluster(cluster, access, operator, nursery)
        await nursery.start(site.inbox.run)
        if steward:
            await cluster.start("steward-1")
        yield site
        nursery.cancel_scope.cancel()


def configuration(*rules):
    return f"<NotificationConfiguration>{''.join(rules)}</NotificationConfiguration>"


def rule(target="hook", events="s3:ObjectCreated:*", service="Queue", name=None, **filters):
    arn = target if ":" in target else f"arn:aws:sqs:::{target}"
    pairs = "".join(f"<FilterRule><Name>{n}</Name><Value>{v}</Value></FilterRule>" for n, v in filters.items())
    inner = "" if name is None else f"<Id>{name}</Id>"
    inner += f"<{service}>{arn}</{service}>" + "".join(f"<Event>{event}</Event>" for event in events.split())
    inner += f"<Filter><S3Key>{pairs}</S3Key></Filter>" if pairs else ""
    return f"<{service}Configuration>{inner}</{service}Configuration>"
