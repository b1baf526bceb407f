"""What each value of a key contains. ETags identify values, because no two bodies are equal, except for copies.

A value's number is unique within its key. Bodies are made again when they are compared, so this takes little memory.
"""

import hashlib
import random
import struct
from dataclasses import dataclass

_POOL = random.Random(20260101).randbytes(16 * 1024 * 1024)  # the same in every run
_HEAD = struct.Struct(">16sQQ")  # digest of the key, body number, size


@dataclass(frozen=True, slots=True)
class Body:
    """What determines all bytes of a body, which begins with it. No two bodies of a run have the same `number`."""

    key: str
    number: int
    size: int

    def make(self) -> bytes:
        """The bytes."""
        mark = hashlib.blake2b(self.key.encode(), digest_size=16).digest()
        head = _HEAD.pack(mark, self.number, self.size)
        offset = int.from_bytes(hashlib.blake2b(head, digest_size=4).digest()) % (len(_POOL) - 1)
        rest = self.size - _HEAD.size
        filler = _POOL[offset : offset + rest]
        while len(filler) < rest:
            filler += _POOL[: rest - len(filler)]
        return head + filler


def json_logs(rng: random.Random, size: int) -> bytes:
    """Lines of JSON like the access log of a web service, cut to a size."""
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


class Contents:
    """All values that were sent, by key and ETag."""

    def __init__(self) -> None:
        self._values: dict[str, dict[str, int]] = {}
        self._bodies: dict[str, Body] = {}
        self._made = 0

    def new_body(self, key: str, size: int) -> Body:
        """The body of a new value, which `add` must register before it can be read."""
        self._made += 1
        return Body(key, self._made, max(size, _HEAD.size))

    def add(self, key: str, etag: str, body: Body) -> int:
        """Register that this key may get that body. Returns the number of the value."""
        self._bodies[etag] = body
        return self.add_copy(key, etag)

    def add_copy(self, key: str, etag: str) -> int:
        """The same with the body of another key."""
        values = self._values.setdefault(key, {})
        return values.setdefault(etag, len(values) + 1)

    def value(self, key: str, etag: str) -> int | None:
        """The number of the value with this ETag, None if the key never got it."""
        return self._values.get(key, {}).get(etag)

    def size(self, etag: str) -> int:
        """The size of a registered body."""
        return self._bodies[etag].size

    def invalid(self, etag: str, data: bytes, first: int = 0, last: int | None = None) -> str | None:
        """Why `data` is not the range from `first` to `last` (included) of the registered body, or None."""
        expected = self._bodies[etag].make()[first : None if last is None else last + 1]
        if data == expected:
            return None
        if len(data) != len(expected):
            return f"{len(data)} bytes instead of {len(expected)}"
        wrong = next(at for at, (one, other) in enumerate(zip(data, expected, strict=True)) if one != other)
        return f"wrong bytes from offset {first + wrong} on"
