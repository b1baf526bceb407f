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

from api.client.progress import Meter
from api.client.terminal import print_json, reporting_errors, say
from api.host.admin.check_meter import check_meter
from api.host.admin.saving import save_snapshot
from cluster.config import FILE_NAME, Config, load
from cluster.linux import fcntl
from metaraft.check.references import compare
from metaraft.protocol.check import WrongCounters
from metaraft.rows.lmdb import LmdbReader
from metaraft.snapshot.snapshot_file import open_snapshot, roomy_folder

_ROWS_PER_STEP = 10_000
_END_S = 10.0


class _CountingReader(LmdbReader):
    """Shows the progress of long scans."""

    def __init__(self, txn: "lmdb.Transaction[bytes]", progress: Meter) -> None:
        super().__init__(txn)
        self._progress = progress

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for number, row in enumerate(super().scan(start, stop), 1):
            if not number % _ROWS_PER_STEP:
                self._progress.add(_ROWS_PER_STEP)
            yield row


def compare_counters(config: Config) -> WrongCounters | None:
    """Compare the counters in a temporary snapshot, which is saved in the folder of the cluster's logs. If that fails,
    print the error and return None."""
    # In a child process: a corrupt page can crash LMDB, and the check of the replicas must still run.
    line = [sys.executable, "-P", "-m", __name__, config.base]
    with subprocess.Popen(line, stdout=subprocess.PIPE) as child:  # noqa: S603 - ourselves
        try:
            output, _ = child.communicate()
        finally:
            _interrupt(child)
    if child.returncode < 0:
        say(f"trilith: the process that read the metadata was ended by signal {-child.returncode}")
    return None if child.returncode else msgspec.json.decode(output, type=WrongCounters)


def _interrupt(child: subprocess.Popen[bytes]) -> None:
    """End a child that still runs. It gets time to remove its snapshot, which is as large as the database."""
    try:
        with suppress(subprocess.TimeoutExpired):
            child.send_signal(signal.SIGINT)
            child.wait(_END_S)
    finally:
        child.kill()


@reporting_errors()
def main(folder: str) -> None:
    """The child process, which prints the result as JSON."""
    config = load(Path(folder, FILE_NAME))
    logs = Path(config.home, config.run)
    with ExitStack() as opened:
        if (roomy := roomy_folder(logs, Path(config.base))) != logs:
            roomy = Path(opened.enter_context(tempfile.TemporaryDirectory(prefix="trilith-check-", dir=roomy)))
        file = roomy / "check.snapshot"
        # All checks use one file name, one after the other. So the next check replaces what a killed one has left.
        with (config.path(config.run) / "check.lock").open("a") as lock, check_meter(say, in_bytes=True) as progress:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                say("waiting for another check, which is copying the metadata")
                fcntl.flock(lock, fcntl.LOCK_EX)
            save_snapshot(config, file, progress, replace=True)
            txn = opened.enter_context(open_snapshot(file))
            file.unlink()  # the file stays readable until it is closed
        with check_meter(say) as progress:
            progress.start("rows compared for references", None)
            found = compare(_CountingReader(txn, progress))
    print_json(found)


if __name__ == "__main__":
    main(sys.argv[1])
