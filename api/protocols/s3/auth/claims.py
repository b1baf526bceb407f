"""The types for claims. A claim is a request's signature that has been parsed but not yet verified. Its `token` is the
session token of temporary credentials."""

from dataclasses import field
from typing import Final

import msgspec

from api.protocols.s3.auth.payload import Payload
from api.protocols.s3.auth.signing_key import Scope
from api.protocols.s3.protocol.request import Signature
from api.runtime.http.records import record

IN_QUERY: Final = "REST-QUERY-STRING"
_IN_HEADER: Final = "REST-HEADER"


class ClaimV4(msgspec.Struct, frozen=True):
    """A parsed, unverified Signature Version 4.

    `timestamp` is the request time as the client signed it, and `signed_at` is the same time in Unix seconds.
    `expires_s` is the lifetime of a presigned URL, or None for a signature in the Authorization header. If `covers_md5`
    is set, a Content-MD5 header must be signed.
    """

    access_key: str
    scope: Scope
    signed_headers: tuple[str, ...]
    signature: str
    timestamp: str
    signed_at: float
    payload_hash: str
    payload: Payload
    expires_s: int | None = None
    token: str = ""
    covers_md5: bool = False

    def __repr__(self) -> str:
        return f"ClaimV4({self.access_key!r}, {self.scope!r})"  # the token is a secret


@record
class ClaimV2:
    """A parsed, unverified Signature Version 2. `expires_at` is the expiry time of a presigned URL in Unix seconds, or
    None for a signature in the Authorization header."""

    access_key: str
    signature: str
    payload: Payload
    expires_at: int | None = None
    token: str = field(default="", repr=False)


type Claim = ClaimV4 | ClaimV2


def signature_attributes(claim: Claim) -> Signature:
    """Return the attributes of a verified signature that policy conditions can test."""
    if isinstance(claim, ClaimV4):
        return Signature(_IN_HEADER if claim.expires_s is None else IN_QUERY, "AWS4-HMAC-SHA256", claim.signed_at)
    return Signature(_IN_HEADER if claim.expires_at is None else IN_QUERY, "AWS")
