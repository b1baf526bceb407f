"""Handles crashes of a member's process (SIGSEGV, SIGBUS, SIGABRT), by checking the database at the next start.

A corrupt database can cause such a crash, because LMDB follows any offset in a page. A single flipped bit in memory can
cause one too.

* The crashing process itself writes a marker file into its folder (`faulthandler`), so this works with any supervisor.
* If a member finds a marker at startup, a child process first opens the database and reads all rows. If the child finds
  corruption, or crashes too, the database is quarantined. So no member votes or serves with the data that crashed it.
* If all rows are valid, the member starts. A single crash does not cost the cluster a member.
* If the member also crashed less than `REPEATED_CRASH_WINDOW_S` earlier, it does not start, and the supervisor gets the
  reason. The database is not quarantined in this case, because a bug in Trilith would then disable all members.
* On a copy-on-write file system (`metaraft.storage.filesystem`), a full disk causes SIGBUS. The member then waits for
  free space, and the crash does not count.
"""

import contextlib
import faulthandler
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path

from cluster.disk import allocate, free_bytes
from cluster.errors import Unavailable
from cluster.exit_codes import RoleExit
from cluster.limits import MIB
from cluster.log import get_logger
from cluster.process import CRASH_SIGNALS, make_parent_death_hook
from metaraft.storage.filesystem import describe_full_disk_risk
from metaraft.storage.quarantine import is_quarantined, quarantine

MARKER_FILE = "crashed"
PREVIOUS_MARKER_FILE = "crashed.before"

REPEATED_CRASH_WINDOW_S = 3600.0
"""The time window for repeated crashes. A member that crashes twice within it does not start again."""


_SIGNAL_NAMES = {(signal.strsignal(number) or number.name).lower(): number.name for number in CRASH_SIGNALS}
_FATAL = "Fatal Python error:"
_BYTES_MAX = 16 * 1024

_FREE_BYTES_MIN = 64 * MIB
"""The free space that a member needs to restart after a full disk crashed it. This is twice what it preallocates at
startup."""

_log = get_logger("metaraft")


def enable_crash_marker(folder: Path) -> None:
    """Make any later crash of this process write a marker file into `folder`. Do nothing if the file cannot be
    created."""
    with contextlib.suppress(OSError):
        marker = (folder / MARKER_FILE).open("wb", buffering=0)
        faulthandler.enable(marker)
        # Reserves the space for the crash marker file now, because the disk may be full at the time of a crash.
        allocate(marker.fileno(), 0, _BYTES_MAX)


def check_last_crash(folder: Path, store: Path, check: Sequence[str], advice: str) -> int:
    """Check the database if the member crashed last time. Return 0 if the member may start, otherwise an exit code.

    The reason for an exit code is logged. `check` is a command that reads all rows and logs any damage that it finds.
    Blocks, and must run in the main thread. Raises Unavailable (NoSpace) if the disk that caused the crash is still
    full, and OSError if the drive fails or is read-only.
    """
    marker, before = folder / MARKER_FILE, folder / PREVIOUS_MARKER_FILE
    text = _read_marker(marker)
    if not text.startswith(_FATAL):  # no crash was recorded: the marker is empty or damaged
        return RoleExit.DONE
    marker.open("r+b").close()  # raises on a read-only drive, where the member skips this check and only serves reads
    name = _parse_signal_name(text)
    full_disk_reason = name == signal.SIGBUS.name and describe_full_disk_risk(folder)
    if full_disk_reason and free_bytes(folder) < _FREE_BYTES_MIN:
        message = (
            f"this member crashed because the disk of {folder} was full ({full_disk_reason}); "
            "it starts once there is free space"
        )
        raise Unavailable("NoSpace", message)
    _log.error(
        "crashed",
        reason=f"this member was killed by {name}; its database is checked before it starts again",
        stack=text,
    )
    # The subprocess is safe to run, because it is Trilith's own command.
    code = subprocess.run(check, check=False, preexec_fn=make_parent_death_hook()).returncode  # noqa: S603
    if code == RoleExit.CONFIG:
        # No database to check: the normal startup reports the missing database, or installs a snapshot.
        return RoleExit.DONE
    if code > 0:
        return code
    if -code in CRASH_SIGNALS:
        died = signal.Signals(-code).name
        why = f"the member was killed by {name}, and the process that then checked its database was killed by {died}"
        quarantine(store, why)
        if is_quarantined(store):
            return RoleExit.DONE  # the normal startup reports that the database is quarantined
        _log.critical("quarantine_failed", reason=f"{why}; the database could not be quarantined. {advice}")
        return RoleExit.DISK
    if code < 0:
        _log.error("check_failed", reason=f"the database check was killed by signal {-code}")
        return RoleExit.INTERNAL
    again = (
        not full_disk_reason
        and before.exists()
        and abs(marker.stat().st_mtime - before.stat().st_mtime) < REPEATED_CRASH_WINDOW_S
    )
    marker.replace(before)
    if again:
        reason = (
            f"this member was killed by {name}, the second time within {REPEATED_CRASH_WINDOW_S:.0f} s, "
            "although its database is intact"
        )
        _log.critical("crashed_again", reason=f"{reason}. {advice}")
        return RoleExit.DISK
    return RoleExit.DONE


def _read_marker(marker: Path) -> str:
    try:
        with marker.open("rb") as file:
            return file.read(_BYTES_MAX).rstrip(b"\0").decode(errors="replace")
    except FileNotFoundError:
        return ""


def _parse_signal_name(text: str) -> str:
    """Return the name of the signal that the first line of a crash marker describes."""
    words = text.partition("\n")[0].removeprefix(_FATAL).strip()
    return _SIGNAL_NAMES.get(words.lower(), words)
