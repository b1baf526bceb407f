"""Console sessions. A session is an encrypted cookie that represents an access key, an assumed role or an external
user.

A session has no permissions of its own. Each request is given the session's credentials, and is then authorized like
any other request. A session therefore stops working when its access key is removed, is deactivated or gets a new
secret, when its role is deleted, or when it expires. No process stores session state, so each request of a browser may
go to a different host. The metadata records the sessions that were signed out, and each request checks those records.
Links and temporary credentials that a session has obtained stay valid after a sign-out, until they expire.
"""

import secrets
import time
from collections.abc import Awaitable
from copy import replace

import msgspec
import trio
from blake3 import blake3

from api.core.access.administrators import AdminAuthorizer
from api.core.access.bearer import Authenticator
from api.core.access.keyring import Keyring
from api.core.access.principal import Context, Principal, common_condition_keys
from api.core.access.sessions import Session, open_session, seal_session
from api.operator.console.address import ConsoleAddress
from api.operator.console.signing import SessionKey
from api.protocols.rest.bodies import json_response, read_json
from api.protocols.rest.errors import error_response
from api.runtime.http.messages import Request, Response
from cluster.errors import OutcomeUnknown, Refused, Unavailable, suppress_refused
from cluster.limits import KIB
from cluster.sealing import Sealer
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.commands.sign_outs import ID_BYTES, SignOut
from metaraft.protocol.iam.model import Entity
from metaraft.protocol.iam.queries import ListAccessKeys
from metaraft.protocol.queries.sign_outs import GetSignOuts

_SEAL_CONTEXT = "console cookie"
"""The text that a session cookie's encryption is bound to, in place of an access key. Access keys contain no spaces, so
the session token of temporary credentials, which is visible in presigned URLs, cannot be used as a console cookie."""

_BODY_BYTES_MAX = 4 * KIB

_COOKIE_BYTES_MAX = 4000
"""The size limit of a session token. Browsers store up to 4,096 bytes for a cookie's name and value (RFC 6265, 6.1)."""

_DIAGNOSTIC_PATHS = frozenset(
    b"/console/api/" + path
    for path in (b"session", b"operator/status", b"operator/events", b"operator/traffic", b"operator/logs")
)
"""The paths that an operator needs to diagnose an outage. Only these paths are served while the list of signed-out
sessions cannot be read."""

_DIAGNOSTIC_TIMEOUT_S = 1.0
"""How long a request for one of `_DIAGNOSTIC_PATHS` waits for the metadata before it skips the sign-out check."""


class SignInBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request to sign in with an access key."""

    access_key: str
    secret_key: str

    def __repr__(self) -> str:
        return f"SignIn({self.access_key!r}, [hidden])"


class SessionInfo(msgspec.Struct, omit_defaults=True):
    """What the console's pages are told about the signed-in user.

    * `actions` lists the administrative actions that the user may perform.
    * `role` is the role of a user who signed in through an issuer.
    * `dn` is the distinguished name of an LDAP user.
    * `issuer` is the issuer that assigned policies to the user without a role.
    """

    name: str
    access_key: str
    root: bool
    expires_s: int
    actions: list[str]
    arn: str
    role: str | None
    dn: str = ""
    issuer: str = ""


class Sessions:
    """Creates and validates console sessions. `lasts_s` is the maximum lifetime of a session."""

    def __init__(
        self,
        meta: AccessMetadata,
        keyring: Keyring,
        administrators: AdminAuthorizer,
        sealer: Sealer,
        cluster_id: str,
        lasts_s: float,
        address: ConsoleAddress,
    ) -> None:
        self.address = address
        self._meta = meta
        self._keyring = keyring
        self._administrators = administrators
        self._authenticator = Authenticator(keyring)
        self._sealer = sealer
        self._cookie = f"trilith-{cluster_id[:8]}"  # unique per cluster, because all ports of a host share cookies
        self.lasts_s = int(lasts_s)

    async def sign_in(self, request: Request) -> Response:
        """Check an access key and its secret key, and set the session cookie.

        Raises Refused (MalformedJSON) for an invalid body, Refused (InvalidCredentials) for a wrong key, and
        Unavailable if the metadata cannot be read.
        """
        given = await read_json(request, SignInBody, _BODY_BYTES_MAX, what="a key")
        if given is None:
            raise Refused("MalformedJSON", "the request body must have the fields access_key and secret_key")
        principal = await self._authenticate(request, given)
        parent, mark = self._keyring.secret_fingerprint(principal)
        now = int(time.time())
        nonce = secrets.token_hex(8)  # distinguishes two sessions that start in the same second
        return await self.start_session(request, Session(nonce, now, now + self.lasts_s, parent, mark))

    async def _authenticate(self, request: Request, given: SignInBody) -> Principal:
        """Return the principal for the submitted credentials. If `access_key` is a user name, try the secret key with
        each of that user's access keys."""

        def by_key(access_key: str) -> Awaitable[Principal]:
            pair, deadline, trace_id = f"Bearer {access_key}:{given.secret_key}", request.deadline, request.request_id
            return self._authenticator.authenticate(
                pair, deadline=deadline, trace_id=trace_id, log_fields=request.notes
            )

        try:
            return await by_key(given.access_key)
        except Refused as refusal:
            query = ListAccessKeys(Entity("user", "", given.access_key[:128]))
            with suppress_refused("NoSuchEntity", "BadQuery"):
                for key in (await self._meta.read(query, deadline=request.deadline)).keys:
                    with suppress_refused("InvalidCredentials"):
                        return await by_key(key.access_key)
            raise refusal from None

    async def start_session(self, request: Request, session: Session) -> Response:
        """Return a response that sets the cookie for `session` and describes the user.

        Raises Refused (SignInFailed) if the session does not fit in a cookie, Refused (Unauthorized) if its key or role
        is not valid, and Unavailable if the metadata cannot be read.
        """
        token = seal_session(self._sealer, _SEAL_CONTEXT, session)
        if len(token) > _COOKIE_BYTES_MAX:
            message = f"the session cookie needs {len(token)} bytes, but the limit is {_COOKIE_BYTES_MAX}"
            raise Refused("SignInFailed", f"{message}; the identity provider must send fewer session tags or groups")
        facts = await self._session_info(request, session)
        request.notes.user, request.notes.access_key = facts.name, facts.access_key
        cookie = self._set_cookie_header(request, token, session.expires_s - session.issued_s)
        return json_response(200, facts, ("set-cookie", cookie))

    async def sign_out(self, request: Request) -> Response:
        """Revoke the session on all hosts. The browser's cookie is removed even if the revocation fails."""
        response = Response(204)
        try:
            with suppress_refused("Unauthorized"):
                command = _sign_out_command(await self._require_session(request))
                await self._meta.commit(command, deadline=request.deadline)
        except (Unavailable, OutcomeUnknown) as error:
            message = f"this browser is signed out, but a copy of its cookie may stay valid: {error.message}"
            response = error_response(Unavailable(error.code, message), request.request_id)
        return replace(response, headers=(*response.headers, ("set-cookie", self._set_cookie_header(request, "", 0))))

    async def describe_session(self, request: Request) -> Response:
        """Return a description of the signed-in user. Raises Refused (Unauthorized) if the request has no valid
        session."""
        return json_response(200, await self._session_info(request, await self._require_session(request)))

    async def session_key(self, request: Request) -> SessionKey:
        """Return the credentials of the request's session, and record the user for the logs.

        Raises Refused (Unauthorized) if the session is not valid, Unavailable if the metadata cannot be read, and
        Corrupt if the stored secret key cannot be decrypted.
        """
        key, principal = await self._resolve_credentials(request, await self._require_session(request))
        principal.add_to_log_fields(request.notes)
        request.notes.access_key = key.access_key
        return key

    async def _require_session(self, request: Request) -> Session:
        """Return the session of a request. Raises Refused (Unauthorized) if the session is missing, has expired or was
        signed out."""
        session = self._decrypt_session_cookie(request)
        command, is_diagnosis = (
            _sign_out_command(session),
            request.method == "GET" and request.path in _DIAGNOSTIC_PATHS,
        )
        until = trio.current_time() + _DIAGNOSTIC_TIMEOUT_S if is_diagnosis else request.deadline
        try:
            found = await MetaCalls(self._meta, until=until).read(GetSignOuts(command.owner))
        except Unavailable:
            if is_diagnosis:
                return session
            raise
        if found.is_signed_out(command.session, command.expires_s) or found.is_covered_by_global_sign_out(
            session.issued_s
        ):
            raise Refused("Unauthorized", "the session was signed out; sign in again")
        return session

    def _decrypt_session_cookie(self, request: Request) -> Session:
        token = self._token_from_cookies(request.headers.get("cookie", ""))
        if not token:
            raise Refused("Unauthorized", "sign in with an access key and its secret key")
        try:
            return open_session(self._sealer, _SEAL_CONTEXT, token, time.time())
        except Refused:
            raise Refused("Unauthorized", "the session has expired or is not valid; sign in again") from None

    async def _resolve_credentials(self, request: Request, session: Session) -> tuple[SessionKey, Principal]:
        deadline, trace_id = request.deadline, request.request_id
        if session.is_role_or_external_user:
            access_key = "ASIA" + self._sealer.keyed_hash(session.secret).hex()[:16].upper()
            key = SessionKey(access_key, session.secret, seal_session(self._sealer, access_key, session))
            try:
                role = await self._keyring.decrypt_session_token(
                    access_key, key.token, deadline=deadline, trace_id=trace_id
                )
            except Refused as error:
                reason = error.message if session.external else "the role of this session was deleted"
                raise Refused("Unauthorized", f"{reason}; sign in again") from None
            return key, role.principal

        def matches(secret: str) -> bool:
            return self._sealer.matches_keyed_hash(secret, session.mark)

        known = await self._keyring.verify_secret(session.parent, matches, deadline=deadline, trace_id=trace_id)
        if known is None:
            raise Refused("Unauthorized", "the access key of this session is no longer valid; sign in with another one")
        return SessionKey(session.parent, known.secret), known.principal

    async def _session_info(self, request: Request, session: Session) -> SessionInfo:
        key, found = await self._resolve_credentials(request, session)
        principal = await self._keyring.refresh_principal(
            found, deadline=request.deadline, trace_id=request.request_id, fresh=True
        )
        is_root, caller = principal.kind == "root", principal.caller
        context = Context(request.client, lambda: common_condition_keys(request, time.time()))
        return SessionInfo(
            name=session.name or principal.display_name or principal.name,
            access_key=key.access_key,
            root=is_root,
            expires_s=session.expires_s,
            actions=self._administrators.allowed_actions(principal, context),
            arn=caller.arn,
            role=caller.parent_arn.rpartition("/")[2] if session.role_id else None,
            dn=session.ldap.dn if session.ldap else "",
            issuer=session.web.issuer if session.web else "",
        )

    def _token_from_cookies(self, cookies: str) -> str:
        for cookie in cookies.split(";"):
            name, _, value = cookie.strip().partition("=")
            if name == self._cookie:
                return value
        return ""

    def _set_cookie_header(self, request: Request, token: str, age_s: int) -> str:
        # If a proxy terminates TLS, only the Origin header shows that the browser uses HTTPS.
        has_tls = request.scheme == "https" or request.headers.get("origin", "").startswith("https:")
        path, secure = self.address.browser_path(request), "; Secure" if has_tls else ""
        return f"{self._cookie}={token}; Path={path}; Max-Age={age_s}; HttpOnly; SameSite=Strict{secure}"


def _sign_out_command(session: Session) -> SignOut:
    """Return the metadata command that signs a session out. The hashes in the command are computed only from session
    fields that exist in every release."""
    owner = (session.parent, session.role_id, session.name)
    hashes = (blake3(msgspec.json.encode(one)).digest(ID_BYTES) for one in (owner, (session.secret, session.issued_s)))
    return SignOut(next(hashes), next(hashes), session.expires_s)
