"""The OpenID Connect issuers in `cluster.toml`, and their signing keys.

Keys are fetched from the configured URL, or else from the URL that the issuer publishes (OpenID Connect Discovery 1.0).
A URL in a token is never used, and redirects are not followed. Keys are cached, and are fetched again when a token has
an unknown key id. Unlike MinIO, Trilith accepts no token that is signed with the client secret or is for another
tenant, because third parties could create those.
"""

import math
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial

import msgspec
import trio

from api.core.access.policies.condition_keys import Claim
from api.runtime.outbound.http import ExternalHttpClient
from cluster.errors import Refused
from cluster.input_files import read_text
from cluster.log import get_logger
from cluster.oidc import JWKS_URL, OidcConfig
from cluster.outside_tls import outbound_tls_context
from cluster.text import decode_base64url, decode_json
lazy from api.protocols.iam.sts.tokens import (
    TokenIdentity,
    UnknownKeyError,
    check_jwk_set,
    claims_for_policy_conditions,
    invalid_token_error,
    verify_token,
)

TOKEN_CHARACTERS_MAX = 100_000
"""The maximum length of a web identity token.

AWS allows 20,000 characters, which is too few for the ids of 400 groups. This limit is enough for the DNs of 400
groups.
"""

KEY_CACHE_S = 3600.0
"""How long an OpenID Connect issuer's cached signing keys are used before they are fetched again."""

KEY_REFETCH_INTERVAL_S = 60.0
"""The minimum interval between fetches of an issuer's keys after a failure, or for tokens with unknown key ids."""

FETCH_TIMEOUT_S = 5.0
"""The timeout for a request to an issuer that sends no data."""

_BEARER_TOKEN = re.compile(rb"[!-~]+")

_log = get_logger("api")

type Fetch = Callable[[str, str, str], Awaitable[bytes]]
"""A function with the signature and the errors of `fetch`. Tests supply their own."""


async def fetch(url: str, ca_file: str = "", token_file: str = "") -> bytes:
    """Download a small document with GET. Raises OSError if the request fails, and ValueError for any status except
    200.

    Redirects are not followed. Both files are read on every call, because Kubernetes replaces them while the process
    runs.
    """
    headers = {"Accept": "application/json, application/jwk-set+json, */*"}
    if token_file:
        token = (await trio.to_thread.run_sync(read_text, token_file)).strip().encode()
        if not _BEARER_TOKEN.fullmatch(token):
            raise ValueError(f"{token_file} must contain exactly one bearer token")
        headers["Authorization"] = f"Bearer {token.decode()}"
    status, body = await send_request(url, ca_file, headers)
    if status != 200:
        raise ValueError(f"the response has status {status} ({len(body)} bytes); expected status 200")
    return body


async def send_request(
    url: str, ca_file: str, headers: Mapping[str, str], form: bytes | None = None
) -> tuple[int, bytes]:
    """Send a GET, or a POST if there is a form, and return the response's status and body. Raises OSError,
    ValueError."""
    async with ExternalHttpClient(
        FETCH_TIMEOUT_S, partial(outbound_tls_context, ca_file if url.startswith("https:") else "")
    ) as service:
        return await service.call(url, headers, form)


class DiscoveryDocument(msgspec.Struct, frozen=True):
    """An issuer's OpenID Connect discovery document. An issuer that only signs tokens, such as Kubernetes, has no
    endpoints."""

    issuer: str
    jwks_uri: str = ""
    authorization_endpoint: str = ""
    token_endpoint: str = ""
    end_session_endpoint: str | None = None
    userinfo_endpoint: str | None = None
    scopes_supported: tuple[str, ...] | None = None


async def fetch_discovery_document(get: Fetch, config: OidcConfig) -> DiscoveryDocument:
    """Fetch and return an issuer's discovery document. Raises OSError if the request fails, and ValueError if it is
    invalid."""
    url = config.discovery_url or f"{config.issuer.rstrip('/')}/.well-known/openid-configuration"
    found = msgspec.json.decode(await get(url, config.ca_file, config.token_file), type=DiscoveryDocument)
    if found.issuer != config.issuer and not config.discovery_url:
        raise ValueError(f"the discovery document belongs to a different issuer, {found.issuer[:200]!r}")
    return found


def require_secure_url(config: OidcConfig, field: str, url: str) -> str:
    """Check that a URL from a discovery document uses TLS, and return it. Raises ValueError otherwise.

    Plain HTTP is accepted if the URL and the issuer are both on this host, or if `discovery_url` also uses plain HTTP.
    """
    if config.discovery_url.startswith("http://") and url.startswith("http://"):
        return url
    if not (url.startswith("https://") or (config.issuer.startswith("http://") and JWKS_URL.fullmatch(url))):
        raise ValueError(f"{field} {url[:200]!r} in the discovery document does not begin with https://")
    return url


