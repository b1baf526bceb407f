"""REST routes for `POST /_trilith/transactions`. It validates the JSON of each operation, and converts it to a
transaction step."""

from dataclasses import replace

from msgspec import UNSET
from quart import Blueprint

from api.core.encryption.choice import EncryptionChoice
from api.core.operations.names import decode_key
from api.core.operations.transactions.permissions import StepAuthorizer
from api.core.operations.transactions.steps import (
    Check,
    Complete,
    Copy,
    Delete,
    Put,
    Rename,
    Step,
    Tag,
    attribute_errors_to_step,
    failed_step_number,
)
from api.core.operations.transactions.transactions import Transactions
from api.core.operations.values import (
    MetadataChanges,
    NewObject,
    ObjectDescription,
    RequestedPart,
    committed_version_id,
    parse_upload_id,
)
from api.protocols.rest.bodies import json_response
from api.protocols.rest.errors import error_code
from api.protocols.rest.headers import (
    CONTROL_CHARACTER,
    HEADER_NAME,
    METADATA_PREFIX,
    STORED_HEADERS,
    parse_object_metadata,
)
from api.protocols.rest.request import request, services
from api.protocols.rest.unsupported_headers import refuse_headers
from api.runtime.http.conditions import parse_entity_tags
from api.runtime.http.messages import ObjectOutcome, RequestLogFields, Response
from api.runtime.http.storage_classes import STORAGE_CLASS, requested_storage_class
from api.runtime.http.tags import OBJECT_TAGS_MAX, check_tags
from api.runtime.http.timestamps import iso_time
from api.runtime.http.version_ids import parse_version, selector_version_id
from api.runtime.openapi.operations import ANY_KEY, described
from cluster.errors import Refused, TrilithError
from cluster.limits import KIB, Limits
from cluster.text import decode_json
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.commands.transactions import OPERATIONS_MAX
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.results import ObjectDone
from trilith._protocol.transactions_schema import (
    PATH,
    AnyOperation,
    CheckOperation,
    CopyOperation,
    CopySource,
    DeleteOperation,
    OperationResult,
    PutOperation,
    RenameOperation,
    RenameSource,
    TagOperation,
    Transaction,
    TransactionDone,
)

_PER_OPERATION_HEADERS = ("x-amz-server-side-encryption*", STORAGE_CLASS)
"""The headers that other routes accept, but that a client may wrongly expect to apply to all operations."""

blueprint = Blueprint("transactions", __name__)


@blueprint.post(PATH)
@described(action=ANY_KEY, body=Transaction, returns=TransactionDone)
async def run_transaction() -> Response:
    """Apply up to 100 operations atomically. Each operation needs the same permissions as a separate request. An
    error has the zero-based index of the failed operation in `operation`; a failed condition returns 412. Signature
    Version 4 is accepted too."""
    operations = await _read_operations()
    steps: list[Step] = []
    notes = [RequestLogFields() for _ in operations]
    code = "OutcomeUnknown"  # the audit log gets this code if the request is cancelled
    try:
        for number, operation in enumerate(operations):
            with attribute_errors_to_step(number):
                steps.append(operation_to_step(operation, services.config.limits))
        done = await Transactions(services.operations).run(
            steps, StepAuthorizer(services.authorizer, request.context), request.call, notes
        )
        code = ""
    except TrilithError as error:
        code = error_code(error)
        if (failed := failed_step_number(error)) is not None:
            error.message = f"operation {failed} ({_describe_operation(operations[failed])}): {error.message}"
        raise
    finally:
        request.call.notes.objects = [
            note for one in zip(steps, notes, strict=False) for note in _audit_records(*one, code)
        ]
    results = [_operation_result(*one) for one in zip(operations, steps, done.results, strict=True)]
    return json_response(200, TransactionDone(iso_time(done.time_ms), results))


async def _read_operations() -> list[AnyOperation]:
    reason = "is not allowed in a transaction; use the fields of the individual operations"
    refuse_headers(request.message.headers, _PER_OPERATION_HEADERS, reason)
    body = await request.read_body(services.config.limits.transaction_bytes_max, "transaction_bytes_max")
    try:
        operations = decode_json(body, Transaction).operations
    except ValueError as error:
        raise Refused("MalformedJSON", f"the request body is not valid JSON for a transaction ({error})") from None
    if not operations:
        raise Refused("InvalidArgument", "a transaction must have at least one operation")
    if len(operations) > OPERATIONS_MAX:
        message = f"a transaction may have at most {OPERATIONS_MAX} operations, not {len(operations)}"
        raise Refused("TransactionTooLarge", message, limit={"operations_max": OPERATIONS_MAX})
    return operations


def _operation_name(operation: AnyOperation) -> str:
    return str(operation.__struct_config__.tag)


def _describe_operation(operation: AnyOperation) -> str:
    return f"{_operation_name(operation)} {f'{operation.bucket}/{operation.key}'[:200]!r}"


def _operation_result(operation: AnyOperation, step: Step, done: ObjectDone) -> OperationResult:
    result = OperationResult(_operation_name(operation), operation.bucket, operation.key, done.existed)
    if isinstance(step, Check) and not done.existed:
        return result
    result.version_id = committed_version_id(done) if step.name.which is None else selector_version_id(step.name.which)
    result.delete_marker = done.delete_marker
    # Permission to delete or tag an object does not allow reading its ETag and size, so the result must not reveal
    # them.
    if not isinstance(step, Delete | Tag):
        result.etag, result.size = done.etag, done.size
    return result


