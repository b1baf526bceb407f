"""Authenticates requests to the REST API, with `Authorization: Bearer ACCESS:SECRET` or HTTP Basic (RFC 6750, 7617).

The `trilith` command sends a signature instead (`trilith._protocol.signatures`). Its request is reduced to the parts
that the signature covers. A process accepts each signature once, so a recorded request cannot be replayed to that
process. Other processes are not informed of the signature, because that would cost a commit for each request.

The response does not reveal whether the access key or the secret is wrong, and secrets are compared in constant time. A
wrong key is refused even where no key is needed, and is never treated as an anonymous request.

The temporary credentials of a role also need their token in a header. Other temporary credentials are refused, because
temporary credentials of the root key must not administer the cluster.
"""

import base64
import binascii
import hmac
import time
from collections import OrderedDict
from collections.abc import Callable
from copy import replace

from api.core.access.keyring import CachedKey, Keyring
from api.core.access.principal import ANONYMOUS, Principal
from api.runtime.admission.request_slots import current_ticket
from api.runtime.http.messages import NO_BODY, Request, RequestBody, RequestLogFields
from cluster.errors import Refused
from trilith._protocol.signatures import (
    CHALLENGE,
    SCHEME,
    SECRET_SUFFIX,
    TAG_BYTES,
    RequestKey,
    SignedFields,
    StreamDecryptor,
    parse_authorization,
)

SESSION_HEADER = "x-amz-security-token"

CHALLENGES = ('Basic realm="trilith", charset="UTF-8"', CHALLENGE, 'Bearer realm="trilith"')
"""The WWW-Authenticate values of every 401 response (RFC 9110 11.6.1). Each is sent as a separate header, because
Java's client reads only the first scheme of a value."""

SKEW_S_MAX = 15 * 60
"""How long a signature is valid before and after its time, as in S3."""

USED_SIGNATURES_MAX = 10_000
"""How many used request signatures a port remembers to detect replays. The limit applies separately to reads and to
other requests (3 MiB of memory together)."""

_UNSIGNED = ("authorization", "host", "user-agent")


