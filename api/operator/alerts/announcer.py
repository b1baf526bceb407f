"""Polls the status in one API process per host, and sends the alerts that `api.operator.alerts.ledger` assigns to that
process."""

import os
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress

import msgspec
import trio

from api.core.data.nodes import Nodes
from api.core.data.worker_reports import publish_workers, read_workers
from api.operator.alerts.ledger import AlertChanges, AlertLedger, PublishedAlerts, SentAlert
from api.operator.alerts.webhook import post_alert
from api.operator.best_effort_file import BestEffortJsonFile
from api.operator.schema import StatusFacts
from api.operator.status.report import STARTING_S
from cluster.config import Config
from cluster.disk import lock_folder
from cluster.errors import UNDECODABLE, Refused, Unavailable
from cluster.idle import sleep_while_idle
from cluster.log import get_logger

POLL_INTERVAL_S = 5.0
IDLE_POLL_INTERVAL_S = 10.0
"""The longest interval between two status polls, used while there is no problem. It is short enough that an alert is
sent within a minute of its cause."""

_log = get_logger("api")


async def send_alerts(
    config: Config, nodes: Nodes, read: Callable[[], Awaitable[StatusFacts]], joined: trio.Event
) -> None:
    """Send alerts until cancelled. `joined` is set when this process has first reached a quorum."""
    with trio.move_on_after(STARTING_S):
        await joined.wait()
    with ExitStack() as stack:
        while not _try_acquire_alert_lock(config, stack):  # noqa: ASYNC110 - polls a lock that another process holds
            await trio.sleep(POLL_INTERVAL_S)
        file = BestEffortJsonFile(config, "alerts.json", dict[str, SentAlert])
        announcer = _AlertSender(config, nodes, ledger := AlertLedger(nodes.me.name, await file.read() or {}))
        while True:
            await announcer.send_alerts_for_status(await read())
            await file.write(ledger.own.entries)
            with trio.move_on_after(POLL_INTERVAL_S if ledger.own.sees else IDLE_POLL_INTERVAL_S):
                await sleep_while_idle(POLL_INTERVAL_S)


def _try_acquire_alert_lock(config: Config, stack: ExitStack) -> bool:
    """Try to acquire the host's alert lock, and return whether this process sends the alerts for its host.

    If file locks do not work, every process returns true, and `AlertLedger` chooses which of them sends each alert.
    """
    try:
        stack.callback(os.close, lock_folder(config.unresolved_path(config.run)))
    except (OSError, Refused) as error:
        return not isinstance(error, BlockingIOError)
    return True


class _AlertSender:
    def __init__(self, config: Config, nodes: Nodes, ledger: AlertLedger) -> None:
        self._config = config
        self._nodes = nodes
        self._ledger = ledger
        self._worker = nodes.workers.add("alerts")

    async def send_alerts_for_status(self, facts: StatusFacts) -> None:
        reported = await read_workers(self._nodes)
        for previous in filter(None, map(_decode_published_alerts, reported.previous_alerts)):
            self._ledger.merge_sent_alerts(previous.entries)
        others = {name: one for name, encoded in reported.alerts.items() if (one := _decode_published_alerts(encoded))}
        news = self._ledger.select_alerts_to_send(facts, others, trio.current_time())
        if news.begun or news.ended:
            await self._send(facts.state, news)
        if not self._ledger.own.failures:
            self._worker.record_success()
        if (encoded := msgspec.msgpack.encode(self._ledger.own)) != self._nodes.workers.alerts:
            self._nodes.workers.alerts = encoded
            await publish_workers(self._nodes)

    async def _send(self, state: str, news: AlertChanges) -> None:
        try:
            await post_alert(self._config, state, news)
        except Unavailable as error:
            if not self._worker.failures:
                _log.warning("alert_not_sent", reason=error.message)
            self._worker.record_error(error.message)
            self._ledger.own.failures += 1
        else:
            self._ledger.record_sent_alerts(news, int(1000 * time.time()))
            _log.info("alert_sent", **{name: [one.text for one in some.values()] for name, some in vars(news).items()})


def _decode_published_alerts(encoded: bytes) -> PublishedAlerts | None:
    with suppress(*UNDECODABLE):
        return msgspec.msgpack.decode(encoded, type=PublishedAlerts)
    return None
