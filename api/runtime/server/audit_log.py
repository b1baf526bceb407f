"""The audit log: one JSON line for each request that was refused for lack of permissions, or that may have changed
something. With `audit.reads` every other request gets a line too, except for the polls of monitors and edges.

Lines go to a file, and to a webhook if one is configured. Each destination has its own queue and task, so it delays
neither a request nor the other destination. A failed post is repeated. Lines that do not fit a queue, that the file
does not take or that the webhook rejects are dropped. The next line written to that destination has their number. No
line contains a secret, a signature or a query string.
"""

import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote, urlsplit

import msgspec
import trio

from api.runtime.http.messages import POLLS, Notes, Request
from api.runtime.http.timestamps import iso_time
from api.runtime.outbound.http import Service
from api.runtime.outbound.retry_after import retry_after_s
from api.runtime.server.audit_files import AuditFiles
from api.runtime.workers.states import WorkerState
from cluster.backoff import Backoff
from cluster.config import AUDIT_TOKEN_USER, AuditConfig
from cluster.errors import Refused, Unavailable
from cluster.idle import doze
from cluster.log import get_logger
from cluster.tasks import move_on_after_running
from cluster.text import plural, printable_json

QUEUE_MAX = 10_000
"""Lines that wait for one destination (some seconds of the busiest process). Allowed reads may fill half of
the queue, so that they leave room for changes and refusals."""

QUEUED_OBJECTS_MAX = 50_000
"""Objects in all queued lines of one destination (50 of the largest DeleteObjects, about 50 MiB with the
longest keys).
"""

NAME_CHARS_MAX = 1200
"""Longer names are truncated. Every valid name fits: the ARN of an object has up to 1,101 characters."""

BATCH_S = 0.5
"""How long lines are collected."""

COPY_S = 1.0
"""How often a server looks for a folder that lacks earlier lines."""

WEBHOOK_S = 10.0
"""How long the webhook may be silent during a post."""

RETRY = Backoff(0.5, 10.0)

RETRY_AFTER_S_MAX = 60.0
"""The longest pause that the webhook can ask for (the queue fills meanwhile)."""

LOSS_SHOWN_S = 3600.0
"""How long the status shows lost lines at least, after the destination works again."""

_REJECTING = frozenset({400, 413, 422})
_OF_EDGES = frozenset({"EdgeCall", "EdgePoll"})
_UNLOGGED = _OF_EDGES | POLLS
_READING = frozenset({"GET", "HEAD", "OPTIONS"})
_REFUSED = frozenset({401, 403})

_log = get_logger("audit")
_encode = msgspec.json.Encoder().encode


class ObjectEntry(msgspec.Struct, omit_defaults=True):
    """One object of a request that names several."""

    key: str
    version_id: str = ""
    code: str = ""
    decided_by: str = ""