async def fetch_user_info(
    config: OidcConfig, found: DiscoveryDocument, access_token: str, identity: TokenIdentity
) -> tuple[Claim, ...]:
    """Fetch the UserInfo claims, and return those that the ID token lacks (OpenID Connect Core 1.0, 5.3).

    Raises OSError if the request fails, and ValueError if the response is not acceptable.
    """
    if not found.userinfo_endpoint or not re.fullmatch("[!-~]+", access_token):
        return ()
    url = require_secure_url(config, "userinfo_endpoint", found.userinfo_endpoint)
    headers = {"Accept": "application/json", "Authorization": f"Bearer {access_token}"}
    status, body = await send_request(url, config.ca_file, headers)
    if status != 200:
        raise ValueError(f"the UserInfo endpoint responded with status {status}")
    claims, signed = dict(claims_for_policy_conditions(decode_json(body, dict[str, object]))), dict(identity.claims)
    if claims.get("sub") != identity.subject:
        raise ValueError("the UserInfo response is about another user")
    if "email" in signed and signed["email"] != claims.get("email"):
        claims.pop("email_verified", None)  # the flag is about a different email address than the ID token's
    more = tuple(claim for claim in claims.items() if claim[0] not in signed)
    if len(msgspec.json.encode(more)) > TOKEN_CHARACTERS_MAX:
        raise ValueError(f"the UserInfo claims exceed {TOKEN_CHARACTERS_MAX} bytes")
    return more


async def _fetch_issuer_keys(get: Fetch, config: OidcConfig) -> tuple[str, bytes]:
    """Fetch an issuer's key set, and return the issuer's published name and the keys. Raises OSError, ValueError."""
    name, url = config.issuer, config.jwks_url
    if not url:
        found = await fetch_discovery_document(get, config)
        name, url = found.issuer, require_secure_url(config, "jwks_uri", found.jwks_uri)
    return name, await get(url, config.ca_file, config.token_file)


def matches_issuer(config: OidcConfig, published: str, named: str) -> bool:
    """Return whether the issuer name in a token or response, `named`, refers to the configured issuer.

    An issuer with an internal `discovery_url` builds its name from whichever host name it was reached by. In that case
    only the path is compared, which distinguishes tenants that share a key.
    """
    return named.split("/")[3:] == published.split("/")[3:] if config.discovery_url else named == config.issuer


class _IssuerClaim(msgspec.Struct):
    iss: str = ""


@dataclass(slots=True)
class _IssuerKeyCache:
    config: OidcConfig
    name: str = ""
    keys: bytes | None = None
    read_at: float = -math.inf
    lock: trio.Lock = field(default_factory=trio.Lock)


class WebIdentityVerifier:
    """Verifies web identity tokens with the cached keys of the configured issuers."""

    def __init__(self, configs: tuple[OidcConfig, ...], get: Fetch = fetch) -> None:
        self._issuers = {config: _IssuerKeyCache(config) for config in configs}
        self._for_roles = {
            one.issuer: one for one in sorted(configs, key=lambda one: not one.assigns_policies_directly)
        }
        self.policy_issuers = [one for one in configs if one.assigns_policies_directly]
        self._fetch = get

    async def verify(self, token: str, now: float, config: OidcConfig | None = None) -> TokenIdentity:
        """Verify a token and return the identity in it. Without `config`, the token's `iss` claim selects the issuer.

        Raises Refused: InvalidIdentityToken, ExpiredTokenException, or IDPCommunicationError if the keys cannot be
        fetched.
        """
        named = _unverified_issuer(token)
        if (config := config or self._for_roles.get(named)) is None:
            message = f"the issuer of the web identity token is not configured: no oidc.issuer is {named[:200]!r}"
            raise Refused("InvalidIdentityToken", message)
        issuer = self._issuers[config]
        for max_age_s in (KEY_CACHE_S, KEY_REFETCH_INTERVAL_S):
            keys = await self._get_issuer_keys(issuer, max_age_s)
            if not named or not matches_issuer(config, issuer.name, named):
                raise invalid_token_error(f"it is from another issuer, {named[:200]!r}")
            try:
                return verify_token(token, keys, msgspec.structs.replace(config, issuer=named), now)
            except UnknownKeyError:
                continue  # retry with fresher keys: the issuer may have rotated them
        raise invalid_token_error("it is signed with a key that its issuer does not publish")

    async def _get_issuer_keys(self, issuer: _IssuerKeyCache, max_age_s: float) -> bytes:
        """Return the issuer's keys, and fetch them first if they are older than `max_age_s`.

        Older keys are returned if another request is fetching the keys, or if the fetch fails.
        """
        if issuer.keys is not None and issuer.lock.locked() and max_age_s == KEY_CACHE_S:
            # A slow issuer delays only the request that fetches its keys, and tokens signed with unknown keys.
            return issuer.keys
        async with issuer.lock:
            now = trio.current_time()
            if now - issuer.read_at >= (max_age_s if issuer.keys else KEY_REFETCH_INTERVAL_S):
                issuer.read_at = now
                try:
                    name, keys = await _fetch_issuer_keys(self._fetch, issuer.config)
                    check_jwk_set(keys)
                    issuer.name, issuer.keys = name, keys
                except (OSError, ValueError, msgspec.DecodeError, RecursionError) as error:
                    _log.warning("oidc_keys_unavailable", issuer=issuer.config.issuer, reason=str(error))
            if issuer.keys is None:
                raise Refused(
                    "IDPCommunicationError", "the signing keys of the identity provider cannot be fetched; try again"
                )
            return issuer.keys


def _unverified_issuer(token: str) -> str:
    """Return the `iss` claim of a token without verifying it. Raises Refused (InvalidIdentityToken) if it is
    malformed."""
    if len(token) > TOKEN_CHARACTERS_MAX:
        message = f"the web identity token has {len(token)} characters; the maximum is {TOKEN_CHARACTERS_MAX}"
        raise Refused("InvalidIdentityToken", message)
    try:
        _, claims, _ = token.split(".")
        return decode_json(decode_base64url(claims), _IssuerClaim).iss
    except ValueError:
        message = "the web identity token is not a signed JWT; opaque and encrypted tokens are not supported"
        raise Refused("InvalidIdentityToken", message) from None
