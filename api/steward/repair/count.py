"""Sums up what the chunks need. Pure."""

from collections import Counter
from collections.abc import Set
from dataclasses import dataclass, field

from api.data.chunk_rows import Place
from api.steward.repair.located import Located
from api.steward.repair.replica_plan import ChunkPlan


@dataclass(slots=True)
class Count:
    """The result of a check of all chunks.

    `short` counts the chunks that lack replicas or fragments, and `lost` those of them that cannot be read. `by_spare`
    counts the short chunks by how many more files they may lose, and `names` lists the first `remembered_max` of each
    group. `missing` is the number and the bytes of the files to make for short chunks. `moving` is the same for files
    that belong on another disk. `surplus` counts the files to drop, and `crowded` the chunks with too many files on one
    host or drive. `fragile` counts the readable stripes that would not survive the loss of a zone.
    """

    remembered_max: int
    chunks: int = 0
    lost: int = 0
    by_spare: Counter[int] = field(default_factory=Counter)
    names: dict[int, list[Place]] = field(default_factory=dict)
    missing: tuple[int, int] = (0, 0)
    moving: tuple[int, int] = (0, 0)
    surplus: int = 0
    crowded: int = 0
    fragile: int = 0
    garbage_bytes: int = 0
    draining: dict[bytes, int] = field(default_factory=dict)

    @property
    def short(self) -> int:
        """The number of chunks that are not whole."""
        return self.by_spare.total()

    @property
    def to_do(self) -> int:
        """How much work is left for a further pass. Lost chunks do not count, because they cannot be repaired."""
        return self.short - self.lost + self.moving[0] + self.surplus

    def add(self, one: Located, plan: ChunkPlan, absent: Set[bytes]) -> None:
        """Count a chunk."""
        self.chunks += 1
        files = size = 0
        if plan.missing and one.confirmed().state != "lost":
            files = plan.missing
            size = sum(file.size * wanted.missing for file, wanted in zip(one.chunk.files, plan.files, strict=True))
        if not plan.lacking:
            self.moving = (self.moving[0] + files, self.moving[1] + size)
            self.surplus += plan.surplus if plan.is_confirmed(file.confirmed for file in one.files) else 0
            return
        self.missing = (self.missing[0] + files, self.missing[1] + size)
        self.lost += one.expected().state == "lost"
        spare = max(0, one.expected(absent).spare)
        self.by_spare[spare] += 1
        if self.by_spare[spare] <= self.remembered_max:
            self.names.setdefault(spare, []).append(one.chunk.place)
