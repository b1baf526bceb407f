"""Flags this host's disks as possibly having under-replicated chunks, after a process may have exited without reporting
missing replicas (`chunkd.under_replicated_flag`).

The supervisor tells a restarted API process that it has crashed, and that process tells the daemons. The crash of a
host shows in the pid files that it leaves behind. The flag covers the remaining cases: an API process that stops while
no daemon responds, and a supervisor that exits before it has restarted a crashed API process.
"""

from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from cluster.config import Config
from cluster.disk import write_file
from cluster.tasks import move_on_after_unfrozen_time
from cluster.twin_files import has_format_file

UNDER_REPLICATED_FLAG_NAME = "short"


async def flag_disks_under_replicated(config: Config, wait_s: float) -> None:
    """Create the under-replicated flag file on each disk of this host, waiting at most `wait_s` for slow disks."""
    with move_on_after_unfrozen_time(wait_s):
        async with trio.open_nursery() as nursery:
            for folder in dict.fromkeys(config.path(node.directory) for node in config.chunkd):
                nursery.start_soon(
                    partial(trio.to_thread.run_sync, _write_under_replicated_flag, folder, abandon_on_cancel=True)
                )


def _write_under_replicated_flag(folder: Path) -> None:
    with suppress(OSError):
        if has_format_file(folder):
            write_file(folder / UNDER_REPLICATED_FLAG_NAME, b"")
