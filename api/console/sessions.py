"""Sessions of the console: an encrypted cookie that stands for the access key that somebody signed in with.

A session has no rights of its own. Each request gets the key of the session and is then decided like any other, so a
session ends when its key is removed, deactivated or gets another secret, and after a limited time.
"""

import time

import msgspec

from api.access.bearer import Authenticator
from api.access.keyring import Keyring, KnownKey
from api.access.principal import Principal
from api.access.rights import rights_in
from api.access.sessions import Session, open_session, seal_session
from api.http.messages import Request, Response
from api.native.bodies import json_response, read_json
from cluster.errors import Refused
from cluster.identity import Credentials
from cluster.limits import KIB
from cluster.sealing import Sealer

_BOUND_TO = "console cookie"
"""Stands for the access key in the token. No access key has a space, so no token of temporary credentials, which can be
seen in presigned URLs, is a session of the console."""

_BODY_BYTES_MAX = 4 * KIB


class SignIn(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that signs in."""

    access_key: str
    secret_key: str

    def __repr__(self) -> str:
        return f"SignIn({self.access_key!r}, [hidden])"


class SessionFacts(msgspec.Struct):
    """What the console shows of its user. `places`: the buckets, or prefixes in them, that its rights name; None if it
    can have any."""

    name: str
    access_key: str
    root: bool
    places: tuple[str, ...] | None
    expires_s: int


class Sessions:
    """Creates and opens sessions. `lasts_s` is how long a session lasts."""

    def __init__(self, keyring: Keyring, sealer: Sealer, cluster_id: str, lasts_s: float) -> None:
        self._keyring = keyring
        self._authenticator = Authenticator(keyring)
        self._sealer = sealer
        self._cookie = f"trilith-{cluster_id[:8]}"  # browsers send a cookie to all ports of a host
        self._lasts_s = int(lasts_s)

    async def sign_in(self, request: Request) -> Response:
        """Check a key and set the cookie. Raises Refused (InvalidCredentials, MalformedJSON), Unavailable."""
        given = await read_json(request, SignIn, _BODY_BYTES_MAX, what="a key")
        if given is None:
            raise Refused("MalformedJSON", "the body must have access_key and secret_key")
        principal = await self._authenticator.authenticate(
            f"Bearer {given.access_key}:{given.secret_key}",
            deadline=request.deadline,
            trace_id=request.request_id,
            notes=request.notes,
        )
        request.notes.user, request.notes.access_key = principal.display_name, principal.access_key
        parent, mark = self._keyring.mark(principal)
        now = int(time.time())
        session = Session("", now, now + self._lasts_s, parent, mark)
        token = seal_session(self._sealer, _BOUND_TO, session)
        cookie = self._header(request, token, self._lasts_s)
        return json_response(200, _facts(principal, parent, session), ("set-cookie", cookie))

    def sign_out(self, request: Request) -> Response:
        """Remove the cookie."""
        return Response(204, (("set-cookie", self._header(request, "", 0)),))

    async def get(self, request: Request) -> Response:
        """Who is signed in. Raises Refused (Unauthorized)."""
        session, known = await self._open(request)
        principal = await self._keyring.in_force(
            known.principal, deadline=request.deadline, trace_id=request.request_id, fresh=True
        )
        return json_response(200, _facts(principal, session.parent, session))

    async def key(self, request: Request) -> Credentials:
        """The key of the session. Raises Refused (Unauthorized), Unavailable, Corrupt."""
        session, known = await self._open(request)
        return Credentials(session.parent, known.secret)

    async def _open(self, request: Request) -> tuple[Session, KnownKey]:
        token = self._token(request.headers.get("cookie", ""))
        if not token:
            raise Refused("Unauthorized", "sign in with an access key and its secret key")
        try:
            session = open_session(self._sealer, _BOUND_TO, token, time.time())
        except Refused:
            raise Refused("Unauthorized", "the session has ended; sign in again") from None

        def matches(secret: str) -> bool:
            return self._sealer.has_mark(secret, session.mark)

        deadline, trace_id = request.deadline, request.request_id
        known = await self._keyring.match(session.parent, matches, deadline=deadline, trace_id=trace_id)
        if known is None:
            raise Refused("Unauthorized", "the access key of this session is no longer valid; sign in with another one")
        return session, known

    def _token(self, cookies: str) -> str:
        for cookie in cookies.split(";"):
            name, _, value = cookie.strip().partition("=")
            if name == self._cookie:
                return value
        return ""

    def _header(self, request: Request, token: str, age_s: int) -> str:
        secure = "; Secure" if request.scheme == "https" else ""
        return f"{self._cookie}={token}; Path=/console/; Max-Age={age_s}; HttpOnly; SameSite=Strict{secure}"


def _facts(principal: Principal, access_key: str, session: Session) -> SessionFacts:
    is_root = principal.kind == "root"
    name = principal.display_name or principal.name
    return SessionFacts(name, access_key, is_root, None if is_root else _places(principal), session.expires_s)


def _places(principal: Principal) -> tuple[str, ...] | None:
    """What the rights of a user, or of its key, name. None if one of its policies is not from `api.access.rights`."""
    caller = principal.caller
    if caller.key_policy is not None:
        policies = [caller.key_policy]
    elif caller.kind == "root":
        return None
    else:
        policies = [attached.policy for attached in caller.identity_policies]
    found = [rights_in(policy.text) for policy in policies]
    if None in found:
        return None
    return tuple(dict.fromkeys(place for rights in found if rights is not None for place in rights.places))