class Line(msgspec.Struct, omit_defaults=True):
    """The line of one request.

    A line without `user` is of an anonymous request, or of one that failed to authenticate with `access_key`.
    `decided_by` says what allowed or refused the request. `dropped` counts the lines that are missing before this one.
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


class AuditLog:
    """The audit log of one API process. `now` is the wall clock. Lines for the webhook wait in their queue until
    `wait_resumed` returns. If `base` is the work folder of a server, each of its folders gets the file."""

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
        self._destinations: list[_Destination] = []
        self._files = AuditFiles(folder / f"{name}.jsonl", base, config.directory)
        if config.enabled:
            self._destinations.append(_Destination("file", self._files.append))
            if config.webhook:
                # A post has its own event loop in the thread, so that the end of `run` does not abort it.
                webhook = _Destination("webhook", lambda lines: trio.run(_post, config.webhook, lines), wait_resumed)
                self._destinations.append(webhook)
        self.workers = [destination.state for destination in self._destinations]

    @property
    def is_settled(self) -> bool:
        """Whether all lines are written, and the status has no loss to show."""
        return all(destination.is_settled for destination in self._destinations)

    def note(self, request: Request, status: int, code: str) -> None:
        """Queue the line of a request, if it needs one."""
        is_read = request.method in _READING or request.notes.operation in _OF_EDGES
        is_optional = is_read and status not in _REFUSED
        if not self._destinations or (is_optional and (not self._has_reads or request.notes.operation in _UNLOGGED)):
            return
        line = _line(request, request.notes, status, code, self._now())
        for destination in self._destinations:
            destination.put_nowait(line, QUEUE_MAX // 2 if is_optional else QUEUE_MAX)

    async def run(self) -> None:
        """Write until cancelled; what is queued then is still written."""
        async with trio.open_nursery() as nursery:
            for destination in self._destinations:
                nursery.start_soon(destination.run)
            while self._destinations and self._files.has_copies:
                if self._files.is_due:
                    with suppress(OSError):
                        await trio.to_thread.run_sync(self._files.append, b"", abandon_on_cancel=True)
                await doze(COPY_S)
            await trio.sleep_forever()


class _Destination:
    """The file or the webhook, with its queue. `write` runs in a thread. It raises Unavailable to get the lines again,
    Refused to get fewer at once, and OSError to drop them. It is not called before `wait` has returned."""

    def __init__(
        self, name: str, write: Callable[[bytes], None], wait: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        self._wait = wait
        self._name = name
        self._write = write
        self.state = WorkerState(f"audit_{name}")
        self._queue: list[Line] = []
        self._queued = trio.Event()
        self._queued_objects = 0
        self._dropped = 0  # lines dropped after the last line in the queue
        self._failed = 0  # lines of all failed writes since the last success
        self._taken: list[Line] = []  # from the queue, and not written yet
        self._unconfirmed = 0
        self._lines_max = QUEUE_MAX  # of one write
        self._is_failing = False
        self._lost, self._lost_at = 0, -math.inf

    @property
    def is_settled(self) -> bool:
        return not (self._queue or self._taken or self.state.failures)

    def put_nowait(self, line: Line, queue_max: int) -> None:
        objects = self._queued_objects + len(line.objects)
        if len(self._queue) >= queue_max or objects > QUEUED_OBJECTS_MAX:
            self._dropped += 1
            self._note_loss(1)
            return
        self._queue.append(_after_dropped(line, self._dropped))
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
            with move_on_after_running(1, shield=True):
                await self._flush()
            if left := len(self._taken) + len(self._queue) + self._unconfirmed:
                _log.warning(
                    "audit_log_failed", destination=self._name, reason=f"the stop may lose {plural(left, 'line')}"
                )

    async def _flush(self) -> float:
        """Write all lines. Returns the pause before the next attempt, or 0 if none is needed."""
        try:
            await self._write_taken()
            self._taken, self._queue = self._queue, []
            self._queued_objects, self._queued = 0, trio.Event()
            await self._write_taken()
        except Unavailable as error:
            self._note_failure("lines are lost, as the queue is full" if self._dropped else "lines wait", error)
            return max(RETRY.after(self.state.failures), min(error.retry_after_s or 0, RETRY_AFTER_S_MAX))
        return 0

    async def _write_taken(self) -> None:
        while self._taken:
            batch, self._taken = self._taken[: self._lines_max], self._taken[self._lines_max :]
            counted = [_after_dropped(batch[0], self._failed), *batch[1:]]
            lines = b"".join(printable_json(_encode(line)) + b"\n" for line in counted)
            try:
                await trio.to_thread.run_sync(self._write, lines, abandon_on_cancel=True)
            except trio.Cancelled:  # the write goes on, so a second one could double the lines
                self._unconfirmed += len(batch)
                raise
            except Unavailable:
                self._taken[:0] = batch
                raise
            except (Refused, OSError, ValueError) as error:
                if isinstance(error, Refused) and len(batch) > 1:
                    self._taken[:0], self._lines_max = batch, len(batch) // 2
                    continue
                self._failed = sum(1 + line.dropped for line in counted)
                self._note_loss(len(batch))
                self._note_failure("lines are lost", error)
                if self._taken:  # the webhook may reject every line
                    await trio.sleep(BATCH_S)
            else:
                self._note_success()

    def _note_loss(self, count: int) -> None:
        self._lost, self._lost_at = self._lost + count, trio.current_time()

    def _note_failure(self, effect: str, error: Exception) -> None:
        """A failure is logged once until the next success."""
        if not self._is_failing:
            _log.warning("audit_log_failed", destination=self._name, reason=str(error))
        self._is_failing = True
        self.state.note_error(f"{effect}: {error}")

    def _note_success(self) -> None:
        self._failed, self._is_failing = 0, False
        self._lines_max = min(self._lines_max + self._lines_max // 4 + 1, QUEUE_MAX)
        self.state.note_success()
        if trio.current_time() < self._lost_at + LOSS_SHOWN_S:
            self.state.note_error(f"it works again, but has lost {plural(self._lost, 'line')}; see the field `dropped`")


def _after_dropped(line: Line, count: int) -> Line:
    """The line with `count` added to `dropped`. Makes a copy, because the destinations share a line."""
    return msgspec.structs.replace(line, dropped=line.dropped + count) if count else line


async def _post(webhook: str, lines: bytes) -> None:
    """Raises Refused if the body is at fault, or else Unavailable. No error has the password or the path."""
    headers = {"content-type": "application/x-ndjson"}
    if (url := urlsplit(webhook)).username == AUDIT_TOKEN_USER:
        headers["authorization"] = unquote(url.password or "")
    remedy = "repair the webhook, or correct the setting audit.webhook"
    try:
        async with Service(WEBHOOK_S, uses_proxy=True) as service:
            status, fields, _ = await service.exchange(webhook.rstrip(), headers, lines, reads_body=False)
    except OSError as error:
        raise Unavailable("TargetFailed", f"{error}; {remedy}") from None
    if not 200 <= status < 300:
        kind, pause_s = Refused if status in _REJECTING else Unavailable, retry_after_s(fields.get("retry-after", ""))
        raise kind("TargetFailed", f"the response has status {status}; {remedy}", retry_after_s=pause_s)


def _line(request: Request, notes: Notes, status: int, code: str, now: float) -> Line:
    decided_by = str(notes.decision or "")
    if status in _REFUSED and not decided_by.startswith("denied"):
        decided_by = f"denied: {code}"  # not the message, which may quote a token
    objects = tuple(
        ObjectEntry(each.key[:NAME_CHARS_MAX], each.version_id[:NAME_CHARS_MAX], each.code, each.decided_by)
        for each in notes.objects or ()
    )
    return Line(
        iso_time(int(now * 1000)),
        request.request_id,
        request.client,
        request.method,
        status,
        notes.user,
        notes.access_key,
        notes.account,
        notes.action,
        (notes.resource or request.path.decode("latin-1"))[:NAME_CHARS_MAX],
        code,
        decided_by,
        notes.operation,
        objects,
    )
