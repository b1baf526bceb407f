"""Generates the object contents that the load writes, and tracks which contents each key was sent.

An ETag identifies a value, because no two bodies are equal unless one is a copy. A value's number is unique within its
key. Bodies are regenerated when they are compared, so little memory is needed.
"""

import hashlib
import random
import struct
from dataclasses import dataclass

_POOL = random.Random(20260101).randbytes(16 * 1024 * 1024)  # fixed seed, so the filler bytes are the same in every run
_HEAD = struct.Struct(">16sQQ")  # digest of the key, body number, size


@dataclass(frozen=True, slots=True)
class BodySpec:
    """The parameters from which all bytes of an object body are generated. The body's header encodes them.

    No two bodies of a run have the same `number`.
    """

    key: str
    number: int
    size: int

    def generate_bytes(self) -> bytes:
        """Generate the bytes of the body."""
        mark = hashlib.blake2b(self.key.encode(), digest_size=16).digest()
        head = _HEAD.pack(mark, self.number, self.size)
        offset = int.from_bytes(hashlib.blake2b(head, digest_size=4).digest()) % (len(_POOL) - 1)
        rest = self.size - _HEAD.size
        filler = _POOL[offset : offset + rest]
        while len(filler) < rest:
            filler += _POOL[: rest - len(filler)]
        return head + filler


def generate_json_logs(rng: random.Random, size: int) -> bytes:
    """Return `size` bytes of JSON lines that resemble the access log of a web service."""
    text, time_ms = bytearray(), rng.randrange(10**12, 2 * 10**12)
    while len(text) < size:
        time_ms += rng.randrange(50)
        method, kind = rng.choice(("GET", "GET", "GET", "POST", "PUT")), rng.choice(("orders", "users", "products"))
        status = rng.choice((200, 200, 200, 200, 201, 304, 404, 500))
        text += (
            f'{{"time": {time_ms}, "level": "{"error" if status == 500 else "info"}", "service": "{kind}", '
            f'"host": "web-{rng.randrange(8)}", "request_id": "{rng.getrandbits(64):016x}", "method": "{method}", '
            f'"path": "/api/v1/{kind}/{rng.randrange(10_000)}", "status": {status}, '
            f'"duration_ms": {rng.expovariate(0.02):.1f}, "message": "request completed"}}\n'
        ).encode()
    return bytes(text[:size])


class ContentRegistry:
    """A registry of all object contents that the clients have sent, by key and ETag."""

    def __init__(self) -> None:
        self._values: dict[str, dict[str, int]] = {}
        self._bodies: dict[str, BodySpec] = {}
        self._made = 0

    def new_body(self, key: str, size: int) -> BodySpec:
        """Return a new unique body for a key. Register it with `add` before any client can read it."""
        self._made += 1
        return BodySpec(key, self._made, max(size, _HEAD.size))

    def add(self, key: str, etag: str, body: BodySpec) -> int:
        """Register that `body` may be written to `key`, and return the number that identifies this content in the key's
        history."""
        self._bodies[etag] = body
        return self.register_copied_body(key, etag)

    def register_copied_body(self, key: str, etag: str) -> int:
        """Register that an already registered body may be copied to `key`, and return the number that identifies this
        content in the key's history."""
        values = self._values.setdefault(key, {})
        return values.setdefault(etag, len(values) + 1)

    def value_number(self, key: str, etag: str) -> int | None:
        """Return the number that identifies the content with this ETag in the key's history, or None if no client has
        sent that content to the key."""
        return self._values.get(key, {}).get(etag)

    def size(self, etag: str) -> int:
        """Return the size of the registered body with this ETag."""
        return self._bodies[etag].size

    def describe_content_mismatch(self, etag: str, data: bytes, first: int = 0, last: int | None = None) -> str | None:
        """Compare `data` with the bytes `first` to `last` (inclusive) of a registered body.

        Returns a description of the difference, or None if they are equal.
        """
        expected = self._bodies[etag].generate_bytes()[first : None if last is None else last + 1]
        if data == expected:
            return None
        if len(data) != len(expected):
            return f"received {len(data)} bytes instead of {len(expected)}"
        wrong = next(at for at, (one, other) in enumerate(zip(data, expected, strict=True)) if one != other)
        return f"wrong bytes from offset {first + wrong} on"
