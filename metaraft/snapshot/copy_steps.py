"""The blocking steps of one database copy (`metaraft.snapshot.copier`), and the child process that runs them.

The child reads the member's database concurrently with the member, using the member's lock table. It receives the table
and then requests through a socket, and exits when the socket closes. This module imports little, because it is the
child's main module.

    message = length u32 | msgpack
"""

import os
import socket
import struct
import sys
from contextlib import ExitStack, suppress
from functools import cached_property
from itertools import chain
from pathlib import Path

import lmdb
import msgspec
from blake3 import blake3

from cluster.errors import TrilithError, WireError
from cluster.limits import MIB
from cluster.volumes import is_on_spinning_drive
from metaraft.rows.lmdb import DATA_FILE, LMDB_MAJOR, translate_lmdb_errors, used_tree_page_bytes
from metaraft.rows.lock_table import folder_with_lock_table
from metaraft.rows.ordered_rows import PrefetchingReader
from metaraft.rows.tree import Tree
from metaraft.snapshot.batches import RowBatch, RowBatchReader, write_row_batches_to_file
from metaraft.storage.inspect import DatabaseIdentity
from metaraft.storage.spool import decode_keys
lazy from metaraft.snapshot.file_order import read_in_file_order

LENGTH = struct.Struct(">I")

FILE_ORDER_BYTES_MIN = 4 * MIB
"""A smaller database is always read in key order, which takes a hard drive a few seconds at most."""

_HDD_SYNC_BYTES = 32 * MIB
"""How many bytes of a copy are written to a hard drive between two syncs, each of which costs several seeks."""

_HASH_STEP_BYTES = 16 * MIB
"""How many bytes of the copied file are hashed in one step."""

_TRANSACTIONS_PER_MAPPING = 256
"""The number of transactions after which the child process that copies the database maps it again, in order to free its
page tables."""


class CopyJob(msgspec.Struct, frozen=True):
    """The parameters for copying the database in `directory`.

    The copy is written to the empty `file`, or returned as encoded batches if `file` is the empty string.
    """

    directory: str
    file: str
    batch_bytes: int


class Begin(msgspec.Struct, frozen=True, tag=True):
    """A request to begin a read transaction. The result is LMDB's id of the last write transaction that it sees."""


class Read(msgspec.Struct, frozen=True, tag=True):
    """A request to read a batch, end the read transaction, and then write the batch. The fields come from
    `ChangedKeySpool.take_keys`."""

    keys: list[bytes]
    is_all: bool


class Hash(msgspec.Struct, frozen=True, tag=True):
    """A request to hash the next part of the finished file, read from its drive.

    The result is the file's BLAKE3, or the empty string if more parts remain.
    """


class Copied(msgspec.Struct, frozen=True, tag=True):
    """The result of a `Read` request, with the main fields of the `RowBatch` that was copied.

    `has_backlog` means that some of the given keys have not been reread yet. Either `batch` has the encoded batch, or
    `size` has the size of the file.
    """

    stored: DatabaseIdentity
    share: float
    is_last: bool
    changes: int
    row_bytes: int
    has_backlog: bool
    batch: bytes
    size: int


class Failed(msgspec.Struct, frozen=True, tag=True):
    """An error response from the child process: a TrilithError in `error`, or else an OSError in `errno` and `text`."""

    error: WireError | None
    errno: int | None = None
    text: str = ""


type Request = Begin | Read | Hash
type Result = int | Copied | str

encode = msgspec.msgpack.Encoder().encode


