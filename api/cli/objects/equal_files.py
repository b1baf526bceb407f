"""Caches which files are identical to their objects, so that `trilith sync` does not have to read those files again.

A fingerprint covers a file's inode, size and times, and the key and ETag of its object. So a change on either side
changes the fingerprint, and no program can hide a change, because it cannot set the change time (ctime). The
fingerprints for one folder and target are stored in one file under `$XDG_STATE_HOME/trilith/synced/`. That file is only
a cache: if it is lost or damaged, `sync` reads the files again.
"""

import contextlib
import hashlib
import os
import sys
import time
from collections.abc import Iterator
from pathlib import Path
lazy import tempfile

from api.client.names import with_trailing_slash
from trilith._client import resume_state
from trilith._client.names import Name
from trilith._protocol.schema import ObjectEntry

UNCHANGED_S_MIN = 300
"""How long a file must have been unchanged before its fingerprint is cached (not measured).

A second change within one tick of the file system's clock would leave the file's times unchanged, and a file server's
clock may differ from this host's.
"""

_FINGERPRINT_BYTES = 16


class SyncedFileCache:
    """The fingerprints by which `sync` recognizes local files that are identical to their objects: `known` from
    previous runs, and `confirmed` by this run."""

    def __init__(self, known: set[bytes]) -> None:
        self.known = known
        self.confirmed: set[bytes] = set()
        # Files changed after this time are too recent for their fingerprints to be cached. The time is computed once,
        # before any file is read.
        self._settled_s = time.time() - UNCHANGED_S_MIN

    def confirm_if_unchanged(self, file: str, entry: ObjectEntry) -> bool:
        """Return whether an earlier run found the file identical to this readable object, and neither has changed
        since. The fingerprint is then kept for the next run."""
        if self.known and entry.unreadable is not True:
            with contextlib.suppress(OSError):
                if (fingerprint := _fingerprint(stat_for_fingerprint(file), entry.key, entry.etag)) in self.known:
                    self.confirmed.add(fingerprint)
                    return True
        return False

    def record_file_matches_object(self, file_stat: os.stat_result, key: str, etag: str) -> None:
        """Record that a file is identical to an object. `file_stat` must be the file's status from before it was
        read."""
        if 0 < file_stat.st_ctime < self._settled_s:  # ctime is 0 on Windows for FAT, which has no change time
            self.confirmed.add(_fingerprint(file_stat, key, etag))


def stat_for_fingerprint(file: Path | str) -> os.stat_result:
    """Return the file status to use for a fingerprint. On Windows, `stat` returns the creation time as ctime, and only
    `fstat` returns the change time."""
    if sys.platform == "win32":
        with open(file, "rb") as opened:
            return os.fstat(opened.fileno())
    return os.stat(file)


@contextlib.contextmanager
def open_synced_file_cache(endpoint: str, folder: Path, target: Name, *, read_only: bool) -> Iterator[SyncedFileCache]:
    """Open the cache of file fingerprints that `sync` uses to recognize unchanged files, for a folder and a target.
    Save the cache on exit.

    A complete run keeps only the fingerprints of files that it found identical to their objects. An interrupted run
    only adds fingerprints.
    """
    pair = repr((endpoint, os.path.realpath(folder), target.bucket, with_trailing_slash(target.key)))
    path = resume_state.uploads_folder().with_name("synced") / hashlib.sha256(pair.encode()).hexdigest()[:32]
    files = SyncedFileCache(_read_fingerprints(path))
    try:
        yield files
    except BaseException:
        files.confirmed |= files.known
        raise
    finally:
        if not read_only and files.confirmed != files.known:
            # The cache is optional; with a read-only home directory, the next sync is only slower.
            with contextlib.suppress(OSError):
                _write_fingerprints(path, files.confirmed)


def _fingerprint(file_stat: os.stat_result, key: str, etag: str) -> bytes:
    text = repr((file_stat.st_ino, file_stat.st_size, file_stat.st_mtime_ns, file_stat.st_ctime_ns, key, etag))
    return hashlib.sha256(text.encode()).digest()[:_FINGERPRINT_BYTES]


def _read_fingerprints(path: Path) -> set[bytes]:
    try:
        raw = path.read_bytes()
    except OSError:
        return set()
    return {raw[start : start + _FINGERPRINT_BYTES] for start in range(0, len(raw), _FINGERPRINT_BYTES)}


def _write_fingerprints(path: Path, fingerprints: set[bytes]) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=path.parent, delete_on_close=False) as file:
        file.writelines(fingerprints)
        file.close()
        os.replace(file.name, path)
