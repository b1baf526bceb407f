"""Delivers events to notification targets. Runs in the steward; `api.core.feed.follower` handles ordering and cursors.

All buckets that use a target share one sender and its connections. Different targets share nothing.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field

import trio

from api.core.events.changed_versions import read_changed_version
from api.core.events.notifications.messages import event_message, lost_events_message, message_id_prefix
from api.core.events.notifications.rules import RuleMatcher
from api.core.events.records import EventSource, event_record, minio_event_record
from api.core.events.senders import Rejected, Sender, load_sender_module
from api.core.events.targets import decrypt_target_destination
from api.core.feed.follower import ChangeHandler
from cluster.config import Config
from cluster.sealing import Sealer
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.feed import Change, Feed, FeedGap, Subscription
from metaraft.protocol.queries.targets import GetTarget
from metaraft.protocol.targets import MessageFormat, Target

PARALLEL_EVENTS_MAX = 32
"""The maximum number of events in flight from one bucket to one target."""


@dataclass(slots=True)
class _SharedSender:
    """A reference-counted sender for one target, which is closed when its last user releases it.

    Once `ready` is set, either `sender` is connected or `error` says why it could not be created.
    """

    users: int = 0
    sender: Sender | None = None
    error: Exception | None = None
    ready: trio.Event = field(default_factory=trio.Event)
    unused: trio.Event = field(default_factory=trio.Event)


class NotificationDelivery:
    """Creates the feed handlers that deliver notifications. `run` must have started before a handler is opened."""

    _nursery: trio.Nursery

    def __init__(self, config: Config, meta: Metadata, sealer: Sealer) -> None:
        self._config = config
        self._meta = MetaCalls(meta, config.timings)
        self._sealer = sealer
        self._shared: dict[Target, _SharedSender] = {}

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the nursery in which the senders stay open, until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    @asynccontextmanager
    async def open_handler(self, feed: Feed, subscription: Subscription) -> AsyncIterator[ChangeHandler]:
        """Yield the handler that sends a subscription's changes to its target. A new handler is opened whenever the
        target's settings change.

        Raises Refused (MissingExtra, NoClusterKey), and the errors of the metadata client.
        """
        (target,) = (await self._meta.read(GetTarget(subscription.name))).targets
        source = EventSource(feed.bucket, feed.owner, self._config.s3.region or feed.region or "us-east-1")
        async with self._acquire_sender(target) as sender:
            yield _Notifier(self._config.cluster_id, source, subscription, sender, target.format, self._meta)

    @asynccontextmanager
    async def _acquire_sender(self, target: Target) -> AsyncIterator[Sender]:
        shared = self._shared.get(target)
        if shared is None or shared.error is not None:
            shared = self._shared[target] = _SharedSender()
            self._nursery.start_soon(self._keep_sender_open, target, shared)
        shared.users += 1
        try:
            await shared.ready.wait()
            if shared.sender is None:
                assert shared.error is not None, "a ready sender must either be open or have an error"
                raise shared.error
            yield shared.sender
        finally:
            shared.users -= 1
            if not shared.users:
                shared.unused.set()
                if self._shared.get(target) is shared:
                    del self._shared[target]

    async def _keep_sender_open(self, target: Target, shared: _SharedSender) -> None:
        try:
            kind = await trio.to_thread.run_sync(load_sender_module, target.kind)
            async with kind.connect(decrypt_target_destination(target, self._sealer)) as shared.sender:
                shared.ready.set()
                await shared.unused.wait()
        except Exception as error:  # noqa: BLE001 - the follower reports it as the target's error
            shared.error = error
            shared.ready.set()


class _Notifier:
    parallel = PARALLEL_EVENTS_MAX

    def __init__(
        self,
        cluster_id: str,
        source: EventSource,
        subscription: Subscription,
        sender: Sender,
        format_: MessageFormat,
        meta: MetaCalls,
    ) -> None:
        self._stream = message_id_prefix(cluster_id, subscription.name)
        self._source = source
        self._generation = subscription.generation
        self._selector = RuleMatcher(subscription.subscriber.config, format_)
        self._format = format_
        self._meta = meta
        self._sender = sender

    def wants(self, change: Change) -> bool:
        return self._selector.matching_rule_id(change) is not None

    async def handle(self, change: Change) -> None:
        rule_id = self._selector.matching_rule_id(change)
        assert rule_id is not None, "handle() must only receive changes that wants() accepted"
        bucket = self._source.bucket
        if self._format == "minio":
            record = minio_event_record(
                change, self._source, rule_id, await read_changed_version(self._meta.read, bucket, change)
            )
            body = {"EventName": record["eventName"], "Key": f"{bucket}/{change.key}", "Records": [record]}
        else:
            body = {"Records": [event_record(change, self._source, rule_id)]}
        await self._sender.send(event_message(self._stream, self._generation, bucket, change, body))

    async def handle_missed_changes(self, gap: FeedGap) -> None:
        notice = lost_events_message(self._stream, self._source.bucket, self._generation, gap, self._format)
        # A receiver that was written for MinIO may fail on a message without a record. Retries would block all events.
        with suppress(Rejected) if self._format == "minio" else nullcontext():
            await self._sender.send(notice)
