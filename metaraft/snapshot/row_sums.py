"""Verifies the rows of a snapshot file on several cores, because one core would take longer than the transfer.

Each of n processes checks every n-th row. So all read the same pages at about the same time, and the drive is read
once. This module is also the program of the child processes, and imports little for that reason.
"""

import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import lmdb

from cluster.limits import MIB
from cluster.machine import whole_cores
from cluster.memory import memory_budget
from cluster.process import end_with_parent
from metaraft.rows.checksums import SET_HASH_MODULUS, row_hash
from metaraft.rows.lmdb import checked_rows, open_file
from metaraft.rows.schema import Kind

ROWS_MIN = 100_000
"""Rows for each process: fewer take less time than its start (chosen)."""

PROCESSES_MAX = 8
"""Each process steps over all rows, which costs a twelfth of checking them (measured). So more would gain little."""

_PROCESS_BYTES = 16 * MIB


def set_hash_of(file: Path, txn: "lmdb.Transaction[bytes]") -> int:
    """Check all rows of the file, which is open in `txn`, and return their set hash. Blocking. Raises Corrupt (RowRot,
    StoreRot), OSError."""
    most = memory_budget.count(_PROCESS_BYTES, min(whole_cores(), PROCESSES_MAX))
    parts = max(1, min(txn.stat()["entries"] // ROWS_MIN, most))
    with ExitStack() as stack:
        children = {}
        for part in range(1, parts):
            child = subprocess.Popen(  # noqa: S603 - ourselves
                [sys.executable, "-P", "-m", __name__, str(file), str(part), str(parts)],
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                preexec_fn=end_with_parent(),  # noqa: PLW1509 - one prctl, looked up before the fork
            )
            children[part] = stack.enter_context(child)
            stack.callback(child.kill)
        total = _sum_of(txn, 0, parts)
        for part, child in children.items():
            output, _ = child.communicate()
            total += _sum_of(txn, part, parts) if child.returncode else int(output)  # the repetition raises the error
    return total % SET_HASH_MODULUS


def _sum_of(txn: "lmdb.Transaction[bytes]", part: int, parts: int) -> int:
    local = int(Kind.LOCAL)
    return sum(row_hash(key, stored) for key, stored, _ in checked_rows(txn, part=part, parts=parts) if key[0] != local)


def _main(file: str, part: str, parts: str) -> None:
    with closing(open_file(Path(file))) as env, env.begin() as txn:
        sys.stdout.write(str(_sum_of(txn, int(part), int(parts))))


if __name__ == "__main__":
    _main(*sys.argv[1:])
