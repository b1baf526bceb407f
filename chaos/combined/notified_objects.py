"""A client that writes objects whose changes are sent to a webhook as event notifications.

Every acknowledged write must produce an event, and no event may arrive without a write. For each key, the first
deliveries of its events must be in the order of its writes. Each write has unique content, so the ETag in an event
identifies the write.
"""

import hashlib
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from random import Random

import trio

from chaos.harness.http_client import Connection, ConnectionFailed
from chaos.harness.webhook import Webhook, WebhookRequest, subscribe_to_bucket_events
from trilith._client.names import Name
from trilith._client.paths import bucket_path, object_path
from trilith._client.settings import ConnectionSettings

_BUCKET = "notified"
_KEYS = 4
"""The number of keys that each writer uses. It is small, so that most keys have several undelivered events."""

_RETRY_S = 0.2


class NotificationWorkload:
    """Writes objects, receives their events on a webhook, and verifies the deliveries.

    The webhook listens on `host`, and rejects a share `rejected_share` of all requests.
    """

    def __init__(
        self, access: ConnectionSettings, seed: int, rejected_share: float = 0.01, host: str = "127.0.0.1"
    ) -> None:
        self.webhook = Webhook(self._handle_webhook_request, host)
        self.acknowledged = 0
        self._access = access
        self._random = Random(seed)
        self._rejected_share = rejected_share
        self._sent: set[str] = set()
        self._awaited: set[str] = set()
        # Maps each object key to the ETags of its acknowledged writes.
        self._written: dict[str, list[str]] = defaultdict(list)
        # For each object key, maps the ETag in each received event to the event's S3 `sequencer` value, in order of
        # arrival.
        self._arrived: dict[str, dict[str, str]] = defaultdict(dict)

    @property
    def received_event_count(self) -> int:
        """The number of distinct events that the webhook has accepted."""
        return sum(map(len, self._arrived.values()))

    async def set_up_bucket_and_webhook(self, nursery: trio.Nursery, operator: ConnectionSettings) -> None:
        """Start the webhook, and create the bucket, the notification target and the notification rule."""
        await nursery.start(self.webhook.run)
        connection = Connection(self._access)
        response = await connection.request("PUT", bucket_path(_BUCKET))
        connection.close_nowait()
        assert response.status < 300, response.body
        await subscribe_to_bucket_events(Connection(operator), _BUCKET, self.webhook)

    async def write(self, writer: int, interval_s: float = 0.0) -> None:
        """Repeatedly overwrite the keys that belong to this writer, until cancelled."""
        connection = Connection(self._access)
        try:
            while True:
                is_stored = await self._put(connection, f"{writer}/{self._random.randrange(_KEYS)}")
                await trio.sleep(interval_s if is_stored else _RETRY_S)
        finally:
            connection.close_nowait()

    async def check(self, timeout_s: float, report: Callable[[str], object]) -> None:
        """Wait for the events of all acknowledged writes, and report each violation."""
        with trio.move_on_after(timeout_s):
            while self._awaited:  # noqa: ASYNC110 - this polling loop runs only once, at the end of a run
                await trio.sleep(_RETRY_S)
        for violation in self._find_violations():
            report(violation)

    def _find_violations(self) -> Iterator[str]:
        if self._awaited:
            yield f"the events of {len(self._awaited)} acknowledged writes in {_BUCKET} have not arrived"
        for key, arrived in self._arrived.items():
            if not self._sent.issuperset(arrived):
                yield f"the webhook received an event for {_BUCKET}/{key} that matches no write"
            written = [etag for etag in self._written[key] if etag in arrived]
            known, sequencers = set(written), list(arrived.values())
            if [etag for etag in arrived if etag in known] != written or sequencers != sorted(sequencers):
                yield f"the events for {_BUCKET}/{key} were not first delivered in the order of the writes"

    async def _put(self, connection: Connection, key: str) -> bool:
        body = b"%d" % len(self._sent)
        etag = hashlib.md5(body, usedforsecurity=False).hexdigest()
        self._sent.add(etag)
        with suppress(ConnectionFailed):
            if (await connection.request("PUT", object_path(Name(_BUCKET, key)), body=body)).status < 300:
                self.acknowledged += 1
                self._written[key].append(etag)
                if etag not in self._arrived[key]:
                    self._awaited.add(etag)
                return True
        return False

    def _handle_webhook_request(self, posted: WebhookRequest) -> int:
        if self._random.random() < self._rejected_share:
            return 503
        for record in posted.json.get("Records", ()):
            changed = record["s3"]["object"]
            self._arrived[changed["key"]].setdefault(changed["eTag"], changed["sequencer"])
            self._awaited.discard(changed["eTag"])
        return 200
