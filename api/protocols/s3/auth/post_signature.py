"""Verifies the signature of an HTML form upload, which signs the form's policy (S3 API Reference, 'Authenticating
Requests in Browser-Based Uploads Using POST', Version 4, and 'Browser-based uploads using POST', Version 2). Does no
I/O.

The signature covers the policy text as it was sent, so it is verified before the policy is decoded. A form with only
some of the signature fields is refused, and a form with none of them is anonymous. The policy restricts the other
fields (`api.protocols.s3.auth.post_policy`). This module expects field names in lower case.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from api.protocols.s3.auth import signature_v2
from api.protocols.s3.auth.signing_key import (
    ALGORITHM,
    EXPIRES_S_MAX,
    SKEW_S_MAX,
    Scope,
    compute_signature,
    derive_signing_key,
    parse_credential,
    parse_timestamp,
    session_token,
    signature_mismatch_error,
    signatures_equal,
    unsupported_mechanism_error,
)
from api.protocols.s3.protocol.errors import invalid_argument
from cluster.errors import Refused

_FIELDS_V4 = ("X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Date", "X-Amz-Signature")
_FIELDS_V2 = ("AWSAccessKeyId", "Signature")


@dataclass(frozen=True, slots=True)
class PostClaim:
    """The parsed signature of an HTML form upload, before it is verified. `policy` is the base64 as sent; only
    Signature Version 4 has `scope` and `signed_at`."""

    access_key: str
    policy: str
    signature: str
    scope: Scope | None = None
    signed_at: float = 0.0
    token: str = field(default="", repr=False)


def parse_form_signature(fields: Mapping[str, str], *, v2: bool = False) -> PostClaim | None:
    """Parse the signature fields of a form. Return None for an anonymous form. `v2` also allows Signature Version 2.

    Raises Refused (InvalidArgument, InvalidRequest, InvalidToken) if the fields are incomplete or invalid.
    """
    is_v4 = any(name.lower() in fields for name in _FIELDS_V4)
    is_v2 = any(name.lower() in fields for name in _FIELDS_V2)
    if not is_v4 and not is_v2:
        return None
    if is_v2 and (is_v4 or not v2):
        raise unsupported_mechanism_error()
    for name in ("Policy", *(_FIELDS_V4 if is_v4 else _FIELDS_V2)):
        if not fields.get(name.lower()):
            hint = "If it is specified, please check the order of the fields."
            raise invalid_argument(name, "", f"Bucket POST must contain a field named '{name}'.  {hint}")
    if is_v2:
        return PostClaim(fields["awsaccesskeyid"], fields["policy"], fields["signature"], token=session_token(fields))
    return _parse_v4_form_fields(fields)


def verify_form_signature(claim: PostClaim, secret: str, now: float) -> None:
    """Verify the parsed signature of a form (`claim`) with the secret of its access key. `now` is Unix seconds.

    Raises Refused: SignatureDoesNotMatch; AccessDenied if a Version 4 signature is over seven days old.
    """
    if claim.scope is None:
        computed = signature_v2.sign(secret, claim.policy)
    else:
        _check_signature_age(claim.signed_at, now)
        computed = compute_signature(derive_signing_key(secret, claim.scope), claim.policy)
    if not signatures_equal(claim.signature, computed):
        raise signature_mismatch_error(claim.access_key, claim.signature, claim.policy)


def _parse_v4_form_fields(fields: Mapping[str, str]) -> PostClaim:
    algorithm, credential, date = (fields[name.lower()] for name in _FIELDS_V4[:3])
    if algorithm != ALGORITHM:
        raise invalid_argument("X-Amz-Algorithm", algorithm, f'X-Amz-Algorithm only supports "{ALGORITHM}"')
    detail = {"ArgumentName": "X-Amz-Credential", "ArgumentValue": credential[:200]}
    access_key, scope = parse_credential(credential, "InvalidArgument", "", detail)
    signed_at = parse_timestamp(date)
    if signed_at is None:
        raise invalid_argument("X-Amz-Date", date, "X-Amz-Date must be formatted via ISO8601 Long format")
    if date[:8] != scope.date:
        message = f'The date in the credential "{scope.date}" is not the same as X-Amz-Date: "{date[:8]}"'
        raise invalid_argument("X-Amz-Date", date, message)
    return PostClaim(access_key, fields["policy"], fields["x-amz-signature"], scope, signed_at, session_token(fields))


def _check_signature_age(signed_at: float, now: float) -> None:
    """Check that the form was signed within the last seven days (the lifetime of a signing key) and not in the future.
    The expiration in the form's policy is checked separately."""
    if now > signed_at + EXPIRES_S_MAX:
        raise Refused("AccessDenied", "Invalid according to Policy: Policy expired.")
    if signed_at - now > SKEW_S_MAX:
        raise Refused("AccessDenied", "Request is not valid yet")
