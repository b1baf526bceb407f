"""Authenticates S3 requests: finds the access key, verifies the signature, and opens the body that the signature
covers.

Like S3, an unknown access key and a wrong signature are refused with different errors. A request without a signature is
anonymous.
"""

import time
from collections.abc import Awaitable, Callable
from copy import replace
from functools import partial
from typing import Protocol

from api.core.access.keyring import CachedKey
from api.core.access.principal import ANONYMOUS
from api.protocols.s3.auth.claims import IN_QUERY, Claim, ClaimV2, signature_attributes
from api.protocols.s3.auth.payload import parse_payload_header
from api.protocols.s3.auth.presigned import merge_query_headers
from api.protocols.s3.auth.signature import parse, verify
from api.protocols.s3.auth.signed_body import open_body
from api.protocols.s3.protocol.minio_values import normalize_query
from api.protocols.s3.protocol.request import AuthenticatedRequest
from api.runtime.admission.request_slots import current_ticket
from api.runtime.http.messages import Request
from cluster.errors import Refused
lazy from api.protocols.s3.auth.post_signature import PostClaim


class Keys(Protocol):
    """The interface for looking up access keys. `api.core.access.keyring.Keyring` implements it."""

    async def find(self, access_key: str, *, deadline: float, trace_id: str = "") -> CachedKey | None:
        """Return the access key with its secret and principal, or None if it does not exist."""

    async def verify_secret(
        self,
        access_key: str,
        matches: Callable[[str], bool],
        *,
        deadline: float,
        trace_id: str = "",
        service: str = "s3",
        region: str = "",
    ) -> CachedKey | None:
        """Return the access key if `matches` returns True for its secret, otherwise None."""

    async def decrypt_session_token(
        self, access_key: str, token: str, *, deadline: float, trace_id: str = ""
    ) -> CachedKey:
        """Validate the session token of temporary credentials, and return their secret and principal."""


class SignatureAuthentication:
    """Authenticates requests by AWS signatures of Version 4 and, with `v2`, Version 2."""

    def __init__(self, keys: Keys, *, v2: bool, now: Callable[[], float] = time.time, like_minio: bool = False) -> None:
        self._keys = keys
        self._like_minio = like_minio
        self._v2 = v2
        self._now = now

    def authenticate(self, request: Request, bucket: str | None) -> Awaitable[AuthenticatedRequest]:
        """Verify the request's signature, and return the authenticated principal together with the request body.

        `bucket` is the bucket in the Host header of a virtual-hosted-style request. Raises Refused if the signature or
        the access key is invalid, and Unavailable or Corrupt if the key cannot be read.
        """
        try:
            claim = parse(request, v2=self._v2, like_minio=self._like_minio)
        except Refused:
            if not self._like_minio:
                raise
            return self._authenticate_ignoring_custom_parameters(request, bucket)
        if self._like_minio and isinstance(claim, ClaimV2):
            return self._authenticate_ignoring_custom_parameters(request, bucket)
        return self._verify_signature_and_open_body(claim, request, bucket)

    async def _authenticate_ignoring_custom_parameters(
        self, request: Request, bucket: str | None
    ) -> AuthenticatedRequest:
        """Authenticate a request after removing application-specific parameters from its query.

        MinIO ignores such parameters, and allows them to be repeated. Signature Version 4 covers them, but Version 2
        does not.
        """
        plain = replace(request, query=normalize_query(request.query))
        claim = parse(plain, v2=self._v2, like_minio=True)
        return await self._verify_signature_and_open_body(
            claim, plain, bucket, None if isinstance(claim, ClaimV2) else request
        )

    async def authenticate_s3_control_request(self, request: Request) -> AuthenticatedRequest:
        """Authenticate an S3 Control request.

        Unlike `authenticate`, this accepts only Signature Version 4, and allows repeated query parameters if the
        signature is in the Authorization header. The signature still covers the query.
        """
        signed = replace(request, query=b"") if "authorization" in request.headers else request
        return await self._verify_signature_and_open_body(parse(signed, like_minio=self._like_minio), request, None)

    async def _verify_signature_and_open_body(
        self, claim: Claim | None, request: Request, bucket: str | None, signed_request: Request | None = None
    ) -> AuthenticatedRequest:
        """Verify the parsed signature `claim` and open the request body. Without a claim, the request is anonymous.

        If parameters were removed from the query of `request`, `signed_request` is the original request, which the
        client signed.
        """
        if claim is None:
            if (ticket := current_ticket.get()) is not None:
                await ticket.admit(request)
            body = open_body(request, parse_payload_header(request.headers), None)
            return AuthenticatedRequest(ANONYMOUS, body, request)
        known, verified = await authenticate_access_key(
            self._keys,
            claim,
            partial(verify, claim, signed_request or request, now=self._now(), virtual_bucket=bucket),
            request,
        )
        body = open_body(request, verified.payload, verified.chunk_key)
        signature = signature_attributes(claim)
        if signature.kind == IN_QUERY:
            request = replace(request, headers=merge_query_headers(request))
        return AuthenticatedRequest(known.principal, body, request, signature)


async def authenticate_access_key[T](
    keys: Keys, claim: Claim | PostClaim, check: Callable[[str], T], request: Request
) -> tuple[CachedKey, T]:
    """Look up the access key of a parsed signature, and return the key together with the result of `check(secret)`.

    `check` may run more than once. The access key is recorded for the logs only if it exists, because an unknown key
    may be a secret that was entered in the wrong field. After a successful check, the request waits for a request slot
    (admission control).

    Raises the error that `check` raises for the current secret; Refused (InvalidAccessKeyId, InvalidToken,
    ExpiredToken, InvalidCredentials) for bad credentials; Unavailable or Corrupt if the key cannot be read.
    """
    access_key, ticket = claim.access_key, current_ticket.get()
    if claim.token:
        deadline, trace_id = request.deadline, request.request_id
        found = await keys.decrypt_session_token(access_key, claim.token, deadline=deadline, trace_id=trace_id)
        request.notes.access_key = access_key
        checked = check(found.secret)
        if ticket is not None:
            await ticket.admit(request, found.principal)
        return found, checked
    passed: list[T] = []
    refused: list[Refused] = []

    def matches(secret: str) -> bool:
        try:
            passed.append(check(secret))
        except Refused as error:
            refused.append(error)
            return False
        return True

    scope = None if isinstance(claim, ClaimV2) else claim.scope
    known = await keys.verify_secret(
        access_key,
        matches,
        deadline=request.deadline,
        trace_id=request.request_id,
        service="s3" if scope is None else scope.service,
        region="" if scope is None else scope.region,
    )
    if known is not None:
        request.notes.access_key = access_key
        if ticket is not None:
            await ticket.admit(request, known.principal)
        return known, passed[-1]
    if await keys.find(access_key, deadline=request.deadline, trace_id=request.request_id) is None:
        text = "The AWS Access Key Id you provided does not exist in our records."
        raise Refused("InvalidAccessKeyId", text, detail={"AWSAccessKeyId": access_key})
    request.notes.access_key = access_key
    raise refused[-1]
