"""Console sign-in through an OpenID Connect issuer (identity provider), using the authorization code flow with PKCE
(OpenID Connect Core 1.0, 3.1; RFC 7636; RFC 9700).

1. The page calls `begin` with its own address. It receives the issuer's URL and the encrypted state of the sign-in
   attempt, and keeps that state in the tab's session storage. Unlike a cookie, that storage cannot be written by pages
   from the object port.
2. The issuer redirects the browser back to the page, which calls `finish` with the attempt, the state and the code.
3. `finish` exchanges the code for an ID token, requests missing claims from the UserInfo endpoint, and calls
   AssumeRoleWithWebIdentity for each configured role. No role is needed if the issuer assigns policies directly.

So no process stores anything between the steps, and no process needs to know the address of a proxy. The issuer accepts
only the redirect URIs that are registered with it.
"""

import base64
import hashlib
import hmac
import re
import secrets
import ssl
import time
from collections.abc import Awaitable, Callable
from copy import replace
from pathlib import Path
from urllib.parse import quote_plus, urlencode, urljoin, urlsplit

import msgspec
import trio

from api.core.access.policies.condition_keys import Claim
from api.operator.console.roles import RoleAssumer
from api.operator.console.sessions import Sessions
from api.protocols.iam.sts.web_identity import (
    FETCH_TIMEOUT_S,
    DiscoveryDocument,
    WebIdentityVerifier,
    fetch,
    fetch_discovery_document,
    fetch_user_info,
    matches_issuer,
    require_secure_url,
    send_request,
)
from api.protocols.rest.bodies import json_response, read_json
from api.runtime.http.messages import Request, Response
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.input_files import read_secret
from cluster.limits import KIB
from cluster.log import get_logger
from cluster.oidc import OidcConfig
from cluster.sealing import Sealer
from metaraft.protocol.iam.model import SESSION_S_MAX
lazy from api.protocols.iam.sts.tokens import TokenIdentity

SIGN_IN_TIMEOUT_S = 900
"""How long a user has to complete the sign-in at the identity provider."""

DISCOVERY_CACHE_S = 300.0
"""How long an issuer's OpenID discovery document is cached."""

ISSUER_REQUESTS_MAX = 8
"""The maximum number of concurrent requests to issuers. It is limited because unauthenticated clients can trigger these
requests."""

_SEAL_CONTEXT = "console sign-in"
_BODY_BYTES_MAX = 16 * KIB
_CONSOLE_URL = re.compile(r"https?://[A-Za-z0-9.:\[\]-]{1,260}(/[A-Za-z0-9._~-]{1,100}){0,10}/console/")

_log = get_logger("console")


class BeginSignInBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that starts a sign-in. `page` is the URL of the console as the browser sees it."""

    issuer: str
    page: str


class FinishSignInBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that finishes a sign-in: the encrypted state of the sign-in attempt from `begin`, and the
    parameters of the OpenID Connect issuer's redirect."""

    attempt: str
    state: str
    code: str
    iss: str | None = None


class _SignInAttempt(msgspec.Struct, frozen=True, array_like=True):
    issuer: str
    page: str
    state: str
    nonce: str
    verifier: str
    expires_s: int


class _TokenResponse(msgspec.Struct, frozen=True):
    id_token: str | None = None
    access_token: str | None = None
    error: str | None = None
    error_description: str | None = None


