"""The OpenID Connect issuers in `cluster.toml`, and their keys.

Keys come from the configured address, or else from the one that the issuer publishes (OpenID Connect Discovery 1.0);
never from one in a token, and without redirects. They are cached, and read again when a token names an unknown one.
"""

import base64
import math
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import msgspec
import trio

from api.core.access.policies.condition_keys import Claim
from api.runtime.outbound.http import Service
from cluster.errors import Refused
from cluster.log import get_logger
from cluster.oidc import JWKS_URL, OidcConfig
from cluster.outside_tls import outside_context
from cluster.text import decode_json
from cluster.typed_files import read_text

if TYPE_CHECKING:
    from api.protocols.iam.sts.tokens import Identity

TOKEN_CHARACTERS_MAX = 100_000
"""AWS allows 20,000, which is too little for the ids of 400 groups. This has room for as many DNs."""

KEYS_S = 3600.0
"""How long an issuer's keys are used before they are read again."""

NEW_KEYS_S = 60.0
"""Between two reads because of tokens with unknown keys, and after one that failed."""

FETCH_S = 5.0
"""How long an issuer may be silent."""

_BEARER_TOKEN = re.compile(rb"[!-~]+")

_log = get_logger("api")

type Fetch = Callable[[str, str, str], Awaitable[bytes]]
"""As `fetch`."""


async def fetch(url: str, ca_file: str = "", token_file: str = "") -> bytes:
    """GET a small document. Redirects are refused. Raises OSError, ValueError.

    Both files are read each time, because Kubernetes replaces them while a program runs.
    """
    headers = {"Accept": "application/json, application/jwk-set+json, */*"}
    if token_file:
        token = (await trio.to_thread.run_sync(read_text, token_file)).strip().encode()
        if not _BEARER_TOKEN.fullmatch(token):
            raise ValueError(f"{token_file} does not contain one token")
        headers["Authorization"] = f"Bearer {token.decode()}"
    status, body = await exchange(url, ca_file, headers)
    if status != 200:
        raise ValueError(f"status {status} with {len(body)} bytes; wanted 200")
    return body


async def exchange(url: str, ca_file: str, headers: Mapping[str, str], form: bytes | None = None) -> tuple[int, bytes]:
    """Status and body of the response to a GET, or to the POST of a form. Raises as `fetch`."""
    async with Service(FETCH_S, partial(outside_context, ca_file if url.startswith("https:") else "")) as service:
        return await service.call(url, headers, form)


class Discovery(msgspec.Struct, frozen=True):
    """What an issuer publishes. One that only signs tokens, such as Kubernetes, has no endpoints."""

    issuer: str
    jwks_uri: str = ""
    authorization_endpoint: str = ""
    token_endpoint: str = ""
    end_session_endpoint: str | None = None
    userinfo_endpoint: str | None = None
    scopes_supported: tuple[str, ...] | None = None


async def discover(get: Fetch, config: OidcConfig) -> Discovery:
    """The discovery document of an issuer. Raises as `fetch`."""
    url = config.discovery_url or f"{config.issuer.rstrip('/')}/.well-known/openid-configuration"
    found = msgspec.json.decode(await get(url, config.ca_file, config.token_file), type=Discovery)
    if found.issuer != config.issuer and not config.discovery_url:
        raise ValueError(f"the discovery document is that of the issuer {found.issuer[:200]!r}")
    return found


def secure_url(config: OidcConfig, field: str, url: str) -> str:
    """An address from a discovery document. Raises ValueError unless it has TLS, or is on this host like the issuer,
    or `discovery_url` has no TLS either."""
    if config.discovery_url.startswith("http://") and url.startswith("http://"):
        return url
    if not (url.startswith("https://") or (config.issuer.startswith("http://") and JWKS_URL.fullmatch(url))):
        raise ValueError(f"{field} {url[:200]!r} in the discovery document does not begin with https://")
    return url


async def user_info(config: OidcConfig, found: Discovery, access_token: str, identity: "Identity") -> tuple[Claim, ...]:
    """The claims of UserInfo that the ID token lacks (OpenID Connect Core 1.0, 5.3). Raises as `fetch`."""
    from api.protocols.iam.sts.tokens import testable_claims  # slow to import

    if not found.userinfo_endpoint or not re.fullmatch("[!-~]+", access_token):
        return ()
    url = secure_url(config, "userinfo_endpoint", found.userinfo_endpoint)
    headers = {"Accept": "application/json", "Authorization": f"Bearer {access_token}"}
    status, body = await exchange(url, config.ca_file, headers)
    if status != 200:
        raise ValueError(f"it answered with status {status}")
    claims, signed = dict(testable_claims(decode_json(body, dict[str, object]))), dict(identity.claims)
    if claims.get("sub") != identity.subject:
        raise ValueError("its response is about another user")
    if "email" in signed and signed["email"] != claims.get("email"):
        claims.pop("email_verified", None)  # it is about another address
    more = tuple(claim for claim in claims.items() if claim[0] not in signed)
    if len(msgspec.json.encode(more)) > TOKEN_CHARACTERS_MAX:
        raise ValueError(f"its claims have more than {TOKEN_CHARACTERS_MAX} bytes")
    return more