def _audit_records(step: Step, notes: RequestLogFields, code: str) -> list[ObjectOutcome]:
    """Return the audit log records for a step. A rename has two records, and its authorization decision goes into the
    record for the deleted source."""
    decision = "" if notes.decision is None else f"{notes.action}: {notes.decision}"
    named = [(step.source, decision), (step.name, "")] if isinstance(step, Rename) else [(step.name, decision)]
    return [
        ObjectOutcome(
            f"{name.bucket}/{name.key}", "" if name.which is None else selector_version_id(name.which), code, decided_by
        )
        for name, decided_by in named
    ]


HEADER_CHARACTERS_MAX = 8 * KIB
"""The maximum length of a stored header or a condition in a transaction. S3 allows this many bytes for all headers of a
PUT."""


def operation_to_step(operation: AnyOperation, limits: Limits) -> Step:
    """Validate an operation, and convert it to a transaction step. Raises Refused if it is invalid."""
    bucket, condition = operation.bucket, _parse_condition(operation)
    name = _parse_object_name(bucket, operation.key, getattr(operation, "version_id", None))
    match operation:
        case PutOperation():
            return _build_put_step(operation, name, condition, limits)
        case CopyOperation(source=source):
            replaces = (operation.content_type, operation.headers, operation.metadata) != (None, None, None)
            described = _parse_metadata(operation, limits)
            changes = MetadataChanges(
                described if replaces else None, None if operation.tags is None else described.tags
            )
            copied = _parse_object_name(
                bucket if source.bucket is None else source.bucket, source.key, source.version_id
            )
            return Copy(name, condition, copied, _parse_condition(source), _build_new_object(operation, changes))
        case RenameOperation(source=old):
            return Rename(name, condition, _parse_object_name(bucket, old.key, None), _parse_condition(old))
        case DeleteOperation():
            return Delete(name, condition, operation.bypass and name.which is not None)
        case TagOperation():
            return Tag(name, condition, check_tags(operation.tags, OBJECT_TAGS_MAX))
        case CheckOperation():
            return Check(name, condition)


def _build_put_step(put: PutOperation, name: ObjectName, condition: Condition, limits: Limits) -> Put | Complete:
    if [put.text, put.base64, put.upload_id].count(None) != 2:
        raise _invalid_argument_error("a put operation must have exactly one of text, base64 and upload_id")
    if put.upload_id is None:
        if put.parts is not None or put.size is not None:
            raise _invalid_argument_error("a put operation can have parts and size only together with upload_id")
        content = put.base64 or (put.text or "").encode()
        return Put(name, condition, _build_new_object(put, _parse_metadata(put, limits)), content)
    if {put.content_type, put.storage_class, put.encryption} != {None} or put.headers or put.metadata or put.tags:
        raise _invalid_argument_error(
            "a put operation with upload_id cannot set metadata, tags, storage class or encryption; "
            "set them when you create the upload"
        )
    parts = None if put.parts is None else tuple(RequestedPart(part.number, part.etag) for part in put.parts)
    return Complete(name, condition, parse_upload_id(put.upload_id), parts, put.size)


def _build_new_object[D: (ObjectDescription, MetadataChanges)](
    operation: PutOperation | CopyOperation, described: D
) -> NewObject[D]:
    asked, choice = operation.encryption, None
    if asked is not None:
        if asked.key and asked.mode != "SSE-KMS":
            raise _invalid_argument_error("a key can be specified only with the encryption mode SSE-KMS")
        choice = EncryptionChoice("kms" if asked.mode == "SSE-KMS" else "s3", asked.key)
    storage_class = (
        "" if operation.storage_class is None else requested_storage_class({STORAGE_CLASS: operation.storage_class})
    )
    return NewObject(described, encryption=choice, storage_class=storage_class)


def _parse_metadata(operation: PutOperation | CopyOperation, limits: Limits) -> ObjectDescription:
    headers = {name.lower(): value for name, value in (operation.headers or {}).items()}
    if other := headers.keys() - STORED_HEADERS:
        raise _invalid_argument_error(
            f"the header {min(other)[:80]!r} cannot be stored with an object; allowed: {', '.join(STORED_HEADERS)}"
        )
    headers["content-type"] = operation.content_type or ""
    for name, value in (operation.metadata or {}).items():
        if not name.isascii() or not HEADER_NAME.fullmatch(name.lower()):
            raise _invalid_argument_error(
                f"the metadata name {name[:80]!r} has characters that are not allowed in an HTTP header name"
            )
        headers[METADATA_PREFIX + name.lower()] = value
    described = parse_object_metadata(
        {name: _validate_header_value(name, value) for name, value in headers.items()}, limits, operation.key
    )
    return replace(described, tags=check_tags(operation.tags or {}, OBJECT_TAGS_MAX))


def _validate_header_value(name: str, value: str) -> str:
    if len(value) > HEADER_CHARACTERS_MAX or CONTROL_CHARACTER.search(value):
        raise _invalid_argument_error(
            f"the value of {name[:80]} must have at most {HEADER_CHARACTERS_MAX} characters, and no control characters"
        )
    return value.strip()


def _parse_object_name(bucket: str, key: str, version_id: str | None) -> ObjectName:
    return ObjectName(bucket, decode_key(key.encode()), None if version_id is None else parse_version(version_id))


def _parse_condition(given: AnyOperation | CopySource | RenameSource) -> Condition:
    match = None if given.if_match is UNSET else _validate_header_value("if_match", given.if_match)
    none_match = None if given.if_none_match is UNSET else _validate_header_value("if_none_match", given.if_none_match)
    condition = Condition(parse_entity_tags(match, weak=False), parse_entity_tags(none_match, weak=True))
    if condition.if_none_match == ():  # an empty list of ETags would be satisfied by every object
        raise _invalid_argument_error('if_none_match must be an ETag or "*"')
    return condition


def _invalid_argument_error(message: str) -> Refused:
    return Refused("InvalidArgument", message)
