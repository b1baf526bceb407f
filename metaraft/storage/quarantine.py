"""A marker file that stops a corrupt database from being opened again.

Without it, a restarted supervisor would start the member again, and it could serve corrupt rows until they are detected
again. The file is in the database's folder and goes with it when the member is replaced or repaired.
"""

import contextlib
from pathlib import Path

from cluster.disk import write_file
from cluster.errors import Corrupt
from cluster.tasks import leaves

FILE = "condemned"

CORRUPTION_CODES = frozenset({"RowRot", "StoreRot", "SetHashWrong"})
"""Error codes of corrupt rows. (The journal needs no marker: each read of it verifies what it returns.)"""


def quarantine(store: Path, why: str) -> None:
    """Quarantine the database in this folder. Blocking; does nothing if the disk takes no more."""
    with contextlib.suppress(OSError):
        write_file(store / FILE, why.encode())


def quarantine_if_corrupt(store: Path, failures: BaseException) -> None:
    """Quarantine the database if corrupt rows caused any of these failures."""
    for cause in (error.__cause__ for error in leaves(failures)):
        if isinstance(cause, Corrupt) and cause.code in CORRUPTION_CODES:
            quarantine(store, str(cause))
            return


def is_quarantined(store: Path) -> bool:
    return (store / FILE).exists()


def quarantine_reason(store: Path) -> str:
    """Why a database is quarantined; empty if it is not."""
    if not is_quarantined(store):
        return ""
    return (store / FILE).read_text(errors="replace").strip("\0") or "the database is corrupt"


def refuse_quarantined(store: Path) -> None:
    """Raises Corrupt (StoreCondemned) for a database that is quarantined."""
    if why := quarantine_reason(store):
        raise Corrupt("StoreCondemned", f"{why} (found earlier; the database is quarantined by {store / FILE})")
