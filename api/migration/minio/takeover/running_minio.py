"""Detects a MinIO that still runs on the drives of a takeover. What it stored after the copy would not be served.

MinIO holds no lock on its drives. It shows only as a process, or by its changes to its temporary folder.
"""

import contextlib
import fcntl
import os
import time
from collections.abc import Sequence
from pathlib import Path

from api.client.terminal import print_message
from api.migration.minio.drives.layout import FORMAT_FILE
from api.migration.minio.server.ranges import expand_ranges
from cluster.errors import Refused
from cluster.local.takeover import minio_activity_times

STOP_MINIO_ADVICE = "Stop MinIO, and start Trilith again"

QUIET_S = 75
"""How long a running MinIO may leave its temporary folder unchanged, with a margin. An idle one tests its drives every
15 s. One that serves reads skips that test, but its scanner saves its state every minute."""


def wait_for_previous_pod(drives: Sequence[Path]) -> None:
    """In Kubernetes, wait until MinIO has not used the drives for `QUIET_S`. Elsewhere, return at once.

    By default, a deployment starts the new pod while the old one still runs, and its processes are not visible.
    """
    if "KUBERNETES_SERVICE_HOST" not in os.environ or not (stamps := minio_activity_times(drives)):
        return
    left_s = QUIET_S - max(0, time.time() - stamps[-1] / 1e9)
    if left_s > 0:
        print_message(
            f"waiting until MinIO has not used the volume for {QUIET_S} s; if its pod keeps running, stop that pod"
        )
    while left_s > 0:
        time.sleep(1)
        before, stamps = stamps, minio_activity_times(drives)
        left_s = left_s - 1 if stamps == before else QUIET_S


def require_minio_stopped(drives: Sequence[Path]) -> None:
    """Check that no MinIO is running on the drives, and raise Refused (MinioChanged) if one is detected.

    Processes in other containers are not visible, but the releases with the `fs` layout hold a file lock.
    """
    with (drives[0] / FORMAT_FILE).open("rb") as file, contextlib.suppress(OSError):  # locks may be unsupported
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused("MinioChanged", f"MinIO is still running on these folders. {STOP_MINIO_ADVICE}") from None
    for process in Path("/proc").glob("[0-9]*"):
        if _is_minio_on_drives(process, drives):
            raise Refused(
                "MinioChanged",
                f"MinIO is still running on these folders, as process {process.name}. {STOP_MINIO_ADVICE}",
            )


def _is_minio_on_drives(process: Path, drives: Sequence[Path]) -> bool:
    """Return whether a process is a MinIO server whose command line includes one of the drives."""
    with contextlib.suppress(OSError, Refused):
        executable, *arguments = os.fsdecode((process / "cmdline").read_bytes()).split("\0")
        if Path(executable).name.startswith(("minio", "silo")) and "server" in arguments:
            names = (name for word in filter(None, arguments) for name in expand_ranges(word))
            seen = (process / (f"root{name}" if name.startswith("/") else f"cwd/{name}") for name in names)
            return any(folder.exists() and any(map(folder.samefile, drives)) for folder in seen)
    return False