class Authenticator:
    """Authenticates REST requests with the access keys of a keyring."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring
        self._used_by_reads, self._used_by_writes = OrderedDict[int, None](), OrderedDict[int, None]()

    async def authenticate(
        self, authorization: str | None, *, deadline: float, trace_id: str, log_fields: RequestLogFields | None = None
    ) -> Principal:
        """Verify an Authorization header, and return its principal. Raises Refused (InvalidCredentials), Unavailable,
        Corrupt.

        The access key is only recorded in `log_fields` if it exists, because an unknown key may be a secret that was
        pasted into the wrong field.
        """
        if authorization is None:
            return ANONYMOUS
        return (
            await self._verify_access_key(*_parse_access_key(authorization), deadline, trace_id, log_fields)
        ).principal

    async def authenticate_request(self, request: Request) -> tuple[Principal, Request, RequestKey | None]:
        """Authenticate a request, and wait until admission control lets it run.

        Returns the principal, the request to handle, and the key of the body if the body is encrypted. Raises Refused
        (RequestTimeTooSkewed, InvalidHeader), and the errors of `authenticate`.
        """
        authorization = request.headers.get("authorization")
        if authorization is not None and authorization.startswith(SCHEME):
            return await self._authenticate_signed(authorization, request)
        principal = ANONYMOUS
        if authorization is not None:
            principal = (await self._verify_key_or_session(*_parse_access_key(authorization), request)).principal
        if (ticket := current_ticket.get()) is not None:
            await ticket.admit(request, principal)
        return principal, request, None

    async def _authenticate_signed(
        self, authorization: str, request: Request
    ) -> tuple[Principal, Request, RequestKey | None]:
        if (parsed := parse_authorization(authorization)) is None:
            raise Refused("InvalidCredentials", "the signature in the Authorization header is malformed")
        claim, given = parsed
        target = (request.path + b"?" + request.query).decode("latin-1")

        def matches(secret: str) -> bool:
            return hmac.compare_digest(given, claim.signature(secret, request.method, target, request.headers))

        known = await self._verify_key_or_session(claim.access_key, matches, request)
        check_signature_time(claim)
        _reject_replayed_signature(
            claim, self._used_by_reads if request.method in ("GET", "HEAD") else self._used_by_writes
        )
        if (ticket := current_ticket.get()) is not None:
            await ticket.admit(request, known.principal)
        key = RequestKey(known.secret, claim.nonce)
        return (
            known.principal,
            reduce_to_signed_request(request, claim, key),
            key if claim.content == "encrypted" else None,
        )

    async def _verify_access_key(
        self,
        access_key: str,
        matches: Callable[[str], bool],
        deadline: float,
        trace_id: str,
        log_fields: RequestLogFields | None,
    ) -> CachedKey:
        known = await self._keyring.verify_secret(access_key, matches, deadline=deadline, trace_id=trace_id)
        if log_fields is not None and self._keyring.is_cached(access_key):
            log_fields.access_key = access_key
        if known is None:
            raise _wrong_credentials_error()
        return known

    async def _verify_key_or_session(
        self, access_key: str, matches: Callable[[str], bool], request: Request
    ) -> CachedKey:
        if (token := request.headers.get(SESSION_HEADER)) is None:
            return await self._verify_access_key(
                access_key, matches, request.deadline, request.request_id, request.notes
            )
        try:
            known = await self._keyring.decrypt_session_token(
                access_key, token, deadline=request.deadline, trace_id=request.request_id
            )
        except Refused as error:
            raise Refused("InvalidCredentials", error.message) from None
        request.notes.access_key = access_key
        if not matches(known.secret):
            raise _wrong_credentials_error()
        if known.principal.session is None or not known.principal.session.is_role_or_external_user:
            raise Refused(
                "InvalidCredentials",
                "this API accepts temporary credentials only if they belong to a role, "
                "or to a sign-in with LDAP or OpenID Connect",
            )
        return known


def parse_credentials(authorization: str) -> str:
    """Extract `ACCESS:SECRET` from a Bearer or Basic Authorization header. Raises Refused (InvalidCredentials) if the
    header is malformed."""
    scheme, _, token = authorization.strip().partition(" ")
    token = token.strip()
    match scheme.lower():
        case "bearer":
            return token
        case "basic":
            try:
                text = base64.b64decode(token, validate=True).decode()
            except binascii.Error, ValueError:
                raise _wrong_credentials_error() from None
            # Require canonical base64, because the decoder ignores unused trailing bits.
            if base64.b64encode(text.encode()).decode() != token:
                raise _wrong_credentials_error()
            return text
        case _:
            raise Refused(
                "InvalidCredentials", "the Authorization header is neither 'Bearer ACCESS:SECRET' nor HTTP Basic"
            )


def _parse_access_key(authorization: str) -> tuple[str, Callable[[str], bool]]:
    """Return the access key in an Authorization header, and a function that compares a secret with the header's
    secret."""
    access_key, _, given = parse_credentials(authorization).partition(":")
    return access_key, lambda secret: hmac.compare_digest(given.encode(), secret.encode())


def _wrong_credentials_error() -> Refused:
    return Refused("InvalidCredentials", "the access key or the secret key is wrong")


def check_signature_time(claim: SignedFields) -> None:
    """Check that a signature's time is close to the server's clock. Raises Refused (RequestTimeTooSkewed) otherwise."""
    now = int(time.time())
    if (skew_s := abs(now - claim.signed_at)) > SKEW_S_MAX:
        message = (
            f"the time of the signature differs from the server's clock by {skew_s} s; "
            f"at most {SKEW_S_MAX} s are allowed"
        )
        raise Refused("RequestTimeTooSkewed", message, detail={"server_time": str(now)})


def _reject_replayed_signature(claim: SignedFields, used: OrderedDict[int, None]) -> None:
    """Record a signature's nonce as used. Raises Refused (RequestTimeTooSkewed) if the nonce was used before.

    The `trilith` command retries after that error with a new signature, so it recovers if a proxy has repeated its
    request.
    """
    if (nonce := int(claim.nonce, 16)) in used:
        message = "this signature has been used already; each request needs a new one"
        raise Refused("RequestTimeTooSkewed", message, detail={"server_time": str(int(time.time()))})
    used[nonce] = None
    if len(used) > USED_SIGNATURES_MAX:
        used.popitem(last=False)


def reduce_to_signed_request(request: Request, claim: SignedFields, key: RequestKey) -> Request:
    """Return the request reduced to its signed parts, with its secret headers and its body decrypted. Raises Refused
    (InvalidHeader) if a secret header is not encrypted."""
    headers = {name: request.headers[name] for name in (*claim.names, *_UNSIGNED) if name in request.headers}
    for name, value in headers.items():
        if name.endswith(SECRET_SUFFIX):
            try:
                headers[name] = key.decrypt(bytes.fromhex(value)).decode()
            except ValueError:
                raise Refused("InvalidHeader", f"the header {name} of a signed request must be encrypted") from None
    match claim.content:
        case "none":
            return replace(request, headers=headers, body=NO_BODY, length=0)
        case "plain":
            return replace(request, headers=headers)
        case "encrypted":
            # An empty body gets the length None instead of 0, because a handler might otherwise skip the body and not
            # verify its authentication tag.
            length = max(0, (request.length or 0) - TAG_BYTES) or None
            return replace(request, headers=headers, body=_DecryptedBody(request.body, key), length=length)


class _DecryptedBody:
    """Decrypts an encrypted request body as it is read. If the body was modified, raises Refused (BadDigest) instead of
    returning the last byte."""

    def __init__(self, body: RequestBody, key: RequestKey) -> None:
        self._pieces = aiter(body)
        self._decryption = StreamDecryptor(key.cipher())
        self._is_complete = False

    def __aiter__(self) -> _DecryptedBody:
        return self

    async def __anext__(self) -> bytes:
        while not self._is_complete:
            piece = await anext(self._pieces, None)
            try:
                plain = self._decryption.finish() if piece is None else self._decryption.feed(piece)
            except ValueError:
                raise Refused("BadDigest", "the request body was modified on its way to the server") from None
            self._is_complete = piece is None
            if plain:
                return plain
        raise StopAsyncIteration
