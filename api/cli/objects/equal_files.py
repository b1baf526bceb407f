"""Which files of a folder are known to have the bytes of their objects, so that an upload need not read them again.

A fingerprint covers a file's inode, size and times, and the key and ETag of its object: a change on either side gives
another one. No program can set the change time (ctime). The fingerprints of a folder and a target are one file under
`$XDG_STATE_HOME/trilith/synced/`. It is a cache: if it is lost or damaged, the files are read.
"""

import contextlib
import hashlib
import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from api.client import resume_state
from api.client.names import Name, as_folder

SETTLED_S = 300
"""A file that changed less than this ago is not remembered: another change within one tick of its file system's clock
would keep its times, and a file server has a clock of its own (chosen, not measured)."""

_FINGERPRINT_BYTES = 16


class EqualFiles:
    """The fingerprints of former runs (`known`), and those that this run has confirmed."""

    def __init__(self, known: set[bytes]) -> None:
        self.known = known
        self.confirmed: set[bytes] = set()
        self._settled_s = time.time() - SETTLED_S  # before any file is read

    def has(self, facts: os.stat_result, key: str, etag: str) -> bool:
        """Whether the file, as it is, was equal to this object."""
        return _fingerprint(facts, key, etag) in self.known

    def add(self, facts: os.stat_result, key: str, etag: str) -> None:
        """Remember that a file is equal to an object. `facts` must be from before the file was read."""
        if facts.st_ctime < self._settled_s:
            self.confirmed.add(_fingerprint(facts, key, etag))


@contextlib.contextmanager
def equal_files(endpoint: str, folder: Path, target: Name, *, read_only: bool) -> Iterator[EqualFiles]:
    """The cache of a folder and a target. A run that ends drops what it has not confirmed; an interrupted one only
    adds."""
    pair = repr((endpoint, os.path.realpath(folder), target.bucket, as_folder(target.key)))
    path = resume_state.folder().with_name("synced") / hashlib.sha256(pair.encode()).hexdigest()[:32]
    files = EqualFiles(_read(path))
    try:
        yield files
    except BaseException:
        files.confirmed |= files.known
        raise
    finally:
        if not read_only and files.confirmed != files.known:
            with contextlib.suppress(OSError):  # a read-only home costs only time
                _write(path, files.confirmed)


def _fingerprint(facts: os.stat_result, key: str, etag: str) -> bytes:
    text = repr((facts.st_ino, facts.st_size, facts.st_mtime_ns, facts.st_ctime_ns, key, etag))
    return hashlib.sha256(text.encode()).digest()[:_FINGERPRINT_BYTES]


def _read(path: Path) -> set[bytes]:
    try:
        raw = path.read_bytes()
    except OSError:
        return set()
    return {raw[start : start + _FINGERPRINT_BYTES] for start in range(0, len(raw), _FINGERPRINT_BYTES)}


def _write(path: Path, fingerprints: set[bytes]) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=path.parent, delete_on_close=False) as file:
        file.writelines(fingerprints)
        file.close()
        os.replace(file.name, path)
