"""Signs fuzzed requests with SigV4, so that they pass authentication and reach the handlers.

It uses the product's own canonicalization, because an independent client could not predict how the server canonicalizes
a corrupt path.
"""

import hashlib
import time
from collections.abc import Mapping
from functools import lru_cache

from api.protocols.s3.auth.canonical_request import canonical_headers, canonical_paths, canonical_queries
from api.protocols.s3.auth.signing_key import (
    ALGORITHM,
    EMPTY_SHA256,
    Scope,
    compute_signature,
    derive_signing_key,
    format_timestamp,
    string_to_sign,
)
from trilith._client.settings import ConnectionSettings

CHUNKED = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
CHUNKED_WITH_TRAILER = f"{CHUNKED}-TRAILER"
UNSIGNED_CHUNKED = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"

_cached_signing_key = lru_cache(derive_signing_key)


class RequestSigner:
    """Signs one request with the current time, for the service `s3`, `iam` or `sts`."""

    def __init__(self, access: ConnectionSettings, service: str) -> None:
        now = time.time()
        self.timestamp = format_timestamp(now)
        self._scope = Scope(self.timestamp[:8], "us-east-1", service)
        self._key = _cached_signing_key(access.secret_key, self._scope)
        self.credential = f"{access.access_key}/{self._scope}"
        self._previous_signature = ""

    def authorization_header(
        self, method: str, path: bytes, query: bytes, headers: Mapping[str, str], payload: str
    ) -> str:
        """Return the value of the Authorization header, with all of `headers` signed."""
        names = sorted(headers)
        canonical = (
            f"{method}\n{canonical_paths(path)[0]}\n{canonical_queries(query)[0]}\n"
            f"{canonical_headers(headers, names)}\n{';'.join(names)}\n{payload}"
        )
        self._previous_signature = compute_signature(self._key, string_to_sign(self.timestamp, self._scope, canonical))
        return (
            f"{ALGORITHM} Credential={self.credential}, SignedHeaders={';'.join(names)}, "
            f"Signature={self._previous_signature}"
        )

    def sign_text(self, text: str) -> str:
        """Return the signature of a string, such as the policy of an upload form."""
        return compute_signature(self._key, text)

    def encode_aws_chunked(self, body: bytes, payload: str, size: int, trailer: str) -> bytes:
        """Encode `body` in aws-chunked framing, in chunks of `size` bytes.

        Call `authorization_header` first, because the chunk signatures are chained to the request's signature.
        """
        found = bytearray()
        for start in (*range(0, len(body), size), len(body)):
            chunk = body[start : start + size]
            signed = ""
            if payload != UNSIGNED_CHUNKED:
                signed = f";chunk-signature={self._next_chunk_signature('PAYLOAD', EMPTY_SHA256, chunk)}"
            found += f"{len(chunk):x}{signed}\r\n".encode() + chunk + (b"\r\n" if chunk else b"")
        if payload != CHUNKED:
            found += f"{trailer}\r\n".encode()
        if payload == CHUNKED_WITH_TRAILER:
            signed = self._next_chunk_signature("TRAILER", "", f"{trailer}\n".encode())
            found += f"x-amz-trailer-signature:{signed}\r\n".encode()
        return bytes(found + b"\r\n")

    def _next_chunk_signature(self, kind: str, first: str, data: bytes) -> str:
        digests = f"{first}\n{hashlib.sha256(data).hexdigest()}".lstrip("\n")
        text = f"{ALGORITHM}-{kind}\n{self.timestamp}\n{self._scope}\n{self._previous_signature}\n{digests}"
        self._previous_signature = compute_signature(self._key, text)
        return self._previous_signature