class CopyWorker:
    """Executes the steps of one database copy, and holds their state. Only one thread at a time may use it."""

    def __init__(self, job: CopyJob, tree: Tree) -> None:
        self.tree = tree
        self._job = job
        self._cleanup, sweep = ExitStack(), None
        self._folder = Path(job.file).parent if job.file else Path(job.directory)
        if used_tree_page_bytes(tree.env) >= FILE_ORDER_BYTES_MIN:
            sweep = read_in_file_order(tree, Path(job.directory), self._folder, self._cleanup)
        self._reader = RowBatchReader(job.directory, job.batch_bytes, sweep)
        self._unsynced_bytes = 0
        self._begun: tuple[lmdb.Transaction[bytes], PrefetchingReader] | None = None
        self._hasher = blake3()
        self._hashed = 0

    def run(self, request: Request) -> Result:
        """Execute one request of the copy, and return its result.

        Raises Corrupt if the source database is damaged, and OSError if the copy's file cannot be written or read.
        """
        with translate_lmdb_errors(self._job.directory):
            match request:
                case Begin():
                    txn = self.tree.env.begin()
                    self._begun = txn, PrefetchingReader(self.tree, txn)
                    return txn.id()
                case Read():
                    return self._copy_next_batch(request)
                case Hash():
                    return self._hash_next_part()

    @property
    def has_long_transaction(self) -> bool:
        """Whether a read transaction may be open between two batches, so that the database must stay open."""
        return self._reader.sweep is not None

    def close(self) -> None:
        """End the open read transactions, and delete the temporary files."""
        self._end_transaction()
        self._reader.stop_sorting()
        self._cleanup.close()

    def _end_transaction(self) -> None:
        begun, self._begun = self._begun, None
        if begun is not None:
            begun[0].abort()

    def _copy_next_batch(self, request: Read) -> Copied:
        assert self._begun is not None, "a Read request must follow a Begin request"
        reader, file = self._reader, self._job.file
        try:
            batch = reader.read(*self._begun, chain.from_iterable(map(decode_keys, request.keys)), request.is_all)
        finally:
            self._end_transaction()
        return Copied(
            batch.stored,
            batch.share,
            batch.is_last,
            len(batch.changes),
            reader.row_bytes,
            bool(reader.changed),
            b"" if file else encode(batch),
            self._write_batch(batch) if file else 0,
        )

    def _write_batch(self, batch: RowBatch) -> int:
        self._unsynced_bytes += self._reader.row_bytes + len(batch.changes) * self.tree.page_bytes
        if syncs := self._unsynced_bytes >= self._sync_bytes:
            self._unsynced_bytes = 0
        return write_row_batches_to_file(Path(self._job.file), [batch], syncs=syncs)

    @cached_property
    def _sync_bytes(self) -> int:
        return _HDD_SYNC_BYTES if self._reader.is_drive_slow or is_on_spinning_drive(self._folder) else 0

    def _hash_next_part(self) -> str:
        with open(self._job.file, "rb", buffering=0) as file:
            if not self._hashed:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            end = self._hashed + _HASH_STEP_BYTES
            while self._hashed < end:
                if not (piece := os.pread(file.fileno(), MIB, self._hashed)):
                    return self._hasher.hexdigest()
                self._hasher.update(piece)
                self._hashed += len(piece)
        return ""


def _open_source_database(directory: Path, table: int | None) -> Tree:
    # Keep a spare transaction, so that its LMDB reader slot stays allocated. Acquiring a slot needs a lock, which a
    # paused process could be holding.
    with translate_lmdb_errors(directory), folder_with_lock_table(directory, table) as linked:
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


def _serve_copy_requests(member: socket.socket, job: CopyJob) -> None:
    table = next(iter(socket.recv_fds(member, 1, 1)[1]), None)
    incoming, decode = member.makefile("rb"), msgspec.msgpack.Decoder[Request](Request).decode
    steps, begins = None, 0
    try:
        while len(length := incoming.read(LENGTH.size)) == LENGTH.size:
            request = decode(incoming.read(*LENGTH.unpack(length)))
            result: Result | Failed
            try:
                if steps is None:
                    steps = CopyWorker(job, _open_source_database(Path(job.directory), table))
                may_reopen = type(request) is Begin and not steps.has_long_transaction
                if may_reopen and (begins := begins + 1) % _TRANSACTIONS_PER_MAPPING == 0:
                    steps.tree.env.close()
                    steps.tree = _open_source_database(Path(job.directory), table)
                result = steps.run(request)
            except TrilithError as error:
                result = Failed(error.to_wire())
            except OSError as error:
                result = Failed(None, error.errno, error.strerror or str(error))
            member.sendall(LENGTH.pack(len(encoded := encode(result))) + encoded)
    finally:
        # Closes the database cleanly, because if a reader process dies in a transaction, the member stops letting other
        # processes read its database directly for a while.
        if steps is not None:
            steps.close()
            steps.tree.env.close()


if __name__ == "__main__":
    with suppress(ConnectionError, msgspec.DecodeError), socket.socket(fileno=int(sys.argv[1])) as _member:
        _serve_copy_requests(_member, msgspec.json.decode(sys.argv[2], type=CopyJob))
