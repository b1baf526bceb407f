"""The audit log, with one JSON line for each request that was denied access or may have changed something.

If `audit.reads` is set, all other requests are logged too, except for the polling of monitoring tools and edges.

Lines go to a file, and to a webhook if one is configured. Each destination has its own queue and task, so it delays
neither requests nor the other destination. A failed POST is retried. A line is dropped if the queue is full, the file
cannot be written, or the webhook rejects the line. The next line written to that destination contains the number of
dropped lines. No line contains a secret, a signature or a query string.

A process that crashes, or stops with unwritten lines, cannot count them. It leaves a mark in the log's folder, and the
first line of its successor is flagged as `interrupted`.
"""

import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote, urlsplit

import msgspec
import trio

from api.runtime.http.messages import POLLED_OPERATIONS, Request, RequestLogFields
from api.runtime.http.timestamps import iso_time
from api.runtime.outbound.http import ExternalHttpClient
from api.runtime.server.audit_files import AuditFiles
from api.runtime.workers.states import WorkerState
from cluster.config import AUDIT_TOKEN_USER, AuditConfig
from cluster.errors import Refused, Unavailable
from cluster.idle import sleep_while_idle
from cluster.log import get_logger
from cluster.tasks import move_on_after_unfrozen_time
from cluster.text import plural, printable_json
from trilith._backoff import Backoff
from trilith._protocol.retry_after import retry_after_s

QUEUE_MAX = 10_000
"""The maximum number of lines that are queued for one destination, which is a few seconds' worth for the busiest
process.

Permitted reads may fill only half of the queue, so that changes and denied requests still fit.
"""

QUEUED_OBJECTS_MAX = 50_000
"""The maximum number of objects listed in all queued lines of one destination.

This equals 50 of the largest DeleteObjects requests, or about 50 MiB with the longest keys.
"""

NAME_CHARS_MAX = 1200
"""The length at which names in the audit log are truncated. Every valid name fits, because an object's ARN has at most
1,101 characters."""

BATCH_S = 0.5
"""How long audit lines are collected before they are written as one batch."""

COPY_CHECK_S = 1.0
"""How often a server checks whether the copy of the audit log in one of its folders is missing lines."""

WEBHOOK_IDLE_TIMEOUT_S = 10.0
"""The idle timeout for a POST to the audit webhook."""

RETRY = Backoff(0.5, 10.0)

RETRY_AFTER_S_MAX = 60.0
"""The longest Retry-After delay from the webhook that is honored. It is limited because the queue keeps filling during
the delay."""

LOSS_REPORTED_S = 3600.0
"""The minimum time for which the status keeps reporting lost audit lines after the destination has recovered."""

_RUNNING_MARK = "running"
_BODY_REJECTED_STATUSES = frozenset({400, 413, 422})
_REMOTE_SITE_OPERATIONS = frozenset({"EdgeCall", "EdgePoll", "StandbyCall"})
_UNLOGGED = _REMOTE_SITE_OPERATIONS | POLLED_OPERATIONS
_READ_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
_DENIED_STATUSES = frozenset({401, 403})

_log = get_logger("audit")
_encode = msgspec.json.Encoder().encode


class ObjectEntry(msgspec.Struct, omit_defaults=True):
    """The audit entry for one object in a request that affects several objects."""

    key: str
    version_id: str = ""
    code: str = ""
    decided_by: str = ""


class AuditLine(msgspec.Struct, omit_defaults=True):
    """The audit log line for one request.

    If `user` is empty, the request was anonymous, or failed to authenticate with `access_key`. `decided_by` says what
    allowed or denied the request. `dropped` is the number of lines that were lost before this line.
    `interrupted` means that an unknown number may have been lost.
    """

    time: str
    request_id: str
    client: str
    method: str
    status: int
    user: str = ""
    access_key: str = ""
    account: str = ""
    action: str = ""
    resource: str = ""
    code: str = ""
    decided_by: str = ""
    operation: str = ""
    objects: tuple[ObjectEntry, ...] = ()
    dropped: int = 0
    interrupted: bool = False


