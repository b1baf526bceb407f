"""Finds out whether a run can be restored."""

from pathlib import Path

import msgspec

from api.backup.catalog import Catalog
from api.backup.destination import Destination, Loss, Run
from api.backup.saved import NAMED_MAX, loss_of, open_rows


class Verdict(msgspec.Struct, frozen=True):
    """What a restore of `run` would lose. The chunks were `read`, or only found. `damaged` describes files."""

    run: Run
    read: bool
    lost: Loss
    damaged: list[str]


def verify_content(destination: Destination, run: Run, metadata: Path, *, read: bool) -> Verdict:
    """Look for all chunks of a run, whose verified backup file is `metadata`. Raises as `Destination`."""
    catalog = Catalog(destination)
    selection = catalog.select(destination.chunk_ids(run))
    damaged = catalog.damaged[:NAMED_MAX]

    def note(pack: str) -> None:
        if len(damaged) < NAMED_MAX:
            damaged.append(f"{pack} of {destination.name} has chunks that cannot be read")

    if read:
        catalog.find_damaged(selection, note)
    with open_rows(metadata) as rows:
        return Verdict(run, read, loss_of(rows, selection.missing, destination.scratch), damaged)
