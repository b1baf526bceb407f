"""Authenticates S3 requests: finds the access key, verifies the signature, and opens the body that the signature
covers.

Like S3, an unknown access key and a wrong signature are refused with different errors. A request without a signature is
anonymous.
"""

import time
from collections.abc import Callable, Mapping
from copy import replace
from typing import Protocol

from api.core.access.keyring import KnownKey
from api.core.access.principal import ANONYMOUS
from api.protocols.s3.auth.claims import IN_QUERY, Claim, ClaimV2, signature_of
from api.protocols.s3.auth.payload import payload_of
from api.protocols.s3.auth.post_signature import PostClaim
from api.protocols.s3.auth.presigned import with_hoisted
from api.protocols.s3.auth.signature import parse, verify
from api.protocols.s3.auth.signed_body import Body, open_body
from api.protocols.s3.protocol.minio_values import plain_query
from api.protocols.s3.protocol.request import Authenticated
from api.runtime.admission.request_slots import current_ticket
from api.runtime.http.messages import Request, RequestBody
from cluster.errors import Refused


class Keys(Protocol):
    """Finds access keys: `api.core.access.keyring.Keyring`."""

    async def find(self, access_key: str, *, deadline: float, trace_id: str = "") -> KnownKey | None:
        """The key, or None."""

    async def match(
        self,
        access_key: str,
        matches: Callable[[str], bool],
        *,
        deadline: float,
        trace_id: str = "",
        service: str = "s3",
        region: str = "",
    ) -> KnownKey | None:
        """The key if `matches` returns True for its secret."""

    async def open_session(self, access_key: str, token: str, *, deadline: float, trace_id: str = "") -> KnownKey:
        """Temporary credentials."""


class SignedPayload:
    """A signed body as `api.protocols.s3.protocol.request.Payload`."""

    def __init__(self, body: Body) -> None:
        self.size = body.length
        self.sha256 = body.sha256
        self.announced = body.announced
        self._body = body

    def body(self, *, digested: bool = False) -> RequestBody:
        """The bytes, which can be read once. `digested`: the caller checks their SHA-256 itself, as the writer of
        objects does, which hashes them anyway and compares before it commits."""
        if digested:
            self._body.skip_hash()
        return self._body

    def trailers(self) -> Mapping[str, str]:
        """The trailers; empty until the whole body was read."""
        return self._body.trailers


class SignatureAuthentication:
    """Authenticates requests by AWS signatures of Version 4 and, with `v2`, Version 2."""

    def __init__(self, keys: Keys, *, v2: bool, now: Callable[[], float] = time.time, like_minio: bool = False) -> None:
        self._keys = keys
        self._like_minio = like_minio
        self._v2 = v2
        self._now = now

    async def authenticate(self, request: Request, bucket: str | None) -> Authenticated:
        """The sender and the body. `bucket` is the one in the Host header. Raises Refused, Unavailable, Corrupt."""
        try:
            claim = parse(request, v2=self._v2, like_minio=self._like_minio)
        except Refused:
            if not self._like_minio:
                raise
            return await self._with_plain_query(request, bucket)
        if self._like_minio and isinstance(claim, ClaimV2):
            return await self._with_plain_query(request, bucket)
        return await self._verify(claim, request, bucket)

    async def _with_plain_query(self, request: Request, bucket: str | None) -> Authenticated:
        """MinIO ignores an application's own parameters, which may repeat. Version 4 signs them, and 2 does not."""
        plain = replace(request, query=plain_query(request.query))
        claim = parse(plain, v2=self._v2, like_minio=True)
        return await self._verify(claim, plain, bucket, None if isinstance(claim, ClaimV2) else request)

    async def authenticate_control(self, request: Request) -> Authenticated:
        """As `authenticate`, for S3 Control: only Version 4 counts, and the query may repeat a parameter if the
        signature is in the header. The signature still covers the query."""
        signed = replace(request, query=b"") if "authorization" in request.headers else request
        return await self._verify(parse(signed, like_minio=self._like_minio), request, None)

    async def _verify(
        self, claim: Claim | None, request: Request, bucket: str | None, sent: Request | None = None
    ) -> Authenticated:
        """`sent` is the request that was signed, if `request` has a shorter query."""
        if claim is None:
            if (ticket := current_ticket.get()) is not None:
                await ticket.enter(request)
            body = open_body(request, payload_of(request.headers), None)
            return Authenticated(ANONYMOUS, SignedPayload(body), request)
        known, verified = await match_key(
            self._keys,
            claim,
            lambda secret: verify(claim, sent or request, secret, self._now(), virtual_bucket=bucket),
            request,
        )
        body = open_body(request, verified.payload, verified.chunk_key)
        signature = signature_of(claim)
        if signature.kind == IN_QUERY:
            request = replace(request, headers=with_hoisted(request))
        return Authenticated(known.principal, SignedPayload(body), request, signature)


async def match_key[T](
    keys: Keys, claim: Claim | PostClaim, check: Callable[[str], T], request: Request
) -> tuple[KnownKey, T]:
    """The key of a claim, and the result of `check` for its secret. `check` may run more than once. Notes the
    access key for the logs if it exists: an unknown one may be a secret in the wrong place. A request that passes
    then waits for its place.

    Raises what `check` raises for the current secret; Refused (InvalidAccessKeyId, InvalidToken, ExpiredToken,
    InvalidCredentials), Unavailable, Corrupt.
    """
    access_key, ticket = claim.access_key, current_ticket.get()
    if claim.token:
        deadline, trace_id = request.deadline, request.request_id
        found = await keys.open_session(access_key, claim.token, deadline=deadline, trace_id=trace_id)
        request.notes.access_key = access_key
        checked = check(found.secret)
        if ticket is not None:
            await ticket.enter(request, found.principal)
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
    known = await keys.match(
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
            await ticket.enter(request, known.principal)
        return known, passed[-1]
    if await keys.find(access_key, deadline=request.deadline, trace_id=request.request_id) is None:
        text = "The AWS Access Key Id you provided does not exist in our records."
        raise Refused("InvalidAccessKeyId", text, detail={"AWSAccessKeyId": access_key})
    request.notes.access_key = access_key
    raise refused[-1]
