"""The entry point of IAM and STS: `POST /` with a form, or `GET /` or `POST /` with the same parameters in the query.

A request is signed for the service that its action belongs to, `iam` or `sts`, and a signature for S3 is refused here.
The body is read before the signature is verified, because that covers its hash; so it is small and its memory bounded.
Source: IAM User Guide, 'Making HTTP query requests'.
"""

import hashlib
from collections.abc import Mapping
from copy import replace

from api.core.access.call import Call, invocation_id
from api.core.access.principal import ANONYMOUS, Principal, common_facts
from api.protocols.iam.protocol.request import ANY_PARAMETERS, IamRequest, Operation, Operations, Services
from api.protocols.iam.protocol.responses import VERSIONS, Service, error_response, result_response
from api.protocols.s3.auth.authentication import match_key
from api.protocols.s3.auth.payload import HEADER
from api.protocols.s3.auth.signature import parse, verify
from api.runtime.admission.documents import DocumentMemory
from api.runtime.http.messages import Request, Response, parse_query
from cluster.errors import Refused, TrilithError
from cluster.limits import KIB, MIB

BODY_BYTES_MAX = 256 * KIB
"""The largest policy with its white space has 24 KiB, three times that when it is percent-encoded."""

BODIES_BYTES_MAX = 16 * MIB
"""Of all requests that are being read."""

_FORM = "application/x-www-form-urlencoded"
_OTHER_PARAMETERS = frozenset({"Action", "Version"})


def is_query_request(method: str, path: bytes, query: bytes, headers: Mapping[str, str]) -> bool:
    """Whether a request is for IAM or STS. S3 has no forms of this type, and no such parameters."""
    if path not in (b"/", b""):
        return False
    if method == "POST" and headers.get("content-type", "").partition(";")[0].strip().lower() == _FORM:
        return True
    names = {item.partition(b"=")[0] for item in query.split(b"&")}
    return method in ("GET", "POST") and names >= {b"Action", b"Version"}


class IamDialect:
    """Handles requests of IAM and STS. Its methods never raise a TrilithError."""

    def __init__(self, services: Services, operations: Operations) -> None:
        self.services = services
        self._operations = operations
        self._memory = DocumentMemory(BODIES_BYTES_MAX)

    async def handle(self, request: Request) -> Response:
        """The response to a request, also for an error."""
        service: Service = "iam"
        try:
            request, body = await self._with_hash(request)
            given = _parameters(request, body)
            action, operation = self._operation(given)
            service = operation.service
            request.notes.operation = request.notes.action = f"{service}:{action}"
            result = await self._call(request, given, action, operation)
        except TrilithError as error:
            return error_response(service, error, request.request_id)
        return result_response(service, action, result, request.request_id)

    def error(self, error: TrilithError, request_id: str, _method: str, _path: bytes) -> Response:
        """The response to a request that failed before it reached the dialect."""
        return error_response("iam", error, request_id)

    async def _with_hash(self, request: Request) -> tuple[Request, bytes]:
        """The request with the hash of its body in the header that S3 has for it, and the body."""
        if request.length is not None and request.length > BODY_BYTES_MAX:
            raise _too_large()
        with self._memory.buffer() as data:
            async for piece in request.body:
                self._memory.append(data, piece)
                if len(data) > BODY_BYTES_MAX:
                    raise _too_large()
            body = bytes(data)
        headers = {**request.headers, HEADER: hashlib.sha256(body).hexdigest()}
        return replace(request, headers=headers), body

    def _operation(self, given: Mapping[str, str]) -> tuple[str, Operation]:
        action, version = given.get("Action", ""), given.get("Version", "")
        operation = self._operations.get(action)
        if operation is None or version != VERSIONS[operation.service]:
            raise Refused("InvalidAction", f"Could not find operation {action[:80]} for version {version[:40]}")
        if ANY_PARAMETERS in operation.parameters:
            return action, operation
        for name in filter(given.get, given):  # SDKs send an empty list as a parameter without a value
            first = name.partition(".")[0]
            if first not in operation.parameters | _OTHER_PARAMETERS and not first.lower().startswith("x-amz-"):
                raise Refused("ValidationError", f"the parameter {name[:80]!r} of {action} is not supported")
        return action, operation

    async def _call(self, request: Request, given: Mapping[str, str], action: str, operation: Operation) -> str | None:
        principal = ANONYMOUS if operation.public else await self._sender(request, operation.service)
        call = Call(
            principal, request.deadline, request.request_id, invocation_id(request.headers), notes=request.notes
        )
        facts = common_facts(request, self.services.now()) | {"aws:requestedregion": self.services.region}
        return await operation.handler(IamRequest(action, given, call, facts, self.services, operation.service))

    async def _sender(self, request: Request, service: Service) -> Principal:
        """Who has signed a request, with the policies in force."""
        claim = parse(request, services=(service,))
        if claim is None:
            raise Refused("MissingAuthenticationToken", "Request is missing Authentication Token")
        keyring, now = self.services.keyring, self.services.now()
        known, _ = await match_key(keyring, claim, lambda secret: verify(claim, request, secret, now), request)
        principal = await keyring.in_force(
            known.principal, deadline=request.deadline, trace_id=request.request_id, fresh=True
        )
        session = principal.session
        if service == "iam" and session is not None and not session.has_own_rights:
            raise Refused("InvalidClientTokenId", "session credentials of a user cannot call IAM, those of a role can")
        return principal


def _parameters(request: Request, body: bytes) -> dict[str, str]:
    """The parameters in query and body. One may be in both, with the same value. Raises Refused (ValidationError)."""
    try:
        in_query, in_body = parse_query(request.query), parse_query(body)
    except Refused as error:
        raise Refused("ValidationError", error.message) from None
    for name, value in in_query.items():
        if in_body.get(name, value) != value:
            raise Refused("ValidationError", f"the parameter {name[:80]!r} has different values in query and body")
    return in_query | in_body


def _too_large() -> Refused:
    return Refused("RequestEntityTooLarge", f"a request to IAM has at most {BODY_BYTES_MAX} bytes")
