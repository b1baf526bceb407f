"""The history of client requests and their results, which is the input of the linearizability checker.

Each operation affects one key. A write has a value number that is unique within its key, and a read returns such a
number, or 0 if there is no object. A listing counts as a read of each key in its range. All times come from one
monotonic clock. An operation without an end time has an unknown outcome: it may have taken effect at any time after it
began, or never.
"""

from collections import Counter
from dataclasses import dataclass, field
from typing import Literal

ABSENT = 0

type OperationKind = Literal["put", "delete", "get", "refused"]


@dataclass(slots=True, eq=False)
class Operation:
    """One client request in the history. `end` is None if the outcome is unknown.

    A put with `expected` is conditional: it may only replace that value, or only create the object if `expected` is
    ABSENT. If the store responded that the condition failed, the kind is `refused`. Such an operation observed a value
    other than `expected`, and changed nothing.
    """

    kind: OperationKind
    key: str
    value: int
    begin: float
    end: float | None = None
    client: int = 0
    expected: int | None = None


@dataclass
class History:
    """The record of a run: all operations by key, the violations found without the linearizability checker, and the
    number of responses of each kind."""

    operations: dict[str, list[Operation]] = field(default_factory=dict)
    violations: list[str] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)

    def begin_operation(
        self, kind: OperationKind, key: str, value: int, now: float, client: int, expected: int | None = None
    ) -> Operation:
        """Record the start of a request."""
        operation = Operation(kind, key, value, now, None, client, expected)
        self.operations.setdefault(key, []).append(operation)
        return operation

    def acknowledged_writes(self) -> list[Operation]:
        """Return the puts and deletes that the store has acknowledged."""
        every = (operation for operations in self.operations.values() for operation in operations)
        return [operation for operation in every if operation.kind in ("put", "delete") and operation.end is not None]

    def discard_operation(self, operation: Operation) -> None:
        """Remove an operation that certainly had no effect and returned nothing."""
        self.operations[operation.key].remove(operation)
