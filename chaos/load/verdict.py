"""Checks the operations that a client load has recorded for linearizability violations and lost writes."""

from collections.abc import Sequence

from chaos.load.history import Operation
from chaos.load.linearizability import check_key_history
from chaos.load.load import ClientLoad


def find_violations(load: ClientLoad) -> list[str]:
    """Return all violations of a load.

    These are the violations recorded during the run, and each key whose history is not linearizable or could not be
    decided, with its operations.
    """
    found = list(load.history.violations)
    for key, operations in load.history.operations.items():
        verdict = check_key_history(operations)
        if verdict != "linearizable":
            found.append(f"{key}: {verdict}: {operations}")
    return found


def count_lost_writes(load: ClientLoad) -> int:
    """Return the number of keys whose last acknowledged write was lost.

    A key is counted only if its last write is unambiguous, which means that it began after all other writes had ended.
    Any other loss makes the history non-linearizable, so `find_violations` reports it.
    """
    return sum(_is_last_write_lost(operations) for operations in load.history.operations.values())


def _is_last_write_lost(operations: Sequence[Operation]) -> bool:
    writes = [operation for operation in operations if operation.kind in ("put", "delete")]
    if not writes or any(write.end is None for write in writes):
        return False
    last = max(writes, key=lambda write: write.begin)
    assert last.end is not None
    if any(write.end is not None and write.end >= last.begin for write in writes if write is not last):
        return False
    reads = [read for read in operations if read.kind == "get" and read.end is not None and read.begin > last.end]
    return any(read.value != last.value for read in reads)
