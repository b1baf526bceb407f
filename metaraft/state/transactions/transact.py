"""Applies a transaction: each operation by its own function, so that all rules of the single command hold for it."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from cluster.limits import CHUNK_BYTES
from metaraft.protocol.commands.objects import CopyObject, PutObject
from metaraft.protocol.commands.transactions import OPERATIONS_MAX, PIECES_MAX, Operation, RenameObject, Transact
from metaraft.protocol.commands.uploads import CompleteUpload
from metaraft.protocol.results import Failed, ObjectDone, Result, Transacted, refused
from metaraft.state.counters import Counters
from metaraft.state.feed.changes import record_transaction
from metaraft.state.parts import find_upload
from metaraft.state.references import SHARED_CHECKED_MAX
from metaraft.state.transactions.undo import revocable

type Apply = Callable[[Counters, int, Any], Result]


def transact(apply: Apply, counters: Counters, space: int, command: Transact) -> Result:
    """Apply all operations or none. `apply` applies one command."""
    if not command.operations:
        return Failed("unavailable", "NotApplied", "no transaction is known under this idempotency key")
    if len(command.operations) > OPERATIONS_MAX:
        return refused("TransactionTooLarge", f"a transaction has at most {OPERATIONS_MAX} operations")
    envelope, before = counters.envelope, counters.revision(space)
    results: list[ObjectDone] = []
    pieces = 0
    with revocable(counters) as log:
        for number, operation in enumerate(command.operations):
            origin = envelope.origin and replace(envelope.origin, copy=number in command.copies)
            counters.envelope = replace(envelope, command=operation, origin=origin)
            result = apply(counters, space, command.copies[number]) if number in command.copies else None
            if not isinstance(result, Failed):
                result = _ended_upload(counters, space, operation) or apply(counters, space, operation)
            if isinstance(result, ObjectDone) and (pieces := pieces + _pieces(operation, result)) > PIECES_MAX:
                message = f"the objects that a transaction writes have at most {PIECES_MAX} chunks and parts together"
                result = refused("TransactionTooLarge", message)
            if isinstance(result, Failed):
                log.undo()
                # A refusal would be kept under the idempotency key, and so answer the attempt that copies the bytes.
                kind = "unavailable" if result.code == "NotDurable" else result.kind
                return replace(result, kind=kind, detail={"operation": str(number), "request": command.request})
            assert isinstance(result, ObjectDone), "each operation is about one object"
            results.append(result)
    for name in dict.fromkeys(operation.bucket for operation in command.operations):
        if (bucket := counters.bucket(name)) is not None and bucket.feed:
            record_transaction(counters, bucket, before)
    return Transacted(counters.revision(space), counters.state.date_ms, tuple(results), command.request)


def _ended_upload(counters: Counters, space: int, operation: Operation) -> Failed | None:
    """The refusal NoSuchUpload for an upload that is already completed or aborted.

    CompleteUpload alone would repeat its first result. The other operations would then be applied a second time.
    """
    if not isinstance(operation, CompleteUpload):
        return None
    bucket = counters.bucket_of(space, operation.bucket)
    found = bucket if isinstance(bucket, Failed) else find_upload(counters, bucket, operation.key, operation.upload_id)
    return found if isinstance(found, Failed) else None


def _pieces(operation: Operation, done: ObjectDone) -> int:
    """About how many chunks or parts an operation has touched."""
    match operation:
        case CompleteUpload(parts=parts):
            return len(parts)
        case PutObject() | CopyObject() | RenameObject():
            return min(done.size // CHUNK_BYTES, SHARED_CHECKED_MAX)
        case _:
            return 0
