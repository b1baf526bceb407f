"""Authenticates requests of the native dialect: `Authorization: Bearer ACCESS:SECRET` or HTTP Basic (RFC 6750, 7617).

The response does not reveal whether the access key or the secret is wrong, and secrets are compared in constant time. A
wrong key is refused even where none is needed, and never treated as an anonymous request.
"""

import base64
import binascii
import hmac

from api.access.keyring import Keyring
from api.access.principal import ANONYMOUS, Principal, require_operator
from api.http.messages import Notes, Request
from cluster.errors import Refused

CHALLENGES = ('Basic realm="trilith", charset="UTF-8"', 'Bearer realm="trilith"')
"""WWW-Authenticate of each 401 (RFC 9110 11.6.1). Each is a header of its own, because Java's client reads only the
first scheme of a value."""


class Authenticator:
    """Authenticates by the keys of a keyring."""

    def __init__(self, keyring: Keyring) -> None:
        self._keyring = keyring

    async def authenticate(
        self, authorization: str | None, *, deadline: float, trace_id: str, notes: Notes | None = None
    ) -> Principal:
        """The principal of an Authorization header. Raises Refused (InvalidCredentials), Unavailable, Corrupt.

        `notes` get the access key if it exists: an unknown one may be a secret in the wrong place.
        """
        if authorization is None:
            return ANONYMOUS
        access_key, _, secret = pair(authorization).partition(":")
        given = secret.encode()

        def matches(right: str) -> bool:
            return hmac.compare_digest(given, right.encode())

        known = await self._keyring.match(access_key, matches, deadline=deadline, trace_id=trace_id)
        if notes is not None and self._keyring.is_cached(access_key):
            notes.access_key = access_key
        if known is None:
            raise _refused()
        return known.principal

    async def operator(self, request: Request) -> Principal:
        """The principal of a request that only root may send, also noted for the logs. Raises Refused (Unauthorized,
        AccessDenied) too."""
        principal = await self.authenticate(
            request.headers.get("authorization"),
            deadline=request.deadline,
            trace_id=request.request_id,
            notes=request.notes,
        )
        principal.note(request.notes)
        require_operator(principal)
        request.notes.decision = "allowed: the caller is the superuser"
        return principal


def pair(authorization: str) -> str:
    """`ACCESS:SECRET` of an Authorization header. Raises Refused (InvalidCredentials)."""
    scheme, _, token = authorization.strip().partition(" ")
    token = token.strip()
    match scheme.lower():
        case "bearer":
            return token
        case "basic":
            try:
                text = base64.b64decode(token, validate=True).decode()
            except (binascii.Error, ValueError):
                raise _refused() from None
            if base64.b64encode(text.encode()).decode() != token:  # the decoder ignores the unused bits at the end
                raise _refused()
            return text
        case _:
            raise Refused(
                "InvalidCredentials", "the Authorization header is neither 'Bearer ACCESS:SECRET' nor HTTP Basic"
            )


def _refused() -> Refused:
    return Refused("InvalidCredentials", "the access key or the secret key is wrong")
