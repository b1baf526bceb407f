"""Requires a signature for headers that S3 does not define, because anybody could add such headers to a presigned
URL."""

from api.protocols.s3.auth.claims import ClaimV4
from api.protocols.s3.auth.signature import parse
from api.protocols.s3.protocol.request import InMemoryPayload, S3Request
from cluster.errors import Refused


def require_signed_headers(request: S3Request, *headers: str) -> None:
    """Check that a Signature Version 4 in the Authorization header covers these headers. Raises Refused (AccessDenied)
    otherwise."""
    if isinstance(request.payload, InMemoryPayload):
        return
    claim = parse(request.request, v2=True) if "authorization" in request.headers else None
    for header in headers:
        if not isinstance(claim, ClaimV4) or header not in claim.signed_headers:
            request.call.notes.record_denial(f"the header {header} is not signed")
            raise Refused(
                "AccessDenied",
                f"The header {header} must be signed with Signature Version 4 in the Authorization header.",
            )