async def _read_keys(get: Fetch, config: OidcConfig) -> tuple[str, bytes]:
    """The name and the key set of an issuer. Raises as `fetch`."""
    name, url = config.issuer, config.jwks_url
    if not url:
        found = await discover(get, config)
        name, url = found.issuer, secure_url(config, "jwks_uri", found.jwks_uri)
    return name, await get(url, config.ca_file, config.token_file)


def is_named(config: OidcConfig, published: str, named: str) -> bool:
    """Whether a token or a response names the issuer. An issuer with an inner address calls itself by the host that it
    was reached at. Then only the path counts, which tells apart the tenants that share a key."""
    return named.split("/")[3:] == published.split("/")[3:] if config.discovery_url else named == config.issuer


class _Claims(msgspec.Struct):
    iss: str = ""


@dataclass(slots=True)
class _Issuer:
    config: OidcConfig
    name: str = ""
    keys: bytes | None = None
    read_at: float = -math.inf
    lock: trio.Lock = field(default_factory=trio.Lock)


class Issuers:
    """Verifies tokens by the keys of their issuers."""

    def __init__(self, configs: tuple[OidcConfig, ...], get: Fetch = fetch) -> None:
        self._issuers = {config: _Issuer(config) for config in configs}
        self._for_roles = {one.issuer: one for one in sorted(configs, key=lambda one: not one.gives_policies)}
        self.giving_policies = [one for one in configs if one.gives_policies]
        self._fetch = get

    async def verify(self, token: str, now: float, config: OidcConfig | None = None) -> "Identity":
        """Whom a token is about, by default according to the issuer that it names. Raises Refused
        (InvalidIdentityToken, ExpiredTokenException, IDPCommunicationError)."""
        named = _named_issuer(token)
        if (config := config or self._for_roles.get(named)) is None:
            message = f"the issuer of the web identity token is not configured: no oidc.issuer is {named[:200]!r}"
            raise Refused("InvalidIdentityToken", message)
        from api.protocols.iam.sts.tokens import UnknownKeyError, invalid_token, verify_token  # slow to import

        issuer = self._issuers[config]
        for age_s in (KEYS_S, NEW_KEYS_S):
            keys = await self._keys(issuer, age_s)
            if not named or not is_named(config, issuer.name, named):
                raise invalid_token(f"it is from another issuer, {named[:200]!r}")
            try:
                return verify_token(token, keys, msgspec.structs.replace(config, issuer=named), now)
            except UnknownKeyError:
                continue  # the issuer may have a new one
        raise invalid_token("its issuer has no such key")

    async def _keys(self, issuer: _Issuer, age_s: float) -> bytes:
        """The issuer's keys, not older than `age_s` unless they are being read or cannot be."""
        from api.protocols.iam.sts.tokens import check_keys

        if issuer.keys is not None and issuer.lock.locked() and age_s == KEYS_S:
            return issuer.keys  # a slow issuer delays only the request that reads, and tokens with unknown keys
        async with issuer.lock:
            now = trio.current_time()
            if now - issuer.read_at >= (age_s if issuer.keys else NEW_KEYS_S):
                issuer.read_at = now
                try:
                    name, keys = await _read_keys(self._fetch, issuer.config)
                    check_keys(keys)
                    issuer.name, issuer.keys = name, keys
                except (OSError, ValueError, msgspec.DecodeError, RecursionError) as error:
                    _log.warning("oidc_keys_unavailable", issuer=issuer.config.issuer, reason=str(error))
            if issuer.keys is None:
                raise Refused("IDPCommunicationError", "the keys of the identity provider cannot be read; try again")
            return issuer.keys


def _named_issuer(token: str) -> str:
    """The issuer that a token names, before anything of it is verified. Raises Refused (InvalidIdentityToken)."""
    if len(token) > TOKEN_CHARACTERS_MAX:
        message = f"the web identity token has {len(token)} characters; at most {TOKEN_CHARACTERS_MAX} are possible"
        raise Refused("InvalidIdentityToken", message)
    try:
        _, claims, _ = token.split(".")
        return decode_json(base64.urlsafe_b64decode(claims + "=" * (-len(claims) % 4)), _Claims).iss
    except ValueError:
        message = "the web identity token is no signed JWT; opaque and encrypted tokens are not supported"
        raise Refused("InvalidIdentityToken", message) from None
