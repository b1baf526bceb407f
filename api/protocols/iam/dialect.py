"""The entry point of IAM and STS: `POST /` with a form, or `GET /` or `POST /` with the same parameters in the query.

A request must be signed for the service that its action belongs to, `iam` or `sts`. A signature for S3 is refused here.
The signature covers the hash of the body, so the body is read before the signature is verified. For that reason, the
size of each body and the memory for all bodies are limited.

Source: IAM User Guide, 'Making HTTP query requests'.
"""

import hashlib
from collections.abc import Callable, Mapping
from copy import replace
from functools import cached_property

from api.core.access.call import Call, sdk_invocation_id
from api.core.access.principal import ANONYMOUS, Principal, common_condition_keys
from api.protocols.iam.protocol.request import ANY_PARAMETERS, IamRequest, IamServices, Operation, Operations
from api.protocols.iam.protocol.responses import VERSIONS, Service, error_response, result_response
from api.protocols.s3.auth.authentication import authenticate_access_key
from api.protocols.s3.auth.payload import HEADER
from api.protocols.s3.auth.signature import parse, verify
from api.runtime.admission.documents import RequestBodyMemoryLimit
from api.runtime.http.messages import Request, Response, parse_query
from cluster.errors import Refused, TrilithError
from cluster.limits import KIB, MIB

BODY_BYTES_MAX = 256 * KIB
"""The maximum size of a request body. The largest policy has 24 KiB including white space, and three times as much when
it is percent-encoded."""

TOTAL_BODY_BYTES_MAX = 16 * MIB
"""The maximum total size of all request bodies that are being read at the same time."""

_FORM = "application/x-www-form-urlencoded"
_COMMON_PARAMETERS = frozenset({"Action", "Version"})


def is_iam_or_sts_request(method: str, path: bytes, query: bytes, headers: Mapping[str, str]) -> bool:
    """Return whether a request is for IAM or STS. S3 requests never use URL-encoded forms or the parameters `Action`
    and `Version`."""
    if path not in (b"/", b""):
        return False
    if method == "POST" and headers.get("content-type", "").partition(";")[0].strip().lower() == _FORM:
        return True
    names = {item.partition(b"=")[0] for item in query.split(b"&")}
    return method in ("GET", "POST") and names >= {b"Action", b"Version"}


class IamDialect:
    """Handles IAM and STS requests. Its methods turn a TrilithError into an error response and never raise it."""

    def __init__(self, services: IamServices, build_operations: Callable[[], Operations]) -> None:
        self.services = services
        self._build_operations = build_operations
        self._memory = RequestBodyMemoryLimit(TOTAL_BODY_BYTES_MAX)

    @cached_property
    def _operations(self) -> Operations:
        """The operations by name. They are built at the first request, because many clusters never use IAM or STS."""
        return self._build_operations()

    async def handle(self, request: Request) -> Response:
        """Handle a request and return its response, which is an error response if the request fails."""
        service: Service = "iam"
        try:
            request, body = await self._read_and_hash_body(request)
            parameters = _parse_parameters(request, body)
            action, operation = self._find_operation(parameters)
            service = operation.service
            request.notes.operation = request.notes.action = f"{service}:{action}"
            result = await self._call_operation(request, parameters, action, operation)
        except TrilithError as error:
            return error_response(service, error, request.request_id)
        return result_response(service, action, result, request.request_id)

    def error(self, error: TrilithError, request_id: str, _method: str, _path: bytes) -> Response:
        """Return the error response for a request that failed before it reached `handle`."""
        return error_response("iam", error, request_id)

    async def _read_and_hash_body(self, request: Request) -> tuple[Request, bytes]:
        """Read the body, and return it with a copy of the request whose S3 payload hash header is set to the body's
        SHA-256."""
        if request.length is not None and request.length > BODY_BYTES_MAX:
            raise _body_too_large_error()
        with self._memory.buffer() as data:
            async for piece in request.body:
                self._memory.append(data, piece)
                if len(data) > BODY_BYTES_MAX:
                    raise _body_too_large_error()
            body = bytes(data)
        headers = {**request.headers, HEADER: hashlib.sha256(body).hexdigest()}
        return replace(request, headers=headers), body

    def _find_operation(self, parameters: Mapping[str, str]) -> tuple[str, Operation]:
        action, version = parameters.get("Action", ""), parameters.get("Version", "")
        operation = self._operations.get(action)
        if operation is None or version != VERSIONS[operation.service]:
            raise Refused("InvalidAction", f"Could not find operation {action[:80]} for version {version[:40]}")
        if ANY_PARAMETERS in operation.parameters:
            return action, operation
        for name in filter(parameters.get, parameters):  # SDKs send an empty list as a parameter without a value
            first = name.partition(".")[0]
            if first not in operation.parameters | _COMMON_PARAMETERS and not first.lower().startswith("x-amz-"):
                raise Refused("ValidationError", f"the parameter {name[:80]!r} of {action} is not supported")
        return action, operation

    async def _call_operation(
        self, request: Request, parameters: Mapping[str, str], action: str, operation: Operation
    ) -> str | None:
        principal = ANONYMOUS if operation.public else await self._authenticate_signer(request, operation.service)
        call = Call(
            principal, request.deadline, request.request_id, sdk_invocation_id(request.headers), notes=request.notes
        )
        facts = common_condition_keys(request, self.services.now()) | {"aws:requestedregion": self.services.region}
        return await operation.handler(IamRequest(action, parameters, call, facts, self.services, operation.service))

    async def _authenticate_signer(self, request: Request, service: Service) -> Principal:
        """Verify the signature of a request, and return the principal who signed it, with the principal's current
        policies."""
        claim = parse(request, services=(service,))
        if claim is None:
            raise Refused("MissingAuthenticationToken", "Request is missing Authentication Token")
        keyring, now = self.services.keyring, self.services.now()
        known, _ = await authenticate_access_key(
            keyring, claim, lambda secret: verify(claim, request, secret, now), request
        )
        principal = await keyring.refresh_principal(
            known.principal, deadline=request.deadline, trace_id=request.request_id, fresh=True
        )
        session = principal.session
        if service == "iam" and session is not None and not session.is_role_or_external_user:
            raise Refused(
                "InvalidClientTokenId",
                "a user's temporary credentials cannot call IAM; use an access key or the credentials of a role",
            )
        return principal


def _parse_parameters(request: Request, body: bytes) -> dict[str, str]:
    """Return the parameters from the query string and the body.

    Raises Refused (ValidationError) if they are malformed, or if a parameter has different values in the query and the
    body.
    """
    try:
        in_query, in_body = parse_query(request.query), parse_query(body)
    except Refused as error:
        raise Refused("ValidationError", error.message) from None
    for name, value in in_query.items():
        if in_body.get(name, value) != value:
            raise Refused("ValidationError", f"the parameter {name[:80]!r} has different values in query and body")
    return in_query | in_body


def _body_too_large_error() -> Refused:
    return Refused("RequestEntityTooLarge", f"the body of an IAM or STS request must not exceed {BODY_BYTES_MAX} bytes")
