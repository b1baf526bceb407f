"""The database as one long read transaction sees it, to be copied while commits continue."""

from pathlib import Path

import lmdb

from cluster.disk import Disk
from cluster.errors import Unavailable
from cluster.limits import MAP_PERCENT_MAX, Limits
from metaraft.rows.lmdb import LmdbReader, errors, tree_bytes, used_bytes
from metaraft.storage.inspect import read_stored


class FrozenDatabase:
    """`stored` says what the rows stand for, and `size` is the length of their copy."""

    def __init__(self, env: lmdb.Environment, txn: "lmdb.Transaction[bytes]", directory: Path, limits: Limits) -> None:
        self.stored = read_stored(LmdbReader(txn), directory)
        self.size = tree_bytes(txn)
        self._env = env
        self._txn = txn
        self._directory = directory
        self._limits = limits
        self._used_at_start = used_bytes(env)

    def copy_into(self, descriptor: int) -> None:
        """Write a compact copy into a file or pipe, with the same bytes each time. Blocking. Raises Corrupt (StoreRot),
        OSError."""
        with errors(self._directory):
            self._env.copyfd(descriptor, compact=True, txn=self._txn)

    def require_room(self) -> None:
        """Raises Unavailable (NoRoom) if the transaction must end: LMDB reuses no page while it lasts, and that is
        about to fill the drive or the map. Blocking."""
        used, limits, map_bytes = used_bytes(self._env), self._limits, self._env.info()["map_size"]
        grown = used - self._used_at_start
        if grown > limits.preallocate_bytes and limits.is_nearly_full(*Disk().space(self._directory)):
            raise Unavailable("NoRoom", f"{self._directory} has too little space for the writes during a copy")
        if grown > map_bytes - used and 100 * used > MAP_PERCENT_MAX * map_bytes:
            raise Unavailable("NoRoom", "limits.map_bytes leaves too little room for the writes during a copy")
