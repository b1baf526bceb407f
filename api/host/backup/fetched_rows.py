"""Reads the metadata rows of a backup run on demand, downloading only the parts of the database that a lookup needs."""

import os
import threading
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from functools import lru_cache
from operator import attrgetter
from typing import IO

from api.host.backup.destination import PART_BYTES, Destination, RunManifest
from cluster.errors import Corrupt, Refused
from cluster.feature_level import LEVEL
from metaraft.recovery.salvage.pages import PageParser
from metaraft.rows.checksums import verify_and_strip_checksum
from metaraft.rows.schema import SCHEMA
from metaraft.rows.tree import BRANCH, LEAF

_CACHED_PAGES = 256
_key_of = attrgetter("key")


class LazyBackupReader:
    """A thread-safe `Reader` of a backup run's metadata, which caches the downloaded parts in `file`.

    The errors of `Destination` propagate.
    """

    def __init__(self, destination: Destination, run: RunManifest, file: IO[bytes]) -> None:
        if run.metadata.schema != SCHEMA or run.metadata.level > LEVEL:
            raise Refused(
                "SnapshotFormat", f"the backup run {run.name} needs version {run.metadata.version} of Trilith"
            )
        self._destination = destination
        self._name = f"{run.name}.metadata"
        self._file = file
        self._fetched: set[int] = set()
        self._lock = threading.Lock()
        self._pages = PageParser(self._read)
        self._page = lru_cache(_CACHED_PAGES)(self._pages.parse_page)
        if (meta := max(self._pages.meta_pages(), key=lambda meta: meta.transaction, default=None)) is None:
            raise Corrupt("BackupDamaged", f"the metadata of the backup run {run.name} is not a valid database")
        self._meta = meta

    def get(self, key: bytes) -> bytes | None:
        row = self.first(key, key + b"\0")
        return None if row is None else row[1]

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        return next(self.scan(start, stop), None)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._scan_subtree(self._meta.root, self._meta.depth, start, stop)

    def _scan_subtree(self, number: int, depth: int, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        kind, _, nodes, is_tiled = self._page(number)
        if kind != (BRANCH if depth > 1 else LEAF) or not is_tiled:
            raise Corrupt("BackupDamaged", f"page {number} of {self._name} is not valid")
        if kind == LEAF:
            for node in nodes[bisect_left(nodes, start, key=_key_of) : bisect_left(nodes, stop, key=_key_of)]:
                yield node.key, verify_and_strip_checksum(node.key, self._pages.node_value(node, 1 << 64))
            return
        # LMDB ignores the key of the first node in a branch page, so the search starts at the second node.
        for node in nodes[bisect_right(nodes, start, 1, key=_key_of) - 1 : bisect_left(nodes, stop, 1, key=_key_of)]:
            yield from self._scan_subtree(node.size, depth - 1, start, stop)

    def _read(self, offset: int, size: int) -> bytes:
        with self._lock:
            for number in {*range(offset // PART_BYTES, (offset + size - 1) // PART_BYTES + 1)} - self._fetched:
                self._file.seek(number * PART_BYTES)
                self._file.write(self._destination.read_part(self._name, number))
                self._file.flush()
                self._fetched.add(number)
        return os.pread(self._file.fileno(), size, offset).ljust(size, b"\0")
