"""What the stewards store of their scans of the chunks (`metaraft.protocol.model.Scan`). Pure."""

import msgspec

from metaraft.protocol.model import Scheme


class Tally(msgspec.Struct, array_like=True):
    """What a scan has found and done in some chunks.

    * `chunks` counts the chunks that it has read. It has `made` files of `made_bytes`.
    * `by_spare` counts the short chunks, which lack replicas or fragments, by how many more files they may lose.
      `names` lists the first chunks of each group. `lost` counts the short chunks that cannot be read.
    * `missing` and `missing_bytes` count the files to make for short chunks. `moving` and `moving_bytes` count the
      files that belong on another disk, and `surplus` the files to drop.
    * `unanswered` has the disks whose daemons did not say which files they have.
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

    @property
    def short(self) -> int:
        """The number of chunks that are not whole."""
        return sum(self.by_spare.values())

    @property
    def to_do(self) -> int:
        """How much work is left for an additional scan. Lost chunks do not count, because they cannot be repaired."""
        return self.short - self.lost + self.moving + self.surplus


class SliceScan(msgspec.Struct, array_like=True):
    """The progress of the scan numbered `scan` in the slice `number`, or in all chunks if that is None. All work up to
    `cursor` is committed. The cursor is None at the end."""

    number: int | None
    scan: int
    cursor: bytes | None = b""
    tally: Tally = msgspec.field(default_factory=Tally)
