"""Runs the transfers of one command in parallel, with one progress bar.

* Each thread has its own connection. A large file is transferred in the calling thread, where Ctrl-C reaches it.
* Small files are transferred in groups, whose requests share batches (`trilith._client.batches`).
* Results and failures are recorded in the calling thread, in the order in which the transfers were submitted.
* A failure that affects only one file does not stop the others. Any other failure, and Ctrl-C, stops all of them.
* If the server keeps throttling a transfer, half as many run at once from then on, and that transfer starts again.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import batched
from typing import Any, Self, override
lazy from concurrent.futures import Future, ThreadPoolExecutor, wait

import click

from api.cli.output import SkippedObjects, affects_one_object
from api.client.progress import ProgressMeter
from cluster.errors import Refused, TrilithError, Unavailable
from trilith._client.batches import SMALL_BYTES, Batcher, Steps
from trilith._client.http import HttpClient
from trilith._client.multipart import LARGE_BYTES
from trilith._client.names import Name
from trilith._client.settings import ConnectionSettings
from trilith._protocol.batches_schema import BYTES_MAX, REQUESTS_MAX
lazy from api.client.removal import remove_objects
lazy from metaraft.protocol.commands.transactions import OPERATIONS_MAX

JOBS = 16
"""The default number of files, or groups of small files, that are transferred at once."""

_AHEAD_PER_JOB = 16
"""How many transfers for each thread may be submitted after one that has not finished."""

_GROUPS_AHEAD_PER_JOB = 2

jobs_option = click.option(
    "--jobs",
    type=click.IntRange(1, 64),
    help=f"The number of requests to send at once (default: {JOBS}, or 4 for the parts of a large upload).",
)
quiet_option = click.option("-q", "--quiet", is_flag=True, help="Print only failures, and show no progress bar.")

type Step[T] = Callable[[HttpClient, ProgressMeter], Steps[T]]


@dataclass(slots=True)
class _Transfer:
    name: str
    size: int
    step: Step[Any]
    record: Callable[[Any], object]
    outcome: tuple[Any] | TrilithError | None = None


class _Stopped(Exception):
    """Ends a transfer in its thread, because the command is stopping."""


class Transfers:
    """A context manager whose exit waits for all transfers. Those that fail are added to `skipped`."""

    def __init__(
        self, access: ConnectionSettings, jobs: int | None, progress: ProgressMeter, skipped: SkippedObjects
    ) -> None:
        self._access, self._jobs, self._progress, self.skipped = access, jobs or JOBS, progress, skipped
        self._pool = ThreadPoolExecutor(self._jobs, thread_name_prefix="transfer")
        self._submitted: deque[tuple[list[_Transfer], Future[None]]] = deque()
        self._clients: dict[int, HttpClient] = {}
        self._stopping = threading.Event()
        self._limit = _ConcurrencyLimit(self._jobs)
        self._batcher = Batcher()
        self._group: list[_Transfer] = []
        self._group_bytes, self._group_length_max = 0, 1

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        with ExitStack() as stack:
            stack.callback(self._stop)
            if kind is None:
                self._record_all()

    def expect(self, name: str, total: int, count: int) -> None:
        """Set the title and the total of the progress bar, and the number of transfers that will be submitted."""
        self._progress.start(name, total)
        self._group_length_max = 1 if self._jobs == 1 else min(REQUESTS_MAX, -(-count // self._jobs))

    def submit[T](
        self, name: str, size: int, step: Step[T], record: Callable[[T], object], *, may_group: bool = True
    ) -> None:
        """Run `step`, which advances the progress bar by `size`, and later call `record` with its result.

        Raises the error of an earlier transfer, unless it affects only that one.
        """
        transfer = _Transfer(name, size, step, record)
        if size > LARGE_BYTES:
            self._record_all()
            self._run([transfer])
            self._record([transfer])
            for client in self._clients.values():
                client.close()  # the server may have closed the idle connections
            return
        is_alone = size > SMALL_BYTES or not (may_group and self._batcher.is_enabled)
        if is_alone or self._group_bytes + size > BYTES_MAX // 2:  # the rest is for keys and headers
            self._start_group()
        self._group.append(transfer)
        self._group_bytes += size
        if is_alone or len(self._group) >= self._group_length_max:
            self._start_group()

    def _start_group(self) -> None:
        if not self._group:
            return
        group, self._group, self._group_bytes = self._group, [], 0
        self._submitted.append((group, self._pool.submit(self._run, group)))
        ahead = self._jobs * max(_GROUPS_AHEAD_PER_JOB, _AHEAD_PER_JOB // len(group))
        while self._submitted and (len(self._submitted) > ahead or self._submitted[0][1].done()):
            self._record_oldest()

    def _run(self, group: list[_Transfer]) -> None:
        """Run transfers, and set their outcomes. Raises any error that does not affect only one of them."""
        if (client := self._clients.get(threading.get_ident())) is None:
            client = self._clients[threading.get_ident()] = HttpClient(self._access, pause=self._pause)
        meter, size = _ShareOfProgress(self._progress, self._stopping), sum(one.size for one in group)
        try:
            while waiting := [one for one in group if one.outcome is None]:
                with self._limit.take_turn() as limit:
                    meter.start("", size)
                    try:
                        self._run_once(waiting, client, meter)
                    except Unavailable as error:
                        if error.code != "SlowDown" or limit == 1 or size > LARGE_BYTES:
                            raise
                        self._limit.lower_to(limit // 2)
        except OSError:
            client.close()  # a response may be partly read
            raise
        finally:
            self._progress.add(size - meter.counted)

    def _run_once(self, group: list[_Transfer], client: HttpClient, meter: ProgressMeter) -> None:
        share = meter if len(group) == 1 else _ShareOfProgress(ProgressMeter(None), self._stopping)
        try:
            for index, result in self._batcher.run(client, [one.step(client, share) for one in group]):
                if isinstance(result, TrilithError) and not affects_one_object(result):
                    raise result
                group[index].outcome = result if isinstance(result, TrilithError) else (result,)
        except TrilithError as error:
            if not affects_one_object(error):
                raise
            for one in group:  # an entire batch has failed
                one.outcome = one.outcome or error

    def _pause(self, seconds: float) -> None:
        if self._stopping.wait(seconds):
            raise _Stopped

    def _record_all(self) -> None:
        self._start_group()
        while self._submitted:
            self._record_oldest()

    def _record_oldest(self) -> None:
        group, future = self._submitted[0]
        while not future.done():
            wait([future], 0.5)  # short waits, because Windows delays Ctrl-C
        future.result()
        self._submitted.popleft()
        self._record(group)

    def _record(self, group: list[_Transfer]) -> None:
        for one in group:
            if isinstance(one.outcome, TrilithError):
                self.skipped.errors[one.name] = one.outcome.with_traceback(None)  # its frames hold the batch
            elif one.outcome is not None:
                one.record(*one.outcome)

    def _stop(self) -> None:
        """End the threads, and record the transfers that have succeeded meanwhile."""
        self._stopping.set()
        self._pool.shutdown(wait=False, cancel_futures=True)
        for client in [*self._clients.values()]:
            client.interrupt()
        self._pool.shutdown()
        for client in self._clients.values():
            client.close()
        for group, _ in self._submitted:
            self._record([one for one in group if isinstance(one.outcome, tuple)])


def delete_objects(
    transfers: Transfers, bucket: str, keys: Sequence[str], record: Callable[[str], object], *, bypass: bool = False
) -> None:
    """Submit the deletion of objects, and later call `record` with each key that was deleted."""

    def delete(some: Sequence[str], client: HttpClient, _: object) -> Steps[tuple[list[Name], SkippedObjects]]:
        def skip(name: Name, error: Refused) -> None:
            with refused.skip_on_error(str(name)):
                raise error

        yield from ()  # a transaction is cheaper than a batch
        refused = SkippedObjects()
        return [*remove_objects(client, (Name(bucket, key) for key in some), bypass=bypass, on_refused=skip)], refused

    def record_some(result: tuple[list[Name], SkippedObjects]) -> None:
        transfers.skipped.errors |= result[1].errors
        for name in result[0]:
            record(name.key)

    transfers.expect(f"deleting in {bucket}", len(keys), len(keys))
    for some in batched(keys, OPERATIONS_MAX, strict=False):
        name = f"{bucket}/{some[0]}" + (f" to {some[-1]}" if len(some) > 1 else "")
        transfers.submit(name, len(some), partial(delete, some), record_some, may_group=False)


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
