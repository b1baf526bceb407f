"""A marker file that prevents a corrupt database from being opened again.

Without the marker, a restarted supervisor would start the member again, and the member could serve corrupt rows until
it detects them again. The file is in the database's folder, and is removed with it when the member is replaced or
repaired.

Two findings write no marker. One is rows that differ while no set hash has a majority, because that verdict is
uncertain. The other is corruption that prevents opening the journal or a large database, because every start finds it
again.
"""

import contextlib
from pathlib import Path

from cluster.disk import write_file
from cluster.errors import Corrupt
from cluster.tasks import leaf_exceptions

FILE = "condemned"

CORRUPTION_CODES = frozenset({"RowRot", "StoreRot", "SetHashWrong"})
"""The error codes that mean that a database is corrupt and must be quarantined.

The journal needs no quarantine, because each read of it verifies what it returns.
"""


def quarantine(store: Path, why: str) -> None:
    """Quarantine the database in the folder `store`, with `why` as the reason. Blocks. Does nothing if the write
    fails."""
    with contextlib.suppress(OSError):
        write_file(store / FILE, why.encode())


def quarantine_if_corrupt(store: Path, failures: BaseException) -> None:
    """Quarantine the database if corrupt rows caused any of these failures."""
    for cause in (error.__cause__ for error in leaf_exceptions(failures)):
        if isinstance(cause, Corrupt) and cause.code in CORRUPTION_CODES:
            quarantine(store, str(cause))
            return


def is_quarantined(store: Path) -> bool:
    return (store / FILE).exists()


def quarantine_reason(store: Path) -> str:
    """Return the reason why a database is quarantined, or the empty string if it is not quarantined."""
    if not is_quarantined(store):
        return ""
    return (store / FILE).read_text(errors="replace").strip("\0") or "the database is corrupt"


def raise_if_quarantined(store: Path) -> None:
    """Check that a database is not quarantined, and raise Corrupt (StoreCondemned) if it is."""
    if why := quarantine_reason(store):
        raise Corrupt(
            "StoreCondemned", f"{why} (found earlier; the database is quarantined by the file {store / FILE})"
        )
