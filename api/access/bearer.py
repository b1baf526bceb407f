"""Authenticates requests of the native dialect: `Authorization: Bearer ACCESS:SECRET` or HTTP Basic (RFC 6750, 7617).

The response does not reveal whether the access key or the secret is wrong, and secrets are compared in constant time. A
wrong key is refused even where none is needed, and never treated as an anonymous request.

The temporary credentials of a role also need their token in a header. Other temporary credentials are refused, because
those of the root key must not administer the cluster.
"""

import base64
import binascii
import hmac

from api.access.keyring import Keyring
from api.access.principal import ANONYMOUS, Principal
from api.admission.places import current_ticket
from api.http.messages import Notes, Request
from cluster.errors import Refused

SESSION_HEADER = "x-amz-security-token"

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

    async def sender(self, request: Request) -> Principal:
        """The principal of a request, once the request has its place. Raises as `authenticate`."""
        authorization, token = request.headers.get("authorization"), request.headers.get(SESSION_HEADER)
        if authorization is not None and token is not None:
            principal = await self._role(authorization, token, request)
        else:
            principal = await self.authenticate(
                authorization, deadline=request.deadline, trace_id=request.request_id, notes=request.notes
            )
        if (ticket := current_ticket.get()) is not None:
            await ticket.enter(request, principal)
        return principal

    async def _role(self, authorization: str, token: str, request: Request) -> Principal:
        access_key, _, secret = pair(authorization).partition(":")
        try:
            known = await self._keyring.open_session(
                access_key, token, deadline=request.deadline, trace_id=request.request_id
            )
        except Refused as error:
            raise Refused("InvalidCredentials", error.message) from None
        request.notes.access_key = access_key
        if not hmac.compare_digest(secret.encode(), known.secret.encode()):
            raise _refused()
        if known.principal.session is None or not known.principal.session.has_own_rights:
            raise Refused("InvalidCredentials", "this API accepts temporary credentials only of a role or of a sign-in")
        return known.principal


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
