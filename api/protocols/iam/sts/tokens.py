"""Verifies the signature and claims of an OpenID Connect token (OpenID Connect Core 1.0, 3.1.3.7; RFC 8725). Does no
I/O.

The token must be signed with an RSA or ECDSA key of the issuer. It must have an issuer, a subject, an expiry, and a
configured audience in `azp` or `aud`. Unknown header parameters are ignored unless `crit` lists them (RFC 7515, 4).
"""

from dataclasses import dataclass
from functools import lru_cache

import msgspec
from joserfc import jwt
from joserfc.errors import ExpiredTokenError, InvalidKeyIdError, JoseError
from joserfc.jwk import KeySet
from joserfc.jws import JWSRegistry

from api.core.access.policies.condition_keys import Claim, oidc_provider_name
from api.protocols.iam.sts.attributes import SessionAttributes, attributes_from_claims
from cluster.errors import Refused
from cluster.oidc import OidcConfig

_ALGORITHMS = tuple(f"{family}{bits}" for family in ("RS", "PS", "ES") for bits in (256, 384, 512))
_SIGNATURES = JWSRegistry(algorithms=_ALGORITHMS, strict_check_header=False)
_SIGNATURES.max_header_length = _SIGNATURES.max_payload_length  # an `x5c` chain exceeds the default of 512 bytes

_LEEWAY_S = 60
"""The maximum tolerated clock skew between the issuer and this server."""


@dataclass(frozen=True, slots=True)
class TokenIdentity:
    """The user that a verified token identifies.

    `provider` is the issuer's URL without its scheme, as used in ARNs and condition keys. `claims` contains the claims
    that policy conditions can test, with lowercase names.
    """

    provider: str
    subject: str
    audience: str
    claims: tuple[Claim, ...]
    attributes: SessionAttributes


class UnknownKeyError(Exception):
    """The token is signed with a key id that is not in the issuer's key set."""


def verify_token(token: str, keys: bytes, issuer: OidcConfig, now: float) -> TokenIdentity:
    """Verify a token, and return the identity in it. `keys` contains the issuer's keys as a JWK Set (RFC 7517).

    Raises UnknownKeyError if the token's key is not in `keys`, and Refused (InvalidIdentityToken,
    ExpiredTokenException) if the token is invalid or has expired.
    """
    registry = jwt.JWTClaimsRegistry(
        now=int(now),
        leeway=_LEEWAY_S,
        iss={"essential": True, "value": issuer.issuer},
        sub={"essential": True},
        exp={"essential": True},
    )
    try:
        claims = jwt.decode(token, _parse_key_set(keys), registry=_SIGNATURES).claims
        registry.validate(claims)
        msgspec.json.encode(claims)  # rejects lone surrogates, which a response cannot encode
    except InvalidKeyIdError:
        raise UnknownKeyError from None
    except ExpiredTokenError:
        raise Refused("ExpiredTokenException", "the web identity token has expired") from None
    except (JoseError, ValueError, TypeError, RecursionError) as error:
        raise invalid_token_error(str(error)) from None
    return _identity_from_claims(claims, issuer)


def _identity_from_claims(claims: dict[str, object], issuer: OidcConfig) -> TokenIdentity:
    """Check the subject and the audience in verified claims, and return the identity.

    As in AWS, the condition key `aud` is the client that the token was issued to, and `oaud` is the claim `aud`.
    """
    subject, named = claims["sub"], claims.get("aud")
    if not isinstance(subject, str) or not subject:
        raise invalid_token_error("its subject is empty or not a string")
    candidates = [claims.get("azp"), *(named if isinstance(named, list) else [named])]
    accepted = [each for each in issuer.audiences if each in candidates]
    if not accepted:
        raise invalid_token_error(f"it is for another audience, {str(named)[:200]}, which is not among oidc.audiences")
    audience = next((each for each in accepted if each == claims.get("azp")), accepted[0])
    try:
        attributes = attributes_from_claims(claims)
    except Refused as error:
        raise invalid_token_error(error.message) from None
    testable = claims_for_policy_conditions(claims | {"aud": audience, "oaud": named})
    return TokenIdentity(oidc_provider_name(issuer.issuer), subject, audience, testable, attributes)


def claims_for_policy_conditions(claims: dict[str, object]) -> tuple[Claim, ...]:
    """Return the claims that policy conditions can test, with lowercase names."""
    # A lowercase name takes precedence over other spellings, so that a claim `Email` cannot override `email`.
    values = {name.lower(): claims.get(name.lower(), value) for name, value in claims.items()}
    return tuple(
        (name, value) for name, each in values.items() if (value := _claim_to_condition_value(each)) is not None
    )


def _claim_to_condition_value(claim: object) -> str | tuple[str, ...] | None:
    """Convert a claim to the value of a condition key. Returns None for a JSON object."""
    if isinstance(claim, list):
        return tuple(text for each in claim if (text := _scalar_as_string(each)) is not None)
    return _scalar_as_string(claim)


def _scalar_as_string(claim: object) -> str | None:
    if isinstance(claim, bool | int | float):
        return str(claim).lower()
    return claim if isinstance(claim, str) else None


@lru_cache(maxsize=16)
def _parse_key_set(keys: bytes) -> KeySet:
    return KeySet.import_key_set(msgspec.json.decode(keys))


def check_jwk_set(keys: bytes) -> None:
    """Check that the bytes are a valid JWK Set. Raises ValueError otherwise."""
    try:
        _parse_key_set(keys)
    except (JoseError, KeyError, TypeError, RecursionError) as error:
        raise ValueError(f"not a valid JSON Web Key Set: {error}") from error


def invalid_token_error(why: str) -> Refused:
    """Return the error for a web identity token that fails verification."""
    return Refused("InvalidIdentityToken", f"the web identity token is not valid: {why}")
