"""The audit log: one JSON line for each request that was refused for lack of rights, or that may have changed
something.

Lines are queued, written in batches by a thread, and also posted to a webhook if one is configured. Neither delays a
request: lines that do not fit the queue are dropped, and the next line that is written counts them. Secrets, signatures
and queries are in no line.
"""

import os
import time
import urllib.request
from collections import deque
from collections.abc import Callable
from pathlib import Path

import msgspec
import trio

from api.http.messages import Notes, Request
from api.http.timestamps import iso_time
from cluster.config import AuditConfig
from cluster.limits import MIB
from cluster.log import get_logger

FILE_BYTES_MAX = 64 * MIB
"""A larger file is set aside as `.1`, and `.1` as `.2`."""

FILES = 5
"""Files that are kept, the current one included."""

QUEUE_MAX = 10_000
"""Lines that wait to be written (chosen: some seconds of the busiest process)."""

QUEUED_OBJECTS_MAX = 50_000
"""Objects in all those lines (chosen: 50 of the largest DeleteObjects, about 50 MiB with the longest keys)."""

NAME_CHARS_MAX = 1200
"""Longer names are cut. No valid one is: the ARN of an object has up to 1,101 characters."""

BATCH_S = 0.5
"""How long lines are collected."""

WEBHOOK_S = 10.0
"""Timeout of one post. While the webhook fails, lines are only written to the file."""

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
    """One request. Without `user` it was anonymous, or failed to authenticate with `access_key`; `decided_by` says what
    allowed or refused it. `dropped`: lines that are missing before this one."""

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
    """The audit log of one API process. `now` is the wall clock."""

    def __init__(self, config: AuditConfig, folder: Path, name: str, now: Callable[[], float] = time.time) -> None:
        self._file = folder / f"{name}.jsonl"
        self._enabled = config.enabled
        self._webhook = config.webhook
        self._now = now
        self._queue: deque[Line] = deque()
        self._queued = trio.Event()
        self._queued_objects = 0
        self._dropped = 0
        self._failed = ""

    def note(self, request: Request, status: int, code: str) -> None:
        """Queue the line of a request, if it needs one."""
        if not self._enabled or (request.method in _READING and status not in _REFUSED):
            return
        objects = self._queued_objects + len(request.notes.objects or ())
        if len(self._queue) >= QUEUE_MAX or objects > QUEUED_OBJECTS_MAX:
            self._dropped += 1
            return
        line = _line(request, request.notes, status, code, self._now())
        line.dropped, self._dropped = self._dropped, 0
        self._queue.append(line)
        self._queued_objects = objects
        self._queued.set()

    async def run(self) -> None:
        """Write until cancelled; what is queued then is still written."""
        try:
            while True:
                await self._queued.wait()
                await trio.sleep(BATCH_S)
                await self._write()
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + 1):
                await self._write()

    async def _write(self) -> None:
        lines = b"".join(_encode(line) + b"\n" for line in self._queue)
        self._queue.clear()
        self._queued_objects = 0
        self._queued = trio.Event()
        if lines:
            await self._attempt(self._append, lines)
            if self._webhook:
                await self._attempt(self._post, lines)

    async def _attempt(self, write: Callable[[bytes], None], lines: bytes) -> None:
        """A failure is logged once until the next success."""
        try:
            await trio.to_thread.run_sync(write, lines, abandon_on_cancel=True)
        except (OSError, ValueError) as error:
            if str(error) != self._failed:
                _log.warning("audit_log_failed", reason=str(error))
            self._failed = str(error)
        else:
            self._failed = ""

    def _append(self, lines: bytes) -> None:
        self._file.parent.mkdir(mode=0o700, exist_ok=True)
        fd = os.open(self._file, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        try:
            os.write(fd, lines)
            size = os.fstat(fd).st_size
        finally:
            os.close(fd)
        if size >= FILE_BYTES_MAX:
            for number in range(FILES - 1, 0, -1):
                older = self._numbered(number - 1)
                if older.exists():
                    older.replace(self._numbered(number))

    def _numbered(self, number: int) -> Path:
        return self._file.with_name(f"{self._file.name}.{number}") if number else self._file

    def _post(self, lines: bytes) -> None:
        headers = {"content-type": "application/x-ndjson"}
        request = urllib.request.Request(self._webhook, lines, headers)  # noqa: S310 - checked in the configuration
        with urllib.request.urlopen(request, timeout=WEBHOOK_S) as response:  # noqa: S310 - as above
            response.read(1)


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