class AuditLog:
    """The audit log of one API process.

    `now` returns the wall-clock time. Lines for the webhook stay queued until `wait_resumed` returns. If `base` is the
    work folder of a server, the file is written to each of the server's folders.
    """

    def __init__(
        self,
        config: AuditConfig,
        folder: Path,
        name: str,
        now: Callable[[], float] = time.time,
        wait_resumed: Callable[[], Awaitable[None]] | None = None,
        base: str = "",
    ) -> None:
        self._now = now
        self._has_reads = config.reads
        self._destinations: list[_AuditDestination] = []
        self._files = AuditFiles(folder / f"{name}.jsonl", base, config.directory)
        if config.enabled:
            self._destinations.append(_AuditDestination("file", self._files.append))
            if config.webhook:
                # Each POST runs in a thread with its own event loop, so that cancelling `run` does not abort the POST.
                webhook = _AuditDestination(
                    "webhook", lambda lines: trio.run(_post_to_webhook, config.webhook, lines), wait_resumed
                )
                self._destinations.append(webhook)
        self.workers = [destination.state for destination in self._destinations]

    @property
    def is_flushed(self) -> bool:
        """Whether all lines have been written, and no lost lines remain to be reported in the status."""
        return all(destination.is_flushed for destination in self._destinations)

    def record_request(self, request: Request, status: int, code: str) -> None:
        """Queue the audit line for a finished request, if this kind of request is audited."""
        is_read = request.method in _READ_METHODS or request.notes.operation in _REMOTE_SITE_OPERATIONS
        is_optional = is_read and status not in _DENIED_STATUSES
        if not self._destinations or (is_optional and (not self._has_reads or request.notes.operation in _UNLOGGED)):
            return
        line = _build_audit_line(request, request.notes, status, code, self._now())
        for destination in self._destinations:
            destination.put_nowait(line, QUEUE_MAX // 2 if is_optional else QUEUE_MAX)

    def record_crash(self) -> None:
        """Record that another process that writes this log has crashed."""
        for destination in self._destinations:
            destination.is_interrupted = True

    async def run(self, *, is_extra: bool = False) -> None:
        """Write queued lines until cancelled. Lines that are still queued at cancellation are written before this
        returns. An extra process of a node runs only while the node's first process does."""
        running = [_RUNNING_MARK] * (not is_extra)
        try:
            if running:
                found = await self._change_marks(running, [one.name for one in self._destinations])
                for destination in self._destinations:
                    destination.is_interrupted |= bool(found & {_RUNNING_MARK, destination.name})
            await self._write_until_cancelled()
        finally:
            with move_on_after_unfrozen_time(1, shield=True):
                await self._change_marks([one.name for one in self._destinations if one.has_unshown_gap], running)

    async def _change_marks(self, add: list[str], remove: list[str]) -> set[str]:
        with suppress(OSError):
            if self._destinations and (add or remove):
                return await trio.to_thread.run_sync(self._files.change_marks, add, remove, abandon_on_cancel=True)
        return set()

    async def _write_until_cancelled(self) -> None:
        async with trio.open_nursery() as nursery:
            for destination in self._destinations:
                nursery.start_soon(destination.run)
            while self._destinations and self._files.has_copies:
                if self._files.has_outdated_log_copy:
                    with suppress(OSError):
                        await trio.to_thread.run_sync(self._files.append, b"", abandon_on_cancel=True)
                await sleep_while_idle(COPY_CHECK_S)
            await trio.sleep_forever()


class _AuditDestination:
    """A destination for audit lines (the file or the webhook), with its queue.

    `write` runs in a thread, and is not called until `wait` has returned. `write` raises Unavailable to have the lines
    retried, Refused to have them retried in smaller batches, and OSError to have them dropped.
    """

    def __init__(
        self, name: str, write: Callable[[bytes], None], wait: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        self._wait = wait
        self.name = name
        self._write = write
        self.state = WorkerState(f"audit_{name}")
        self._queue: list[AuditLine] = []
        self._queued = trio.Event()
        self._queued_objects = 0
        self._dropped = 0  # lines dropped after the last line in the queue
        self._failed = 0  # lines of all failed writes since the last success
        self._pending: list[AuditLine] = []  # lines removed from the queue but not written yet
        self._unconfirmed = 0
        self._lines_max = QUEUE_MAX  # the maximum number of lines in one write
        self._is_failing = self.is_interrupted = False
        self._lost, self._lost_at = 0, -math.inf

    @property
    def is_flushed(self) -> bool:
        return not (self._queue or self._pending or self.state.failures)

    @property
    def has_unshown_gap(self) -> bool:
        """Whether lines would be missing without a trace if the process ended now."""
        return any((self._queue, self._pending, self._unconfirmed, self._dropped, self._failed, self.is_interrupted))

    def put_nowait(self, line: AuditLine, queue_max: int) -> None:
        objects = self._queued_objects + len(line.objects)
        if len(self._queue) >= queue_max or objects > QUEUED_OBJECTS_MAX:
            self._dropped += 1
            self._record_lost_lines(1)
            return
        self._queue.append(_add_dropped_line_count(line, self._dropped))
        self._queued_objects, self._dropped = objects, 0
        self._queued.set()

    async def run(self) -> None:
        if self._wait is not None:
            await self._wait()
        pause_s = 0.0
        try:
            while True:
                if not pause_s:
                    await self._queued.wait()
                await trio.sleep(pause_s or BATCH_S)
                pause_s = await self._flush()
        finally:
            with move_on_after_unfrozen_time(1, shield=True):
                await self._flush()
            if left := len(self._pending) + len(self._queue) + self._unconfirmed:
                _log.warning(
                    "audit_log_failed",
                    destination=self.name,
                    reason=f"{plural(left, 'line')} of the audit log may be lost because the process is stopping",
                )

    async def _flush(self) -> float:
        """Write all queued lines. Return the delay before a retry, or 0 if no retry is needed."""
        try:
            await self._write_pending_lines()
            self._pending, self._queue = self._queue, []
            self._queued_objects, self._queued = 0, trio.Event()
            await self._write_pending_lines()
        except Unavailable as error:
            self._record_write_failure(
                "audit lines are lost because the queue is full"
                if self._dropped
                else "audit lines are queued for a retry",
                error,
            )
            return max(
                RETRY.delay_after_failures(self.state.failures), min(error.retry_after_s or 0, RETRY_AFTER_S_MAX)
            )
        return 0

    async def _write_pending_lines(self) -> None:
        while self._pending:
            batch, self._pending = self._pending[: self._lines_max], self._pending[self._lines_max :]
            counted = [_add_dropped_line_count(batch[0], self._failed), *batch[1:]]
            if is_interrupted := self.is_interrupted:
                counted[0] = msgspec.structs.replace(counted[0], interrupted=True)
            lines = b"".join(printable_json(_encode(line)) + b"\n" for line in counted)
            try:
                await trio.to_thread.run_sync(self._write, lines, abandon_on_cancel=True)
            except trio.Cancelled:  # the thread keeps writing, so a retry could duplicate the lines
                self._unconfirmed += len(batch)
                raise
            except Unavailable:
                self._pending[:0] = batch
                raise
            except (Refused, OSError, ValueError) as error:
                if isinstance(error, Refused) and len(batch) > 1:
                    self._pending[:0], self._lines_max = batch, len(batch) // 2
                    continue
                self._failed = sum(1 + line.dropped for line in counted)
                self._record_lost_lines(len(batch))
                self._record_write_failure("audit lines are lost", error)
                if self._pending:  # pause between batches, because the webhook may reject every line
                    await trio.sleep(BATCH_S)
            else:
                self.is_interrupted &= not is_interrupted
                self._record_write_success()

    def _record_lost_lines(self, count: int) -> None:
        self._lost, self._lost_at = self._lost + count, trio.current_time()

    def _record_write_failure(self, effect: str, error: Exception) -> None:
        """Record a failed write for the status. Only the first failure after a success is logged."""
        if not self._is_failing:
            _log.warning("audit_log_failed", destination=self.name, reason=str(error))
        self._is_failing = True
        self.state.record_error(f"{effect}: {error}")

    def _record_write_success(self) -> None:
        self._failed, self._is_failing = 0, False
        self._lines_max = min(self._lines_max + self._lines_max // 4 + 1, QUEUE_MAX)
        self.state.record_success()
        if trio.current_time() < self._lost_at + LOSS_REPORTED_S:
            self.state.record_error(
                f"the audit log works again, but has lost {plural(self._lost, 'line')}; "
                "the field `dropped` marks the gaps"
            )


def _add_dropped_line_count(line: AuditLine, count: int) -> AuditLine:
    """Return the line with `count` added to its `dropped` field. Makes a copy, because all destinations share the
    original line."""
    return msgspec.structs.replace(line, dropped=line.dropped + count) if count else line


async def _post_to_webhook(webhook: str, lines: bytes) -> None:
    """POST audit lines to the webhook.

    Raises Refused if the webhook rejects the body, and Unavailable for any other failure. Errors never contain the
    URL's password or path.
    """
    headers = {"content-type": "application/x-ndjson"}
    if (url := urlsplit(webhook)).username == AUDIT_TOKEN_USER:
        headers["authorization"] = unquote(url.password or "")
    remedy = "fix the webhook, or correct the setting audit.webhook"
    try:
        async with ExternalHttpClient(WEBHOOK_IDLE_TIMEOUT_S, uses_proxy=True) as service:
            status, fields, _ = await service.call_with_headers(webhook.rstrip(), headers, lines, reads_body=False)
    except OSError as error:
        raise Unavailable("TargetFailed", f"{error}; {remedy}") from None
    if not 200 <= status < 300:
        kind, pause_s = (
            Refused if status in _BODY_REJECTED_STATUSES else Unavailable,
            retry_after_s(fields.get("retry-after", "")),
        )
        raise kind("TargetFailed", f"the webhook responded with status {status}; {remedy}", retry_after_s=pause_s)


def _build_audit_line(request: Request, log_fields: RequestLogFields, status: int, code: str, now: float) -> AuditLine:
    decided_by = str(log_fields.decision or "")
    if status in _DENIED_STATUSES and not decided_by.startswith("denied"):
        decided_by = f"denied: {code}"  # uses the code, because the error message may quote a token
    objects = tuple(
        ObjectEntry(each.key[:NAME_CHARS_MAX], each.version_id[:NAME_CHARS_MAX], each.code, each.decided_by)
        for each in log_fields.objects or ()
    )
    return AuditLine(
        iso_time(int(now * 1000)),
        request.request_id,
        request.client,
        request.method,
        status,
        log_fields.user,
        log_fields.access_key,
        log_fields.account,
        log_fields.action,
        (log_fields.resource or request.path.decode("latin-1"))[:NAME_CHARS_MAX],
        code,
        decided_by,
        log_fields.operation,
        objects,
    )
