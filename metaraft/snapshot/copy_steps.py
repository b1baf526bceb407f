"""The blocking steps of one copy (`metaraft.snapshot.copier`), and the child process that runs them.

The child reads the member's database beside the member, through its lock table. It gets the table and then requests
through a socket, and ends when the socket closes. This module imports little, because it is the child's program.

    message = length u32 | msgpack
"""

import os
import socket
import struct
import sys
from contextlib import suppress
from itertools import chain
from pathlib import Path

import lmdb
import msgspec
from blake3 import blake3

from cluster.errors import TrilithError, WireError
from cluster.limits import MIB
from metaraft.rows.lmdb import DATA_FILE, LMDB_MAJOR, errors
from metaraft.rows.lock_table import linked_folder
from metaraft.rows.ordered_rows import OrderedRows
from metaraft.rows.tree import Tree
from metaraft.snapshot.batches import BatchReader, write_batches
from metaraft.storage.inspect import Stored
from metaraft.storage.spool import decode_keys

LENGTH = struct.Struct(">I")

_HASHED_BYTES = 16 * MIB
"""Bytes of the file that one step hashes."""

_BEGINS_PER_MAP = 256
"""The child maps the database again after this many transactions, which frees its page tables."""


class Job(msgspec.Struct, frozen=True):
    """A copy of the database in `directory`: into the empty `file`, or without one as encoded batches."""

    directory: str
    file: str
    batch_bytes: int


class Begin(msgspec.Struct, frozen=True, tag=True):
    """Begin a read transaction. The result is LMDB's number of the last transaction that it sees."""


class Read(msgspec.Struct, frozen=True, tag=True):
    """Make a batch and end the transaction, and only then write the batch. The fields come from `Spool.take`."""

    keys: list[bytes]
    is_all: bool


class Hash(msgspec.Struct, frozen=True, tag=True):
    """Read the next part of the complete file from its drive. The result is its BLAKE3, or empty before the end."""


class Copied(msgspec.Struct, frozen=True, tag=True):
    """The result of `Read`, with the fields of its `Batch`. The copy `has_backlog` if it has yet to read keys that it
    was given. There is either the encoded `batch`, or the `size` of the file."""

    stored: Stored
    share: float
    is_last: bool
    changes: int
    row_bytes: int
    has_backlog: bool
    batch: bytes
    size: int


class Failed(msgspec.Struct, frozen=True, tag=True):
    """The child's error: a TrilithError, or else an OSError."""

    error: WireError | None
    errno: int | None = None
    text: str = ""


type Request = Begin | Read | Hash
type Result = int | Copied | str

encode = msgspec.msgpack.Encoder().encode


class Steps:
    """The state of one copy. Any one thread at a time may use it."""

    def __init__(self, job: Job, tree: Tree) -> None:
        self.tree = tree
        self._job = job
        self._reader = BatchReader(job.directory, job.batch_bytes)
        self._begun: tuple[lmdb.Transaction[bytes], OrderedRows] | None = None
        self._hasher = blake3()
        self._hashed = 0

    def run(self, request: Request) -> Result:
        """Raises Corrupt, and OSError for the file."""
        with errors(self._job.directory):
            match request:
                case Begin():
                    txn = self.tree.env.begin()
                    self._begun = txn, OrderedRows(self.tree, txn)
                    return txn.id()
                case Read():
                    return self._read(request)
                case Hash():
                    return self._hash()

    def close(self) -> None:
        """End the transaction, if one is open."""
        begun, self._begun = self._begun, None
        if begun is not None:
            begun[0].abort()

    def _read(self, request: Read) -> Copied:
        assert self._begun is not None, "a transaction was begun"
        reader, file = self._reader, self._job.file
        try:
            batch = reader.read(*self._begun, chain.from_iterable(map(decode_keys, request.keys)), request.is_all)
        finally:
            self.close()
        return Copied(
            batch.stored,
            batch.share,
            batch.is_last,
            len(batch.changes),
            reader.row_bytes,
            bool(reader.changed),
            b"" if file else encode(batch),
            write_batches(Path(file), [batch]) if file else 0,
        )

    def _hash(self) -> str:
        with open(self._job.file, "rb", buffering=0) as file:
            if not self._hashed:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            end = self._hashed + _HASHED_BYTES
            while self._hashed < end:
                if not (piece := os.pread(file.fileno(), MIB, self._hashed)):
                    return self._hasher.hexdigest()
                self._hasher.update(piece)
                self._hashed += len(piece)
        return ""


def _open_source(directory: Path, table: int | None) -> Tree:
    # The spare transaction keeps its reader slot. Taking a slot needs a lock, which a paused process could hold.
    with errors(directory), linked_folder(directory, table) as linked:
        env = lmdb.open(
            str(linked),
            map_size=(directory / DATA_FILE).stat().st_size * 5 // 4 + 512 * MIB,
            readonly=True,
            create=False,
            readahead=False,
            max_spare_txns=1,
            lib_version=LMDB_MAJOR,
        )
        return Tree(env)


def _serve(member: socket.socket, job: Job) -> None:
    table = next(iter(socket.recv_fds(member, 1, 1)[1]), None)
    incoming, decode = member.makefile("rb"), msgspec.msgpack.Decoder[Request](Request).decode
    steps, begins = None, 0
    try:
        while len(length := incoming.read(LENGTH.size)) == LENGTH.size:
            request = decode(incoming.read(*LENGTH.unpack(length)))
            result: Result | Failed
            try:
                if steps is None:
                    steps = Steps(job, _open_source(Path(job.directory), table))
                if type(request) is Begin and (begins := begins + 1) % _BEGINS_PER_MAP == 0:
                    steps.tree.env.close()
                    steps.tree = _open_source(Path(job.directory), table)
                result = steps.run(request)
            except TrilithError as error:
                result = Failed(error.to_wire())
            except OSError as error:
                result = Failed(None, error.errno, error.strerror or str(error))
            member.sendall(LENGTH.pack(len(encoded := encode(result))) + encoded)
    finally:
        if steps is not None:  # after a reader that has died in a transaction, the member suspends direct reads
            steps.tree.env.close()


if __name__ == "__main__":
    with suppress(ConnectionError, msgspec.DecodeError), socket.socket(fileno=int(sys.argv[1])) as _member:
        _serve(_member, msgspec.json.decode(sys.argv[2], type=Job))
