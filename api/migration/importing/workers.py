"""The worker threads that copy keys. They are daemon threads, so Ctrl-C stops the command immediately, even in the
middle of a large object."""

import contextlib
import queue
import threading
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import batched

from api.client.s3 import S3Client
from api.migration.importing.transfer import WorkerClients

_WAITING_PER_THREAD = 4
_BATCH_KEYS = 1000

type Job = Callable[[WorkerClients], None]


class Workers:
    """A thread pool with a bounded job queue, in which each thread has its own S3 clients. After a job raises an error,
    no other job runs until `reset` is called."""

    def __init__(
        self, count: int, source: Callable[[], S3Client], target: Callable[[], S3Client], large_count: int = 0
    ) -> None:
        """Start `count` threads. If `large_count` is given, at most that many threads run large jobs concurrently."""
        self._large = threading.Semaphore(large_count or count)
        self._jobs: queue.Queue[Job | None] = queue.Queue(max(count, (large_count or count) * _WAITING_PER_THREAD))
        self._error: Exception | None = None
        self._count = count
        for _ in range(count):
            stores = WorkerClients(source(), source(), target())
            threading.Thread(target=self._run_worker, args=(stores,), daemon=True).start()

    def submit(self, job: Job) -> None:
        """Queue a job, and wait while the queue is full. If an earlier job has failed, raise its error instead."""
        self._raise_job_error()
        self._jobs.put(job)

    def submit_large_job(self, job: Job) -> None:
        """Queue a job that needs large buffers in this process and in the cluster. Only a limited number of such jobs
        run concurrently."""

        def limited(stores: WorkerClients) -> None:
            with self._large:
                if self._error is None:
                    job(stores)

        self.submit(limited)

    def map[T](self, function: Callable[[WorkerClients, str], T], keys: Iterable[str]) -> Iterator[tuple[str, T]]:
        """Run `function` for each key in parallel, and yield each key with its result, in order. Raises the error of
        the first job that fails."""
        results: dict[str, T] = {}

        def run(key: str, stores: WorkerClients) -> None:
            results[key] = function(stores, key)

        for batch in batched(keys, _BATCH_KEYS, strict=False):
            for key in batch:
                self.submit(partial(run, key))
            self.wait()
            yield from ((key, results.pop(key)) for key in batch)

    def wait(self) -> None:
        """Wait until all jobs are done. If a job has failed, raises its error."""
        self._jobs.join()
        self._raise_job_error()

    def reset(self) -> None:
        """Wait for the remaining jobs after a failure, and clear the stored error so that new jobs can run."""
        self._jobs.join()
        self._error = None

    def close(self) -> None:
        """Discard the queued jobs. Each thread finishes its current job, closes its clients and exits."""
        self._error = InterruptedError()
        with contextlib.suppress(queue.Empty):
            while True:
                self._jobs.get_nowait()
        for _ in range(self._count):
            self._jobs.put(None)

    def _raise_job_error(self) -> None:
        if self._error is not None:
            raise self._error

    def _run_worker(self, stores: WorkerClients) -> None:
        while (job := self._jobs.get()) is not None:
            try:
                if self._error is None:
                    job(stores)
            except Exception as error:  # noqa: BLE001 - re-raised in the main thread
                self._error = error
            finally:
                self._jobs.task_done()
        for client in (stores.source, stores.extra, stores.target):
            client.close()
