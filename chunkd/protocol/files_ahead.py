"""Open chunk files that a read will need soon.

A daemon on the reader's host passes them together with the file that is needed first. A coded object has k files for
each chunk, and a round trip for each of them would cost a quarter of the read (measured).
"""

import os
from collections.abc import Iterable
from itertools import islice

from chunkd.protocol.messages import AHEAD_MAX, GetResponse

type Replica = tuple[bytes, bytes]
"""The ids of a disk and of a chunk on it."""


class FilesAhead:
    """The files of one read, at most `AHEAD_MAX`. The owner calls `close`.

    `is_cached` becomes False when the page cache lacks bytes of a passed file. No further files are expected then.
    """

    def __init__(self) -> None:
        self.is_cached = True
        self._expected: dict[Replica, None] = {}
        self._files: dict[Replica, tuple[GetResponse, int]] = {}

    def expect(self, replicas: Iterable[Replica]) -> None:
        """Name the replicas that are read next, in order. The files of all others are closed."""
        self._expected = dict.fromkeys(islice(replicas, AHEAD_MAX if self.is_cached else 0))
        for replica in self._files.keys() - self._expected.keys():
            os.close(self._files.pop(replica)[1])

    def wanted(self, disk_id: bytes) -> tuple[bytes, ...]:
        """The chunks that are expected from a disk, and whose files are not here."""
        return tuple(one[1] for one in self._expected if one[0] == disk_id and one not in self._files)

    def keep(self, replica: Replica, found: GetResponse, fd: int) -> None:
        """Own the file of a replica that `wanted` has named. It is closed if another request has brought it
        meanwhile, or if it is not expected any more."""
        if replica in self._expected and replica not in self._files:
            self._files[replica] = found, fd
        else:
            os.close(fd)

    def take(self, replica: Replica) -> tuple[GetResponse, int] | None:
        """The file of a replica that is read now, if it is here. The caller closes it."""
        self._expected.pop(replica, None)
        return self._files.pop(replica, None)

    def close(self) -> None:
        """Close all files."""
        self.expect(())
