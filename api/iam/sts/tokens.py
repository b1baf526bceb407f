"""Verifies the signature and the claims of a token of an OpenID Connect issuer (OpenID Connect Core 1.0, 3.1.3.7; RFC
8725). Pure.

The signature is RS256 or ES256, by a key of the issuer. Issuer, subject, audience and expiry are required.
"""

from dataclasses import dataclass
from functools import lru_cache

import msgspec
from joserfc import jwt
from joserfc.errors import ExpiredTokenError, InvalidKeyIdError, JoseError
from joserfc.jwk import KeySet

from cluster.config import OidcConfig
from cluster.errors import Refused

_ALGORITHMS = ("RS256", "ES256")

_LEEWAY_S = 60
"""Largest difference between the clocks of issuer and server (chosen)."""


@dataclass(frozen=True, slots=True)
class Identity:
    """Whom a verified token is about. `provider`: the issuer without its scheme, as ARNs and condition keys have it."""

    provider: str
    subject: str
    audience: str


class UnknownKeyError(Exception):
    """The token names a key that is not among those of the issuer."""


def verify_token(token: str, keys: bytes, issuer: OidcConfig, now: float) -> Identity:
    """Whom a token is about. `keys`: the issuer's, as JWK Set (RFC 7517).

    Raises UnknownKeyError, and Refused (InvalidIdentityToken, ExpiredTokenException).
    """
    registry = jwt.JWTClaimsRegistry(
        now=int(now),
        leeway=_LEEWAY_S,
        iss={"essential": True, "value": issuer.issuer},
        sub={"essential": True},
        aud={"essential": True},
        exp={"essential": True},
    )
    try:
        claims = jwt.decode(token, _key_set(keys), algorithms=_ALGORITHMS).claims
        registry.validate(claims)
    except InvalidKeyIdError:
        raise UnknownKeyError from None
    except ExpiredTokenError:
        raise Refused("ExpiredTokenException", "the web identity token has expired") from None
    except (JoseError, ValueError, TypeError) as error:
        raise invalid_token(str(error)) from None
    named = claims["aud"] if isinstance(claims["aud"], list) else [claims["aud"]]
    audience = next((each for each in issuer.audiences if each in named), None)
    if audience is None:
        raise invalid_token("it is for another audience")
    return Identity(issuer.issuer.partition("://")[2], claims["sub"], audience)


@lru_cache(maxsize=16)
def _key_set(keys: bytes) -> KeySet:
    return KeySet.import_key_set(msgspec.json.decode(keys))


def check_keys(keys: bytes) -> None:
    """Raises ValueError if they are no JWK Set."""
    try:
        _key_set(keys)
    except (JoseError, KeyError, TypeError, RecursionError) as error:
        raise ValueError(f"not a set of keys: {error}") from error


def invalid_token(why: str) -> Refused:
    """The error for a token that proves nothing."""
    return Refused("InvalidIdentityToken", f"the web identity token is not valid: {why}")
