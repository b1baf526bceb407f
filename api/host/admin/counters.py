"""Compares the reference counts and usage counters of the metadata with the rows that they count."""

import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import lmdb
import msgspec

from api.client.progress import ProgressMeter
from api.client.terminal import exit_on_error, print_json, print_message
from api.host.admin.check_meter import open_check_meter
from api.host.admin.saving import save_metadata_snapshot
from cluster.config import FILE_NAME, Config, load
from cluster.linux import fcntl
from metaraft.check.references import find_wrong_counters
from metaraft.protocol.check import WrongCounters
from metaraft.rows.lmdb import LmdbReader
from metaraft.snapshot.snapshot_file import choose_temporary_folder, open_snapshot

_ROWS_PER_STEP = 10_000
_EXIT_TIMEOUT_S = 10.0


class _CountingReader(LmdbReader):
    """An LMDB reader that reports the number of scanned rows to a progress meter."""

    def __init__(self, txn: lmdb.Transaction[bytes], progress: ProgressMeter) -> None:
        super().__init__(txn)
        self._progress = progress

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for number, row in enumerate(super().scan(start, stop), 1):
            if not number % _ROWS_PER_STEP:
                self._progress.add(_ROWS_PER_STEP)
            yield row


def compare_counters(config: Config) -> WrongCounters | None:
    """Check the reference counts and usage counters in a temporary metadata snapshot, and return the wrong ones.

    The snapshot is saved in the cluster's log folder. If the check cannot run, print the error and return None.
    """
    # Run the comparison in a child process: a corrupt page can crash LMDB, and the replica check must still run.
    line = [sys.executable, "-P", "-m", __name__, config.base]
    with subprocess.Popen(line, stdout=subprocess.PIPE) as child:  # noqa: S603 - runs this same module
        try:
            output, _ = child.communicate()
        finally:
            _stop_child(child)
    if child.returncode < 0:
        print_message(f"trilith: the process that read the metadata was killed by signal {-child.returncode}")
    return None if child.returncode else msgspec.json.decode(output, type=WrongCounters)


def _stop_child(child: subprocess.Popen[bytes]) -> None:
    """Stop the child process if it is still running.

    The child first gets time to delete its snapshot, which is as large as the database.
    """
    try:
        with suppress(subprocess.TimeoutExpired):
            child.send_signal(signal.SIGINT)
            child.wait(_EXIT_TIMEOUT_S)
    finally:
        child.kill()


@exit_on_error()
def main(folder: str) -> None:
    """Save a metadata snapshot, compare its counters, and print the result as JSON. Runs in the child process."""
    config = load(Path(folder, FILE_NAME))
    logs = Path(config.home, config.run)
    with ExitStack() as opened:
        if (snapshot_folder := choose_temporary_folder(logs, Path(config.base))) != logs:
            snapshot_folder = Path(
                opened.enter_context(tempfile.TemporaryDirectory(prefix="trilith-check-", dir=snapshot_folder))
            )
        file = snapshot_folder / "check.snapshot"
        # All runs of the check use the same file name, under a lock, so the next run overwrites the file that a killed
        # run left behind.
        with (
            (config.path(config.run) / "check.lock").open("a") as lock,
            open_check_meter(print_message, in_bytes=True) as progress,
        ):
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                print_message("waiting for another check, which is copying the metadata")
                fcntl.flock(lock, fcntl.LOCK_EX)
            save_metadata_snapshot(config, file, progress, replace=True)
            txn = opened.enter_context(open_snapshot(file))
            file.unlink()  # the file stays readable until it is closed
        with open_check_meter(print_message) as progress:
            progress.start("metadata rows checked", None)
            found = find_wrong_counters(_CountingReader(txn, progress))
    print_json(found)


if __name__ == "__main__":
    main(sys.argv[1])
