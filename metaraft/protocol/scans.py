"""The progress and the results that the stewards store during a repair scan of the chunks
(`metaraft.protocol.model.RepairScan`). Does no I/O."""

from typing import ClassVar

import msgspec

from metaraft.protocol.model import OUTAGES_LEVEL, Scheme


class ScanTally(msgspec.Struct, array_like=True):
    """The counters of what a repair scan has found and done in a set of chunks.

    * `chunks` counts the chunks that the scan has read. `made` and `made_bytes` count the files that it has created.
    * `by_spare` counts the under-replicated chunks, by how many more files they can lose. `names` lists the first
      chunks of each group. `lost` counts the under-replicated chunks that cannot be read.
    * `missing` and `missing_bytes` count the files to create for under-replicated chunks. `moving` and `moving_bytes`
      count the files that belong on another disk, and `surplus` the files to drop.
    * `unanswered` has the disks whose daemons did not report which files they have.
    * `tolerant` counts the chunks that are not fragile even without the disks in the scan's `outages`, if it has any.
    * The other fields are as in `RepairProgress`.
    """

    chunks: int = 0
    made: int = 0
    made_bytes: int = 0
    by_spare: dict[int, int] = {}
    names: dict[int, list[tuple[Scheme, bytes]]] = {}
    lost: int = 0
    missing: int = 0
    missing_bytes: int = 0
    moving: int = 0
    moving_bytes: int = 0
    surplus: int = 0
    unanswered: list[bytes] = []
    crowded: int = 0
    fragile: int = 0
    garbage_bytes: int = 0
    draining: dict[bytes, int] = {}
    tolerant: int = 0

    added: ClassVar = {"tolerant": OUTAGES_LEVEL}

    @property
    def under_replicated(self) -> int:
        """The number of chunks that lack replicas or fragments."""
        return sum(self.by_spare.values())

    @property
    def remaining_repair_work(self) -> int:
        """The amount of repair work that is left for the next scan. Lost chunks do not count, because they cannot be
        repaired."""
        return self.under_replicated - self.lost + self.moving + self.surplus


class SliceScan(msgspec.Struct, array_like=True):
    """The progress of the repair scan number `scan` in the slice (range of chunk ids) `number`, or in all chunks if
    `number` is None. All work up to `cursor` is committed. The cursor is None when the slice is finished."""

    number: int | None
    scan: int
    cursor: bytes | None = b""
    tally: ScanTally = msgspec.field(default_factory=ScanTally)
