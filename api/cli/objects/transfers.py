"""Runs the transfers of one command in parallel, with one progress bar.

* Each thread has its own connection. A large file is transferred in the calling thread, where Ctrl-C reaches it.
* Results and failures are recorded in the calling thread, in the order in which the transfers were submitted.
* A failure that affects only one file does not stop the others. Any other failure, and Ctrl-C, stops all of them.
* If the server keeps throttling a transfer, half as many run at once from then on, and that transfer starts again.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple, Self, override
lazy from concurrent.futures import Future, ThreadPoolExecutor, wait

import click

from api.cli.output import SkippedObjects
from api.client.progress import ProgressMeter
from cluster.errors import Unavailable
from trilith._client.http import HttpClient
from trilith._client.multipart import LARGE_BYTES
from trilith._client.settings import ConnectionSettings

JOBS = 16
"""The default number of files that are transferred at once."""

_AHEAD_PER_JOB = 16
"""How many transfers for each thread may be submitted after one that has not finished."""

jobs_option = click.option(
    "--jobs",
    type=click.IntRange(1, 64),
    help=f"The number of files (default: {JOBS}), or parts of a large upload (default: 4), to transfer at once.",
)
quiet_option = click.option("-q", "--quiet", is_flag=True, help="Print only failures, and show no progress bar.")

type Step[T] = Callable[[HttpClient, ProgressMeter], T]


class _Submitted(NamedTuple):
    name: str
    future: Future[Any]
    record: Callable[[Any], object]


class _Stopped(Exception):
    """Ends a transfer in its thread, because the command is stopping."""


class Transfers:
    """A context manager whose exit waits for all transfers. Those that fail are added to `skipped`."""

    def __init__(
        self, access: ConnectionSettings, jobs: int | None, progress: ProgressMeter, skipped: SkippedObjects
    ) -> None:
        self._access, self._jobs, self._progress, self.skipped = access, jobs or JOBS, progress, skipped
        self._pool = ThreadPoolExecutor(self._jobs, thread_name_prefix="transfer")
        self._submitted: deque[_Submitted] = deque()
        self._clients: dict[int, HttpClient] = {}
        self._stopping = threading.Event()
        self._limit = _ConcurrencyLimit(self._jobs)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        with ExitStack() as stack:
            stack.callback(self._stop)
            while kind is None and self._submitted:
                self._record_oldest()

    def expect(self, name: str, total_bytes: int) -> None:
        """Set the title and the total of the progress bar."""
        self._progress.start(name, total_bytes)

    def submit[T](self, name: str, size: int, step: Step[T], record: Callable[[T], object]) -> None:
        """Run `step`, which moves up to `size` bytes, and later call `record` with its result.

        Raises the error of an earlier transfer, unless it affects only that one.
        """
        if size > LARGE_BYTES:
            while self._submitted:
                self._record_oldest()
            with self.skipped.skip_on_error(name):
                record(self._run(step, size))
            for client in self._clients.values():
                client.close()  # the server may have closed the idle connections
            return
        self._submitted.append(_Submitted(name, self._pool.submit(self._run, step, size), record))
        while self._submitted and (
            len(self._submitted) > self._jobs * _AHEAD_PER_JOB or self._submitted[0].future.done()
        ):
            self._record_oldest()

    def _run[T](self, step: Step[T], size: int) -> T:
        if (client := self._clients.get(threading.get_ident())) is None:
            client = self._clients[threading.get_ident()] = HttpClient(self._access, pause=self._pause)
        meter = _ShareOfProgress(self._progress, self._stopping)
        try:
            while True:
                with self._limit.take_turn() as limit:
                    meter.start("", size)
                    try:
                        return step(client, meter)
                    except Unavailable as error:
                        if error.code != "SlowDown" or limit == 1 or size > LARGE_BYTES:
                            raise
                        self._limit.lower_to(limit // 2)
        except OSError:
            client.close()  # a response may be partly read
            raise
        finally:
            self._progress.add(size - meter.counted)

    def _pause(self, seconds: float) -> None:
        if self._stopping.wait(seconds):
            raise _Stopped

    def _record_oldest(self) -> None:
        name, future, record = self._submitted[0]
        while not future.done():
            wait([future], 0.5)  # short waits, because Windows delays Ctrl-C
        self._submitted.popleft()
        with self.skipped.skip_on_error(name):
            record(future.result())

    def _stop(self) -> None:
        """End the threads, and record the transfers that have succeeded meanwhile."""
        self._stopping.set()
        self._pool.shutdown(wait=False, cancel_futures=True)
        for client in [*self._clients.values()]:
            client.interrupt()
        self._pool.shutdown()
        for client in self._clients.values():
            client.close()
        for _, future, record in self._submitted:
            if not future.cancelled() and future.exception() is None:
                record(future.result())


class _ConcurrencyLimit:
    """Limits the number of transfers that run at once. Unlike that of a semaphore, the limit can be lowered."""

    def __init__(self, limit: int) -> None:
        self._limit, self._running, self._changed = limit, 0, threading.Condition()

    @contextmanager
    def take_turn(self) -> Iterator[int]:
        """Wait until another transfer may run, and yield the limit under which it starts."""
        with self._changed:
            self._changed.wait_for(lambda: self._running < self._limit)
            self._running, limit = self._running + 1, self._limit
        try:
            yield limit
        finally:
            with self._changed:
                self._running -= 1
                self._changed.notify()

    def lower_to(self, limit: int) -> None:
        """Lower the limit, unless it is already lower. Running transfers continue."""
        with self._changed:
            self._limit = min(self._limit, limit)


class _ShareOfProgress(ProgressMeter):
    """Adds the bytes of one transfer to the command's progress bar, and ends the transfer if the command stops."""

    def __init__(self, whole: ProgressMeter, stopping: threading.Event) -> None:
        super().__init__(None)
        self._whole, self._stopping, self._lock = whole, stopping, threading.Lock()
        self.counted = 0

    @override
    def start(self, name: str, total: int | None) -> None:
        self.add(-self.counted)

    @override
    def add(self, count: int) -> None:
        if self._stopping.is_set():
            raise _Stopped
        with self._lock:  # the parts of a large upload have their own threads
            self.counted += count
        self._whole.add(count)
