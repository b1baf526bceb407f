"""Handles crashes of a member's own process (SIGSEGV, SIGBUS, SIGABRT): what its next start does about the last one.

A corrupt database can cause them, because LMDB follows any offset in a page; so can a single flipped bit in memory.

* The dying process itself writes a marker into its folder (`faulthandler`), whatever started it and will restart it.
* A start that finds a marker first has another process open the database and read all rows. If that finds corruption,
  or crashes too, the database is quarantined. So no member votes or serves with what killed it.
* If all rows are valid the member starts: a single crash costs no member.
* If it crashed before, less than `SOON_S` ago, it does not start, and the supervisor gets the reason. The database is
  not quarantined for that: a bug in the program would end all members so.
* On a copy-on-write file system (`metaraft.storage.filesystem`) a full disk causes SIGBUS: the member waits, and the
  crash does not count.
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
from cluster.process import FAULTS, end_with_parent
from metaraft.storage.filesystem import unsafe_when_full
from metaraft.storage.quarantine import is_quarantined, quarantine

FILE = "crashed"
BEFORE = "crashed.before"

SOON_S = 3600.0
"""Two crashes within this time are no coincidence."""


_NAMES = {(signal.strsignal(number) or number.name).lower(): number.name for number in FAULTS}
_FATAL = "Fatal Python error:"
_BYTES_MAX = 16 * 1024

_FREE_BYTES_MIN = 64 * MIB
"""Twice what a member preallocates at its start."""

_log = get_logger("metaraft")


def note_crash(folder: Path) -> None:
    """From now on a crash of this process leaves a marker in this folder, if the disk takes a file."""
    with contextlib.suppress(OSError):
        note = (folder / FILE).open("wb", buffering=0)
        faulthandler.enable(note)
        allocate(note.fileno(), 0, _BYTES_MAX)  # the disk may be full at the crash


def check_last_crash(folder: Path, store: Path, check: Sequence[str], advice: str) -> int:
    """Decide by the marker in a folder whether its member may start: 0, or an exit code, with the reason logged.
    `check` is a command that reads all rows and logs its findings. For the main thread; blocking. Raises Unavailable
    (NoSpace), OSError."""
    note, before = folder / FILE, folder / BEFORE
    text = _text(note)
    if not text.startswith(_FATAL):  # empty, or damaged
        return RoleExit.DONE
    note.open("r+b").close()  # on a read-only drive nothing can be decided, and the member only serves reads
    name = _signal_name(text)
    no_room = name == signal.SIGBUS.name and unsafe_when_full(folder)
    if no_room and free_bytes(folder) < _FREE_BYTES_MIN:
        message = f"the disk of {folder} was full and killed this member ({no_room}); it starts once there is space"
        raise Unavailable("NoSpace", message)
    _log.error("crashed", reason=f"this member was killed by {name}; all rows are read before it starts", stack=text)
    code = subprocess.run(check, check=False, preexec_fn=end_with_parent()).returncode  # noqa: S603 - ourselves
    if code == RoleExit.CONFIG:
        return RoleExit.DONE  # there is no database: the start itself reports that, or installs a snapshot
    if code > 0:
        return code
    if -code in FAULTS:
        died = signal.Signals(-code).name
        why = f"the member was killed by {name}, and then the process that read all its rows by {died}"
        quarantine(store, why)
        if is_quarantined(store):
            return RoleExit.DONE  # the start itself reports the quarantine
        _log.critical("quarantine_failed", reason=f"{why}; the database could not be quarantined. {advice}")
        return RoleExit.DISK
    if code < 0:
        _log.error("check_failed", reason=f"the check of all rows was killed by signal {-code}")
        return RoleExit.INTERNAL
    again = not no_room and before.exists() and abs(note.stat().st_mtime - before.stat().st_mtime) < SOON_S
    note.replace(before)
    if again:
        reason = f"this member was killed by {name}, the second time within {SOON_S:.0f} s, though all rows are valid"
        _log.critical("crashed_again", reason=f"{reason}. {advice}")
        return RoleExit.DISK
    return RoleExit.DONE


def _text(note: Path) -> str:
    try:
        with note.open("rb") as file:
            return file.read(_BYTES_MAX).rstrip(b"\0").decode(errors="replace")
    except FileNotFoundError:
        return ""


def _signal_name(text: str) -> str:
    """The signal that the first line of a marker describes."""
    words = text.partition("\n")[0].removeprefix(_FATAL).strip()
    return _NAMES.get(words.lower(), words)
