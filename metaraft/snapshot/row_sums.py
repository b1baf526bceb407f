"""Verifies the rows of a snapshot file on several cores, because one core would take longer than the transfer.

Each of n processes checks every n-th row. So all processes read the same pages at about the same time, and the drive is
read only once. This module is also the main module of the child processes, so it imports little.
"""

import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import islice
from pathlib import Path

import msgspec

from cluster.errors import Corrupt
from cluster.limits import MIB
from cluster.linux import IS_LINUX
from cluster.machine import available_cores_rounded_up, memory_bytes
from cluster.memory import memory_budget
from cluster.process import make_parent_death_hook
from metaraft.rows.checksums import SET_HASH_MODULUS, row_hash, verify_and_strip_checksum
from metaraft.rows.lmdb import open_file_read_only, translate_lmdb_errors
from metaraft.rows.ordered_rows import PrefetchingReader
from metaraft.rows.schema import Kind
from metaraft.rows.tree import Tree

ROWS_PER_PROCESS_MIN = 100_000
"""The minimum number of rows for each child process. Checking fewer rows takes less time than starting a process."""

PROCESSES_MAX = 8
"""The maximum number of processes that verify one snapshot.

More would gain little, because each process must step over all rows, which costs a twelfth of checking them (measured).
"""

ROWS_PER_REPORT = 100_000
"""The number of rows after which a process reports its partial sums, and maps the file again to free its page
tables."""

_PROCESS_BYTES = 16 * MIB

type ProgressCallback = Callable[[int], object]
"""A progress callback, which gets the number of bytes processed since its last call."""


class RowSums(msgspec.Struct, array_like=True):
    """The combined checksum of a database's replicated rows, and the number of rows of each kind."""

    set_hash: int = 0
    kinds: dict[int, int] = {}


def verify_and_sum_rows(file: Path, on_bytes: ProgressCallback = int) -> RowSums:
    """Verify all rows of a database file, and return their combined checksum and counts. Blocks; call it in a thread.

    This process must not have the file open. `on_bytes` gets the progress in bytes of the file, and may raise to stop.
    Raises Corrupt (RowRot, StoreRot) if the file is damaged, and OSError if it cannot be read.
    """
    with translate_lmdb_errors(file), closing(open_file_read_only(file)) as env:
        rows, size = max(1, env.stat()["entries"]), file.stat().st_size
    most = min(available_cores_rounded_up(), PROCESSES_MAX, memory_bytes() // (16 * _PROCESS_BYTES)) if IS_LINUX else 1
    parts = max(1, min(rows // ROWS_PER_PROCESS_MIN, memory_budget.count_fitting_in_budget(_PROCESS_BYTES, most)))
    total, kinds = 0, Counter[int]()

    def add(sums: RowSums) -> None:
        nonlocal total
        before = size * kinds.total() // rows
        total += sums.set_hash
        kinds.update(sums.kinds)
        on_bytes(size * kinds.total() // rows - before)

    if parts == 1 or not _sum_in_child_processes(file, parts, add):
        total, kinds = 0, Counter()
        # If a child process failed, repeating the check here raises the actual error.
        for sums in _iter_partial_sums(file, 0, 1):
            add(sums)
    return RowSums(total % SET_HASH_MODULUS, dict(kinds))


def _sum_in_child_processes(file: Path, parts: int, add: Callable[[RowSums], None]) -> bool:
    """Verify the rows in `parts` child processes, and return whether all of them succeeded.

    This process only waits, because it may have requests to serve.
    """
    with ExitStack() as stack:
        children = []
        for part in range(parts):
            child = subprocess.Popen(  # noqa: S603 - runs this same module
                [sys.executable, "-P", "-m", __name__, str(file), str(part), str(parts)],
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                # Safe after a fork: the child only makes one prctl call, and that function is looked up before the
                # fork.
                preexec_fn=make_parent_death_hook(),  # noqa: PLW1509
            )
            children.append(stack.enter_context(child))
            stack.callback(child.kill)
        while children:
            for child in children.copy():
                assert child.stdout is not None, "the child process must have a stdout pipe"
                if (line := child.stdout.readline()).endswith(b"\n"):
                    add(msgspec.json.decode(line, type=RowSums))
                elif child.wait():
                    return False
                else:
                    children.remove(child)
    return True


def _iter_partial_sums(file: Path, part: int, parts: int) -> Iterator[RowSums]:
    """Verify every `parts`-th row, starting with row number `part`, and yield the sums of each group of rows.

    Each row is also looked up by its key, as in `metaraft.rows.lmdb.iter_verified_rows`.
    """
    start, local = b"", int(Kind.LOCAL)
    while True:
        total, kinds, key = 0, [0] * 256, start
        with translate_lmdb_errors(file), closing(open_file_read_only(file)) as env:
            tree = Tree(env)
            with env.begin() as txn:
                for key, stored in islice(PrefetchingReader(tree, txn).rows(start, part, parts), ROWS_PER_REPORT):
                    verify_and_strip_checksum(key, stored)
                    if txn.get(key) != stored:
                        raise Corrupt(
                            "StoreRot", f"the row {key.hex()} exists, but a lookup by its key does not find it"
                        )
                    kinds[kind := key[0]] += 1
                    if kind != local:
                        total += row_hash(key, stored)
        yield RowSums(total, {kind: count for kind, count in enumerate(kinds) if count and kind != local})
        if sum(kinds) < ROWS_PER_REPORT:
            return
        if key < start:
            raise Corrupt("StoreRot", f"the rows of {file} are out of order at {key.hex()}")
        start, part = key, parts


if __name__ == "__main__":
    for _sums in _iter_partial_sums(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])):
        sys.stdout.buffer.write(msgspec.json.encode(_sums) + b"\n")
        sys.stdout.buffer.flush()
