"""Writes the evidence of a violation: the complete history of operations, and a report of about one page."""

from collections.abc import Sequence
from pathlib import Path

import msgspec

from chaos.combined.site import ClusterUnderTest, InjectedFault
from chaos.load.history import Operation
from chaos.load.linearizability import check_key_history
from cluster.text import plural

HISTORY_FILE = "history.json"
TRANSFERS_FILE = "transfers.json"
ACCOUNT_FILE = "account.txt"

KEYS_MAX = 3
VIOLATIONS_MAX = 5
OPERATIONS_MAX = 12
FAULTS_MAX = 12
FAULT_WINDOW_S = 10.0
"""The report lists only the faults that ended at most this many seconds before the violating operation began."""


def write_violation_report(folder: Path, site: ClusterUnderTest, began: float) -> None:
    """Write the history file and the violation report into `folder`.

    `began` is the time at which fault injection started, on the same clock as the history.
    """
    history, run = site.harness.load.history, site.harness.run
    record = {"began": began, "seed": run.seed, "faults": site.faults, "operations": history.operations}
    (folder / HISTORY_FILE).write_bytes(msgspec.json.encode(record))
    faults = f" --faults {run.target}" if run.command == "run" else ""
    violations = plural(len(run.violations), "violation")
    lines = [
        f"trilith chaos inject {run.command} --seed {run.seed}{faults}  (commit {run.commit or 'unknown'}, {run.date})",
        f"{violations}, {plural(run.lost, 'lost write')}. Times are seconds since the first fault.",
        "",
        *(f"* {text[:300]}" for text in history.violations[:VIOLATIONS_MAX]),
        *describe_nonlinearizable_keys(history.operations, site.faults, began),
        "",
        f"All operations: {HISTORY_FILE}. Logs: {folder.name}/{site.roles.folder.name}/run.",
    ]
    (folder / ACCOUNT_FILE).write_text("\n".join(lines) + "\n")


def describe_nonlinearizable_keys(
    operations: dict[str, list[Operation]], faults: Sequence[InjectedFault], began: float
) -> list[str]:
    """Return report lines for the first few keys whose history is not linearizable.

    For each key, the lines show the operations up to the first impossible response, and the faults around that time.
    """
    lines: list[str] = []
    found = 0
    for key, all_of_key in operations.items():
        if found == KEYS_MAX or check_key_history(all_of_key) == "linearizable":
            continue
        found += 1
        last = find_first_impossible_operation(all_of_key)
        end = last.end or last.begin
        before = [operation for operation in all_of_key if operation.begin <= end]
        before.sort(key=lambda operation: operation.end or operation.begin)
        lines += ["", f"{key}: the last of these responses is impossible after the earlier operations"]
        lines += [f"  {_format_operation(operation, began)}" for operation in before[-OPERATIONS_MAX:]]
        near = [fault for fault in faults if fault.begin <= end and (fault.end or end) >= last.begin - FAULT_WINDOW_S]
        lines += ["  faults around that time:"]
        lines += [
            f"    {_format_time_span(fault.begin, fault.end, began)} {fault.kind} {fault.what}"
            for fault in near[-FAULTS_MAX:]
        ]
    return lines


def find_first_impossible_operation(operations: Sequence[Operation]) -> Operation:
    """Return the first operation whose response contradicts the earlier operations. The key's history must be
    non-linearizable."""
    ended = sorted((operation for operation in operations if operation.end is not None), key=_end_time)
    low, high = 0, len(ended) - 1
    while low < high:
        middle = (low + high) // 2
        if check_key_history(_history_known_at_time(operations, _end_time(ended[middle]))) == "linearizable":
            low = middle + 1
        else:
            high = middle
    return ended[low]


def _end_time(operation: Operation) -> float:
    return operation.begin if operation.end is None else operation.end


def _history_known_at_time(operations: Sequence[Operation], moment: float) -> list[Operation]:
    """Return the history as it was known at time `moment`. A write whose response came later has an unknown outcome."""
    known = []
    for operation in operations:
        if operation.end is not None and operation.end <= moment:
            known.append(operation)
        elif operation.begin <= moment and operation.kind in ("put", "delete"):
            known.append(Operation(operation.kind, operation.key, operation.value, operation.begin, None))
    return known


def _format_operation(operation: Operation, began: float) -> str:
    value = {"put": f" {operation.value}", "get": f" returned {operation.value or 'nothing'}"}.get(operation.kind, "")
    condition = "" if operation.expected is None else f" if the value is {operation.expected or 'none'}"
    return (
        f"{_format_time_span(operation.begin, operation.end, began)} client {operation.client}: "
        f"{operation.kind}{value}{condition}"
    )


def _format_time_span(begin: float, end: float | None, began: float) -> str:
    return f"{begin - began:8.3f} to {'unknown ' if end is None else f'{end - began:8.3f}'}"
