"""Requires a signature for headers that S3 does not define. Anybody could add these to a presigned URL."""

from api.protocols.s3.auth.claims import ClaimV4
from api.protocols.s3.auth.signature import parse
from api.protocols.s3.protocol.request import EnclosedPayload, S3Request
from cluster.errors import Refused


def require_signed(request: S3Request, *headers: str) -> None:
    """Raises Refused (AccessDenied) unless the owner of the key has chosen these headers."""
    if isinstance(request.payload, EnclosedPayload):
        return
    claim = parse(request.request, v2=True) if "authorization" in request.headers else None
    for header in headers:
        if not isinstance(claim, ClaimV4) or header not in claim.signed_headers:
            request.call.notes.refuse(f"{header} is not signed")
            raise Refused("AccessDenied", f"{header} must be signed in the header Authorization, with Version 4.")