class IssuerSignIn:
    """Signs users in through the OpenID Connect issuers that are configured with a `client_id`."""

    def __init__(self, issuers: tuple[OidcConfig, ...], roles: RoleAssumer, sessions: Sessions, sealer: Sealer) -> None:
        self._configs: dict[str, OidcConfig] = {}
        for each in issuers:
            if each.client_id:  # one OpenID issuer may be configured several times, with different client ids
                self._configs[f"{each.issuer} {each.client_id}" if each.issuer in self._configs else each.issuer] = each
        self._issuers = WebIdentityVerifier(issuers)
        self._roles = roles
        self._sessions = sessions
        self._sealer = sealer
        self._discovered: dict[OidcConfig, tuple[float, DiscoveryDocument]] = {}
        self._calls = trio.CapacityLimiter(ISSUER_REQUESTS_MAX)

    def list_issuers(self) -> Response:
        """Return the list of issuers that the sign-in page offers."""
        found = [{"issuer": name, "label": _issuer_label(each)} for name, each in self._configs.items()]
        return json_response(200, {"issuers": found})

    async def begin(self, request: Request) -> Response:
        """Start a sign-in. Return the issuer's authorization URL, and the encrypted state of this sign-in attempt,
        which the browser must send to `finish`.

        Raises Refused (MalformedJSON, SignInFailed) for an invalid request, and Unavailable if the issuer cannot be
        reached.
        """
        given = await _read_sign_in_body(request, BeginSignInBody)
        if not _CONSOLE_URL.fullmatch(given.page):
            raise _sign_in_error(f"the console's address must end in /console/, but is {given.page[:200]!r}")
        config = self._issuer_config(given.issuer)
        found = await self._cached_discovery_document(config)
        state, nonce, verifier = (secrets.token_urlsafe(32) for _ in range(3))
        back = urljoin(given.page, config.redirect_url) if config.redirect_url else given.page
        scopes = config.scopes or (config.discovery_url and found.scopes_supported) or ()
        attempt = _SignInAttempt(given.issuer, back, state, nonce, verifier, int(time.time()) + SIGN_IN_TIMEOUT_S)
        url = _with_query(
            found.authorization_endpoint,
            response_type="code",
            client_id=config.client_id,
            redirect_uri=back,
            scope=" ".join(dict.fromkeys(("openid", *scopes))),
            state=state,
            nonce=nonce,
            code_challenge=base64.urlsafe_b64encode(hashlib.sha256(verifier.encode()).digest(), padded=False).decode(),
            code_challenge_method="S256",
        )
        sealed = base64.b64encode(self._sealer.seal(msgspec.json.encode(attempt).decode(), _SEAL_CONTEXT)).decode()
        end = found.end_session_endpoint
        sign_out_url = _with_query(end, client_id=config.client_id) if end else None
        return json_response(200, {"url": url, "attempt": sealed, "sign_out_url": sign_out_url})

    async def finish(self, request: Request) -> Response:
        """Complete a sign-in: exchange the authorization code for an ID token, assume a role, and set the session
        cookie.

        Raises Refused (MalformedJSON, SignInFailed) if the request or the token is invalid, Refused (AccessDenied) if
        no role trusts the user, and Unavailable if the issuer or the metadata cannot be reached.
        """
        request.notes.action = "sts:AssumeRoleWithWebIdentity"
        given, began = await _read_sign_in_body(request, FinishSignInBody), trio.current_time()
        attempt = self._decrypt_sign_in_attempt(given)
        config = self._issuer_config(attempt.issuer)
        found = await self._cached_discovery_document(config)
        # Prevents mix-up attacks, in which one issuer's response is passed off as another's (RFC 9207).
        if given.iss is not None and not matches_issuer(config, found.issuer, given.iss):
            raise _sign_in_error(
                f"the sign-in response did not come from the identity provider {config.issuer}; try again"
            )
        token, access = await self._call_issuer(
            config, "get a token from", lambda: _exchange_code_for_tokens(config, found, attempt, given.code)
        )
        identity = await self._verify_id_token(config, token, attempt)
        more: tuple[Claim, ...] = ()
        if config.roles or config.user_info:  # a failure ends the sign-in, because a missing claim could lift a Deny
            more = await self._call_issuer(
                config, "query the UserInfo endpoint of", lambda: fetch_user_info(config, found, access, identity)
            )
        request = replace(request, deadline=request.deadline + trio.current_time() - began)
        lasts_s = min(self._sessions.lasts_s, SESSION_S_MAX)
        session = await self._roles.assume_role_for_id_token(request, config, token, identity, more, lasts_s)
        return await self._sessions.start_session(request, session)

    def _issuer_config(self, issuer: str) -> OidcConfig:
        if issuer not in self._configs:
            raise _sign_in_error(
                f"this host has no oidc.client_id for {issuer[:200]!r}; all hosts need the same [[oidc]]"
            )
        return self._configs[issuer]

    def _decrypt_sign_in_attempt(self, given: FinishSignInBody) -> _SignInAttempt:
        try:
            text = self._sealer.unseal(base64.b64decode(given.attempt, validate=True), _SEAL_CONTEXT)
            attempt = msgspec.json.decode(text, type=_SignInAttempt)
        except ValueError, Corrupt:
            raise _sign_in_error("this sign-in was not started on this cluster; try again") from None
        if not hmac.compare_digest(given.state.encode(), attempt.state.encode()):
            raise _sign_in_error("the identity provider's response belongs to another sign-in; try again")
        if time.time() >= attempt.expires_s:
            raise _sign_in_error(f"the sign-in took more than {SIGN_IN_TIMEOUT_S // 60} minutes; try again")
        return attempt

    async def _verify_id_token(self, config: OidcConfig, token: str, attempt: _SignInAttempt) -> TokenIdentity:
        try:
            identity = await self._issuers.verify(token, time.time(), config)
        except Refused as error:
            remedy = {
                "ExpiredTokenException": "; compare the clocks of this host and the identity provider",
                "IDPCommunicationError": "; for the reason, see the log event oidc_keys_unavailable",
            }
            raise _sign_in_error(error.message + remedy.get(error.code, "")) from None
        claims = dict(identity.claims)
        audiences = named if isinstance(named := claims.get("oaud"), tuple) else (named,)
        is_ours = config.client_id in audiences and claims.get("azp", config.client_id) == config.client_id
        if not is_ours:
            raise _sign_in_error(
                f"the ID token from {config.issuer} was not issued for the client {config.client_id!r}"
            )
        if claims.get("nonce") != attempt.nonce:
            raise _sign_in_error("the ID token lacks the nonce of this sign-in")
        return identity

    async def _cached_discovery_document(self, config: OidcConfig) -> DiscoveryDocument:
        known = self._discovered.get(config)
        if known is None or trio.current_time() >= known[0]:
            found = await self._call_issuer(
                config, "read the discovery document of", lambda: _fetch_discovery_document(config)
            )
            known = self._discovered[config] = trio.current_time() + DISCOVERY_CACHE_S, found
        return known[1]

    async def _call_issuer[T](self, config: OidcConfig, what: str, call: Callable[[], Awaitable[T]]) -> T:
        """Run `call`, a request to an issuer, with a timeout and a concurrency limit. `what` describes the request in
        the error message.

        Raises Refused (SignInFailed) if the issuer rejects the request, and Unavailable (IssuerUnavailable) if the
        request fails or times out.
        """
        reason = "it did not respond in time"
        try:
            with trio.move_on_after(2 * FETCH_TIMEOUT_S):
                async with self._calls:
                    return await call()
        except (OSError, ValueError, RecursionError) as error:
            reason = str(error)
            if isinstance(error, ssl.SSLCertVerificationError):
                reason += "; if the identity provider uses a private CA, set oidc.ca_file"
        _log.warning("oidc_sign_in_failed", issuer=config.issuer, reason=reason)
        raise Unavailable("IssuerUnavailable", f"the server could not {what} {config.issuer}: {reason}")


