"""Encodes bodies in aws-chunked framing, as clients do."""

import hashlib
from collections.abc import Mapping, Sequence

from api.protocols.s3.auth.payload import ChunkedPayload
from api.protocols.s3.auth.signing_key import (
    EMPTY_SHA256,
    ChunkSigningKey,
    Scope,
    compute_signature,
    derive_signing_key,
)
from tests.api.protocols.s3.messages import ACCESS_KEY, SECRET

SCOPE = Scope("20130524", "us-east-1")
TIMESTAMP = "20130524T000000Z"

SIGNED = ChunkedPayload(signed=True, trailer=False)
SIGNED_TRAILER = ChunkedPayload(signed=True, trailer=True)
UNSIGNED_TRAILER = ChunkedPayload(signed=False, trailer=True)

FORMS = {"signed": SIGNED, "signed trailer": SIGNED_TRAILER, "unsigned trailer": UNSIGNED_TRAILER}


def chunk_key(seed: str = "5" * 64) -> ChunkSigningKey:
    return ChunkSigningKey(ACCESS_KEY, derive_signing_key(SECRET, SCOPE), TIMESTAMP, str(SCOPE), seed)


def key_of(form: ChunkedPayload) -> ChunkSigningKey | None:
    return chunk_key() if form.signed else None


def frame(
    form: ChunkedPayload,
    chunks: Sequence[bytes],
    trailers: Mapping[str, str] | None = None,
    key: ChunkSigningKey | None = None,
) -> bytes:
    """The body of a request: chunks, the empty one after them, trailers, the blank line."""
    key = key or key_of(form)
    previous = "" if key is None else key.seed
    out = []
    for chunk in (*chunks, b""):
        header = f"{len(chunk):x}"
        if key is not None:
            previous = sign_chunk(key, previous, chunk)
            header += f";chunk-signature={previous}"
        out.append(header.encode() + b"\r\n" + chunk + (b"\r\n" if chunk else b""))
    lines = "".join(f"{name}:{value}\n" for name, value in (trailers or {}).items())
    out.append(lines.replace("\n", "\r\n").encode())
    if key is not None and form.trailer:
        out.append(f"x-amz-trailer-signature:{sign_trailers(key, previous, lines)}\r\n".encode())
    return b"".join((*out, b"\r\n"))


def sign_chunk(key: ChunkSigningKey, previous: str, chunk: bytes) -> str:
    digest = hashlib.sha256(chunk).hexdigest()
    return compute_signature(
        key.key, f"AWS4-HMAC-SHA256-PAYLOAD\n{TIMESTAMP}\n{SCOPE}\n{previous}\n{EMPTY_SHA256}\n{digest}"
    )


def sign_trailers(key: ChunkSigningKey, previous: str, lines: str) -> str:
    digest = hashlib.sha256((lines or "\n").encode()).hexdigest()
    return compute_signature(key.key, f"AWS4-HMAC-SHA256-TRAILER\n{TIMESTAMP}\n{SCOPE}\n{previous}\n{digest}")
