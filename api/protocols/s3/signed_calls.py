"""Authenticates requests that are not S3 operations, such as transactions, with a Signature Version 4 for the service
S3.

The signature must be in the Authorization header. A presigned URL does not cover the body, so anyone who has the URL
could choose what the request does.
"""

import hashlib
import time
from collections.abc import AsyncIterator
from copy import replace
from dataclasses import dataclass
from functools import partial

from api.core.access.call import sdk_invocation_id
from api.core.access.principal import Context, Principal
from api.protocols.s3.auth.authentication import SignatureAuthentication
from api.protocols.s3.auth.payload import HEADER
from api.protocols.s3.permissions.condition_keys import request_condition_keys
from api.runtime.admission.documents import document_memory
from api.runtime.http.messages import Request
from cluster.errors import Refused

_PAYLOAD_HEADERS = (HEADER, "x-amz-decoded-content-length")
"""The headers that describe the signed body. They do not apply to the decoded body that the REST API reads."""


@dataclass(frozen=True, slots=True)
class RestSignatureAuthenticator:
    """Authenticates REST requests that have an AWS signature; implements
    `api.protocols.rest.request.SignatureAuthenticator`. The body may have at most `bytes_max` bytes."""

    authentication: SignatureAuthentication
    bytes_max: int

    async def __call__(self, request: Request) -> tuple[Principal, Request, Context]:
        """Verify the signature, and return the caller, the request with its verified body, and its policy context.
        Raises Refused if the signature is invalid."""
        if HEADER not in request.headers:  # generic SigV4 signers hash the body but do not send x-amz-content-sha256
            request = await self._add_payload_hash(request)
        sender = await self.authentication.authenticate_s3_control_request(request)
        headers = {name: value for name, value in request.headers.items() if name not in _PAYLOAD_HEADERS}
        if headers.get("content-encoding") == "aws-chunked":
            del headers["content-encoding"]
        if (invocation := sdk_invocation_id(headers)) is not None:
            headers = {"idempotency-key": invocation, **headers}
        facts = partial(request_condition_keys, request, "", {}, sender.signature, time.time())
        request = replace(request, headers=headers, body=sender.payload.body(), length=sender.payload.size)
        return sender.principal, request, Context(request.client, facts)

    async def _add_payload_hash(self, request: Request) -> Request:
        with document_memory.buffer() as body:
            async for piece in request.body:
                document_memory.append(body, piece)
                if len(body) > self.bytes_max:
                    raise Refused("EntityTooLarge", f"the request body is larger than {self.bytes_max} bytes")

        async def replay_body() -> AsyncIterator[bytes]:
            yield bytes(body)

        headers = {**request.headers, HEADER: hashlib.sha256(body).hexdigest()}
        return replace(request, headers=headers, body=replay_body(), length=len(body))