async def _fetch_discovery_document(config: OidcConfig) -> DiscoveryDocument:
    """Fetch the issuer's discovery document, and check that its endpoint URLs are secure. Raises the errors of
    `fetch`."""
    found = await fetch_discovery_document(fetch, config)
    require_secure_url(config, "authorization_endpoint", found.authorization_endpoint)
    require_secure_url(config, "token_endpoint", found.token_endpoint)
    if found.end_session_endpoint:
        require_secure_url(config, "end_session_endpoint", found.end_session_endpoint)
    return found


async def _exchange_code_for_tokens(
    config: OidcConfig, found: DiscoveryDocument, attempt: _SignInAttempt, code: str
) -> tuple[str, str]:
    """Exchange the authorization code for the ID token and the access token.

    Raises Refused (SignInFailed) if the issuer returns no ID token, and the errors of `fetch`.
    """
    form = {"grant_type": "authorization_code", "code": code, "redirect_uri": attempt.page}
    form |= {"client_id": config.client_id, "code_verifier": attempt.verifier}
    headers = {"Accept": "application/json", "Content-Type": "application/x-www-form-urlencoded"}
    message = ""
    for in_headers, in_form in await trio.to_thread.run_sync(_client_auth_variants, config):
        sent = urlencode(form | in_form).encode()
        status, body = await send_request(found.token_endpoint, config.ca_file, headers | in_headers, sent)
        try:
            tokens = msgspec.json.decode(body, type=_TokenResponse)
        except ValueError:
            tokens = _TokenResponse()
        if status == 200 and tokens.id_token:
            return tokens.id_token, tokens.access_token or ""
        if status == 200:
            raise _sign_in_error("the identity provider sent no ID token; allow the scope openid for this client")
        reason = ": ".join(text[:200] for text in (tokens.error, tokens.error_description) if text)
        message = f"the identity provider refused the token request ({reason or f'status {status}'})"
        if tokens.error == "invalid_grant":
            raise _sign_in_error(f"{message}; the code was used already or has expired, so try again")
        if status not in (401, 403) and tokens.error not in ("invalid_client", "unauthorized_client"):
            raise _sign_in_error(message)
    raise _sign_in_error(f"{message}; check oidc.client_id, and oidc.client_secret_file if the client is confidential")


def _client_auth_variants(config: OidcConfig) -> list[tuple[dict[str, str], dict[str, str]]]:
    """Return the headers and form fields for each way to authenticate the OAuth client (RFC 6749, 2.3.1). The caller
    tries both ways, because many issuers accept only one for each client and do not publish which."""
    if not (config.client_secret_file or config.client_secret):
        return [({}, {})]
    try:
        secret = config.client_secret or read_secret(Path(config.client_secret_file))
    except OSError as error:
        raise _sign_in_error(f"this host cannot read its oidc.client_secret_file: {error.strerror}") from None
    pair = base64.b64encode(f"{quote_plus(config.client_id)}:{quote_plus(secret)}".encode()).decode()
    return [({"Authorization": f"Basic {pair}"}, {}), ({}, {"client_secret": secret})]


async def _read_sign_in_body[T](request: Request, shape: type[T]) -> T:
    given = await read_json(request, shape, _BODY_BYTES_MAX, what="a sign-in")
    if given is None:
        raise Refused("MalformedJSON", "the request body is empty")
    return given


def _issuer_label(config: OidcConfig) -> str:
    return config.label or urlsplit(config.issuer).hostname or config.issuer


def _with_query(url: str, **parameters: str) -> str:
    return f"{url}{'&' if '?' in url else '?'}{urlencode(parameters)}"


def _sign_in_error(why: str) -> Refused:
    return Refused("SignInFailed", why)
