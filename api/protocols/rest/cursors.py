"""Cursors for paginated listings. A cursor specifies where the next page begins, and is authenticated so that clients
cannot forge one.

A cursor consists of the marker and a keyed BLAKE3 hash of the marker and the listing's parameters, so it is valid only
for that listing. All API processes of a cluster share the hash key, which is derived from the cluster key. While the
cluster key is rotated there are several keys: the first authenticates new cursors, and all are accepted. The first
release derived its key from the root key, so that key is accepted too.
"""

import base64
import hmac

import msgspec
from blake3 import blake3

from cluster.errors import Refused
from cluster.text import decode_base64url

_CONTEXT = "trilith 2026 listing cursor v1"
_MAC_BYTES = 16
_CURSOR_CHARS_MAX = 4096


class Cursors:
    """Encodes and verifies the authenticated cursors of paginated listings."""

    def __init__(self, *secrets: bytes) -> None:
        self.replace(*secrets)

    def replace(self, *secrets: bytes) -> None:
        """Replace the secrets from which the cursor keys are derived. The first secret authenticates new cursors."""
        self._keys = [blake3(secret, derive_key_context=_CONTEXT).digest(32) for secret in secrets]

    def seal(self, scope: tuple[str, ...], marker: str) -> str:
        """Return an opaque, authenticated cursor for `marker`. `scope` has the parameters that identify the listing."""
        raw = _compute_cursor_mac(self._keys[0], scope, marker) + marker.encode()
        return base64.urlsafe_b64encode(raw, padded=False).decode()

    def open(self, scope: tuple[str, ...], cursor: str) -> str:
        """Verify a cursor, and return its marker. Raises Refused (InvalidCursor) if it was not created for this
        `scope`."""
        try:
            if len(cursor) > _CURSOR_CHARS_MAX:
                raise ValueError("the cursor is too long")
            raw = decode_base64url(cursor)
            marker = raw[_MAC_BYTES:].decode()
        except ValueError:
            raise _invalid_cursor_error() from None
        if not any(
            hmac.compare_digest(raw[:_MAC_BYTES], _compute_cursor_mac(key, scope, marker)) for key in self._keys
        ):
            raise _invalid_cursor_error()
        return marker


def _compute_cursor_mac(key: bytes, scope: tuple[str, ...], marker: str) -> bytes:
    return blake3(msgspec.msgpack.encode((scope, marker)), key=key).digest(_MAC_BYTES)


def _invalid_cursor_error() -> Refused:
    return Refused(
        "InvalidCursor",
        "the cursor is not from this listing (bucket, prefix and delimiter must be the same for all pages)",
    )
