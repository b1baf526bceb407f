"""Keeps the ids of the chunks that are stored as files in memory, so that `has_chunk_files` and `list_page` need not
read large folders.

The cached ids of a folder are trusted only while the folder's modification time is the same as after this process last
changed it. So a file that another program deletes or adds is detected immediately. A folder that is small, has changed
or has not been listed yet is looked up in the file system.
"""

import os
import threading
import time
from collections.abc import Container, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice

from chunkd.protocol.chunk_format import ID_BYTES
from chunkd.store.layout import Layout, chunk_folders, chunk_ids
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.sorted_entries import ids_after, locate_entry
from cluster.disk import Disk

SMALL_FILES_MAX = 100
"""In a folder with at most this many chunk files, a file is looked up directly in the file system, because the kernel
keeps such folders in its cache."""

RELIST_INTERVAL_S = 86_400.0
"""How often large folders of chunk files are listed again, even if they seem unchanged. A folder's modification time
can hide a change, because two changes within milliseconds may leave the same time."""

type _Key = tuple[int, int]
"""Identifies a folder of chunk files: the space (chunk namespace), and the first byte of the chunk ids."""


class _Folder:
    def __init__(self) -> None:
        self.listing = threading.Lock()
        self.guard = threading.Lock()  # protects the fields below, and changes to the folder on disk
        self.ids = bytearray()
        self.modified_ns: int | None = None  # None if the cached ids cannot be trusted
        self.listed_at = 0.0
        self.changes: dict[bytes, bool] | None = None  # files added or removed while a listing is running

    @property
    def is_large(self) -> bool:
        return len(self.ids) > SMALL_FILES_MAX * ID_BYTES

    def has(self, chunk_id: bytes) -> bool:
        with self.guard:
            return bool(self.ids[locate_entry(self.ids, ID_BYTES, chunk_id)])

    def set(self, chunk_id: bytes, *, exists: bool) -> None:
        self.ids[locate_entry(self.ids, ID_BYTES, chunk_id)] = chunk_id if exists else b""


class FileTable:
    """An in-memory index of the chunk files of one disk. All methods are thread-safe."""

    def __init__(self, disk: Disk, layout: Layout) -> None:
        self._disk = disk
        self._layout = layout
        self._folders: dict[_Key, _Folder] = {}
        self._is_loaded = False

    def __len__(self) -> int:
        return sum(len(folder.ids) for folder in list(self._folders.values())) // ID_BYTES

    def load(self) -> Iterator[None]:
        """List all chunk folders, yielding after each one. Raises OSError."""
        for key in chunk_folders(self._disk, self._layout):
            with suppress(OSError):  # after an error the folder's cached ids stay untrusted
                self._list_folder(key)
            yield
        self._is_loaded = True

    def relist_stale_folder(self) -> bool:
        """Refresh the cached listing of one large folder of chunk files, if that listing is stale or too old. Return
        False if there is no such folder."""
        for key, folder in list(self._folders.items()):
            if folder.is_large and (
                folder.listed_at + RELIST_INTERVAL_S < time.monotonic() or not self._can_use_cached_listing(key)
            ):
                with suppress(OSError):  # after an error the folder's cached ids stay untrusted
                    self._list_folder(key)
                    return True
        return False

    @contextmanager
    def tracking_chunk_file_change(self, name: ChunkName, *, exists: bool) -> Iterator[None]:
        """Update the index for a chunk file that the `with` block adds or removes. Every such change must use this."""
        key = _folder_key(name)
        folder = self._folder(key)
        with folder.guard:
            was_current = self._is_folder_unmodified(key)
            yield
            folder.modified_ns = self._modified_ns(key) if was_current else None
            folder.set(name[1], exists=exists)
            if folder.changes is not None:
                folder.changes[name[1]] = exists

    def may_have_chunk_file(self, name: ChunkName) -> bool:
        """Return False if the index shows that the chunk is not stored as a file. Does not access the disk."""
        is_loaded, folder = self._is_loaded, self._folders.get(_folder_key(name))
        return not is_loaded or (folder is not None and bool(folder.ids) and folder.has(name[1]))

    def has_chunk_files(self, names: Sequence[ChunkName]) -> list[bool]:
        """Return for each chunk whether it is stored as a file. Raises OSError."""
        trusted = {key for key in set(map(_folder_key, names)) if self._can_use_cached_listing(key)}
        return [
            self._folder(key).has(name[1])
            if (key := _folder_key(name)) in trusted
            else self._disk.exists(self._layout.chunk_path(name))
            for name in names
        ]

    def list_page(
        self, space: int, after: bytes, limit: int, last_byte: int, hidden: Container[ChunkName]
    ) -> list[bytes]:
        """Return up to `limit` chunk ids greater than `after` whose first byte is at most `last_byte`, omitting those
        in `hidden`. Raises OSError."""
        found: list[bytes] = []
        for first_byte in range(after[0] if after else 0, last_byte + 1):
            if len(found) == limit:
                break
            if not self._can_use_cached_listing(key := (space, first_byte)):
                self._list_folder(key)
            with (folder := self._folder(key)).guard:
                ids = ids_after(folder.ids, ID_BYTES, after)
                found += islice((one for one in ids if (space, one) not in hidden), limit - len(found))
        return found

    def _list_folder(self, key: _Key) -> None:
        folder, changes, ids = self._folder(key), dict[bytes, bool](), None
        with folder.listing:
            with folder.guard:
                folder.changes, folder.modified_ns = changes, self._modified_ns(key)
            try:
                ids = bytearray().join(chunk_ids(self._disk, self._layout, *key))
            finally:
                with folder.guard:
                    if ids is not None:
                        folder.ids, folder.listed_at = ids, time.monotonic()
                    for chunk_id, exists in changes.items():
                        folder.set(chunk_id, exists=exists)
                    if ids is None or not folder.is_large:
                        folder.modified_ns = None
                    folder.changes = None

    def _can_use_cached_listing(self, key: _Key) -> bool:
        with (folder := self._folder(key)).guard:
            return folder.changes is None and self._is_folder_unmodified(key)

    def _is_folder_unmodified(self, key: _Key) -> bool:
        known = self._folder(key).modified_ns
        return known is not None and known == self._modified_ns(key)

    def _modified_ns(self, key: _Key) -> int | None:
        with suppress(OSError):
            return os.stat(self._layout.chunk_folder(*key)).st_mtime_ns
        return None

    def _folder(self, key: _Key) -> _Folder:
        return self._folders.get(key) or self._folders.setdefault(key, _Folder())


def _folder_key(name: ChunkName) -> _Key:
    return name[0], int.from_bytes(name[1][:1])
