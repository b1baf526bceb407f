"""The handler of `POST /_trilith/transactions`."""

from dataclasses import dataclass

from api.access.authorizer import Authorizer
from api.http.digests import Digester
from api.http.messages import Notes, ObjectNote, Response
from api.http.timestamps import iso_time
from api.http.version_ids import which_id
from api.native.bodies import json_response, read_whole
from api.native.errors import error_code
from api.native.headers import expected_digests
from api.native.request import NativeRequest
from api.native.transactions.parsing import step_of
from api.native.transactions.schema import AnyOperation, OperationResult, Transaction, TransactionDone
from api.openapi.operations import described
from api.operations.transactions.rights import Rights
from api.operations.transactions.steps import Check, Delete, Rename, Step, Tag, numbered, operation_of
from api.operations.transactions.transactions import Transactions
from api.operations.values import done_version
from cluster.errors import Refused, TrilithError
from cluster.limits import Limits
from cluster.text import decode_json
from metaraft.protocol.commands.transactions import OPERATIONS_MAX
from metaraft.protocol.results import ObjectDone

_OF_OPERATIONS = (
    "if-",
    "x-amz-acl",
    "x-amz-expected-bucket-owner",
    "x-amz-grant-",
    "x-amz-meta-",
    "x-amz-server-side-encryption",
    "x-amz-storage-class",
    "x-amz-tagging",
)
"""Headers that are refused, because a client may wrongly expect them to apply to the operations."""


@dataclass(frozen=True, slots=True)
class TransactionHandler:
    """Requests that run a transaction."""

    transactions: Transactions
    authorizer: Authorizer
    limits: Limits

    @described("run_transaction", body=Transaction, returns=TransactionDone)
    async def post(self, request: NativeRequest) -> Response:
        """Apply up to 100 operations together or not at all. Each needs the rights that it would need alone. An error
        names its `operation`, counted from 0; a false condition is 412. Signature Version 4 is accepted too."""
        operations = await self._operations(request)
        steps: list[Step] = []
        notes = [Notes() for _ in operations]
        code = "OutcomeUnknown"  # for the audit log, if the request is cancelled
        try:
            for number, operation in enumerate(operations):
                with numbered(number):
                    steps.append(step_of(operation, self.limits))
            done = await self.transactions.run(steps, Rights(self.authorizer, request.context), request.call, notes)
            code = ""
        except TrilithError as error:
            code = error_code(error)
            if (failed := operation_of(error)) is not None:
                error.message = f"operation {failed} ({_shown(operations[failed])}): {error.message}"
            raise
        finally:
            request.call.notes.objects = [
                note for one in zip(steps, notes, strict=False) for note in _noted(*one, code)
            ]
        results = [_result(*one) for one in zip(operations, steps, done.results, strict=True)]
        return json_response(200, TransactionDone(iso_time(done.time_ms), results))

    async def _operations(self, request: NativeRequest) -> list[AnyOperation]:
        for name in request.headers:
            if name.startswith(_OF_OPERATIONS):
                raise Refused("InvalidHeader", f"header {name[:80]!r} has no effect here; use the operations' fields")
        expected = expected_digests(request.headers)
        body = await read_whole(request.http, self.limits.transaction_bytes_max, limit="transaction_bytes_max")
        if expected.values:
            digester = Digester(expected.values)
            digester.update(body)
            digester.digests().check(expected)
        try:
            operations = decode_json(body, Transaction).operations
        except ValueError as error:
            raise Refused("MalformedJSON", f"the body is not the JSON of a transaction ({error})") from None
        if not operations:
            raise Refused("InvalidArgument", "a transaction has at least one operation")
        if len(operations) > OPERATIONS_MAX:
            message = f"a transaction has at most {OPERATIONS_MAX} operations, not {len(operations)}"
            raise Refused("TransactionTooLarge", message, limit={"operations_max": OPERATIONS_MAX})
        return operations


def _op(operation: AnyOperation) -> str:
    return str(operation.__struct_config__.tag)


def _shown(operation: AnyOperation) -> str:
    return f"{_op(operation)} {f'{operation.bucket}/{operation.key}'[:200]!r}"


def _result(operation: AnyOperation, step: Step, done: ObjectDone) -> OperationResult:
    result = OperationResult(_op(operation), operation.bucket, operation.key, done.existed)
    if isinstance(step, Check) and not done.existed:
        return result
    result.version_id = done_version(done) if step.name.which is None else which_id(step.name.which)
    result.delete_marker = done.delete_marker
    if not isinstance(step, Delete | Tag):  # their rights do not cover a read
        result.etag, result.size = done.etag, done.size
    return result


def _noted(step: Step, notes: Notes, code: str) -> list[ObjectNote]:
    """The entries of a step in the audit log. A rename has two: its decision is about the deletion of the source."""
    decision = "" if notes.decision is None else f"{notes.action}: {notes.decision}"
    named = [(step.source, decision), (step.name, "")] if isinstance(step, Rename) else [(step.name, decision)]
    return [
        ObjectNote(f"{name.bucket}/{name.key}", "" if name.which is None else which_id(name.which), code, decided_by)
        for name, decided_by in named
    ]
