"""The OpenID Connect issuers in `cluster.toml`, and their keys.

Keys come from the configured address alone, never from one in a token, without redirects. They are cached, and read
again when a token names one that is not among them.
"""

import base64
import http.client
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import msgspec
import trio

from cluster.config import OidcConfig
from cluster.errors import Refused
from cluster.limits import KIB
from cluster.log import get_logger
from cluster.outside_tls import outside_context

if TYPE_CHECKING:
    from api.iam.sts.tokens import Identity

TOKEN_CHARACTERS_MAX = 20_000
"""STS: WebIdentityToken."""

KEYS_S = 3600.0
"""How long an issuer's keys are used before they are read again (chosen)."""

NEW_KEYS_S = 60.0
"""Between two reads because of tokens with unknown keys, and after one that failed (chosen)."""

FETCH_S = 5.0
KEYS_BYTES_MAX = 256 * KIB

_log = get_logger("api")

type Fetch = Callable[[str], bytes]
"""Reads the document at a URL; runs in a thread. Raises OSError, ValueError, HTTPException."""


def fetch(url: str) -> bytes:
    """GET a small document. Redirects are refused."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    if parts.scheme == "https":
        context = outside_context()
        connection: http.client.HTTPConnection = http.client.HTTPSConnection(
            host, parts.port, timeout=FETCH_S, context=context
        )
    else:
        connection = http.client.HTTPConnection(host, parts.port, timeout=FETCH_S)
    try:
        connection.request("GET", f"{parts.path or '/'}{parts.query and '?'}{parts.query}")
        response = connection.getresponse()
        body = response.read(KEYS_BYTES_MAX + 1)
    finally:
        connection.close()
    if response.status != 200 or len(body) > KEYS_BYTES_MAX:
        raise ValueError(f"status {response.status} with {len(body)} bytes; wanted 200 with at most {KEYS_BYTES_MAX}")
    return body


class _Claims(msgspec.Struct):
    iss: str = ""


@dataclass(slots=True)
class _Issuer:
    config: OidcConfig
    keys: bytes | None = None
    read_at: float = -math.inf
    lock: trio.Lock = field(default_factory=trio.Lock)


class Issuers:
    """Verifies tokens by the keys of their issuers."""

    def __init__(self, configs: tuple[OidcConfig, ...], get: Fetch = fetch) -> None:
        self._issuers = {config.issuer: _Issuer(config) for config in configs}
        self._fetch = get

    async def verify(self, token: str, now: float) -> "Identity":
        """Whom a token is about. Raises Refused (InvalidIdentityToken, ExpiredTokenException,
        IDPCommunicationError)."""
        issuer = self._issuers.get(_named_issuer(token))
        if issuer is None:
            raise Refused("InvalidIdentityToken", "the issuer of the web identity token is not configured")
        from api.iam.sts.tokens import UnknownKeyError, invalid_token, verify_token  # slow to import

        for age_s in (KEYS_S, NEW_KEYS_S):
            try:
                return verify_token(token, await self._keys(issuer, age_s), issuer.config, now)
            except UnknownKeyError:
                continue  # the issuer may have a new one
        raise invalid_token("its issuer has no such key")

    async def _keys(self, issuer: _Issuer, age_s: float) -> bytes:
        """The issuer's keys, not older than `age_s` unless they are being read or cannot be."""
        from api.iam.sts.tokens import check_keys

        if issuer.keys is not None and issuer.lock.locked() and age_s == KEYS_S:
            return issuer.keys  # a slow issuer delays only the request that reads, and tokens with unknown keys
        async with issuer.lock:
            now = trio.current_time()
            if now - issuer.read_at >= (age_s if issuer.keys else NEW_KEYS_S):
                issuer.read_at = now
                try:
                    url = issuer.config.jwks_url
                    keys = await trio.to_thread.run_sync(self._fetch, url, abandon_on_cancel=True)
                    check_keys(keys)
                    issuer.keys = keys
                except (OSError, http.client.HTTPException, ValueError) as error:
                    _log.warning("oidc_keys_unavailable", issuer=issuer.config.issuer, reason=str(error))
            if issuer.keys is None:
                raise Refused("IDPCommunicationError", "the keys of the identity provider cannot be read; try again")
            return issuer.keys


def _named_issuer(token: str) -> str:
    """The issuer that a token names, before anything of it is verified. '' if it is no signed JWT."""
    parts = token.split(".")
    if len(token) > TOKEN_CHARACTERS_MAX or len(parts) != 3:
        return ""
    try:
        return _decode(base64.urlsafe_b64decode(parts[1] + "=" * (-len(parts[1]) % 4))).iss
    except (msgspec.DecodeError, ValueError):
        return ""


_decode = msgspec.json.Decoder(_Claims).decode
