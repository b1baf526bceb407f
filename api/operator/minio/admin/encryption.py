"""The encrypted bodies of MinIO's admin API. Their password is the secret key that signed the request.

A body has a salt of 32 bytes, a byte that names the algorithms, a nonce of 8 bytes, and then sealed pieces of 16 KiB.
The nonce of a piece ends in its number. Its associated data is a flag for the last piece, followed by the tag of an
empty piece with the number 0.
"""

import hashlib
import os
from collections.abc import Callable
from typing import TYPE_CHECKING

import trio

from cluster.errors import Refused, Unavailable
from cluster.limits import KIB, MIB
from cluster.memory import memory_budget
from cluster.process import release_memory

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

    from api.core.data.buffers import BufferPool

WAITING_MAX = 32
"""Requests that wait for a key derivation. One runs at a time, because it takes 64 MiB."""

_ROOM_WAIT_S = 20.0
_ARGON2_BYTES = 64 * MIB
_ARGON2_AES, _ARGON2_CHACHA, _PBKDF2_AES = range(3)
_SALT_BYTES, _NONCE_BYTES, _TAG_BYTES = 32, 8, 16
_HEAD_BYTES = _SALT_BYTES + 1 + _NONCE_BYTES
_PIECE_BYTES = 16 * KIB


class Cipher:
    """Encrypts and decrypts in a thread. Raises Unavailable (SlowDown) if many requests wait or memory is short."""

    def __init__(self, buffers: "BufferPool") -> None:
        self._buffers = buffers
        self._limiter = trio.CapacityLimiter(1)
        self._requests = 0

    async def encrypt(self, secret: str, plain: bytes) -> bytes:
        """The body of a response."""
        return await self._run(encrypt, secret, plain)

    async def decrypt(self, secret: str, body: bytes) -> bytes:
        """The content of a request. Raises Refused (InvalidArgument)."""
        return await self._run(decrypt, secret, body)

    async def _run(self, function: Callable[[str, bytes], bytes], secret: str, data: bytes) -> bytes:
        if self._requests > WAITING_MAX:
            raise Unavailable("SlowDown", f"{WAITING_MAX} encrypted admin calls are waiting; try again")
        self._requests += 1
        try:
            until = trio.current_time() + _ROOM_WAIT_S
            while True:
                async with self._limiter, self._buffers.set_aside(_ARGON2_BYTES):
                    release_memory()
                    if memory_budget.has_room(_ARGON2_BYTES):
                        return await trio.to_thread.run_sync(function, secret, data)
                if trio.current_time() >= until:
                    raise Unavailable("SlowDown", "the memory limit leaves no 64 MiB for this call's key; try again")
                await trio.sleep(1)
        finally:
            self._requests -= 1


def encrypt(secret: str, plain: bytes) -> bytes:
    """An encrypted body. It uses Argon2id, because not all of MinIO's SDKs read PBKDF2."""
    head = os.urandom(_SALT_BYTES) + bytes([_ARGON2_AES]) + os.urandom(_NONCE_BYTES)
    return head + _pieces(secret, head, plain, seals=True)


def decrypt(secret: str, body: bytes) -> bytes:
    """The content of an encrypted body. Raises Refused (InvalidArgument)."""
    from cryptography.exceptions import InvalidTag

    error = Refused("InvalidArgument", "the body is not encrypted with the secret key that signed the request")
    if len(body) < _HEAD_BYTES + _TAG_BYTES or body[_SALT_BYTES] > _PBKDF2_AES:
        raise error
    try:
        return _pieces(secret, body[:_HEAD_BYTES], body[_HEAD_BYTES:], seals=False)
    except InvalidTag:
        raise error from None


def _pieces(secret: str, head: bytes, data: bytes, *, seals: bool) -> bytes:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305  # the library takes 1.4 MiB
    from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

    salt, algorithms, nonce = head[:_SALT_BYTES], head[_SALT_BYTES], head[-_NONCE_BYTES:]
    if algorithms == _PBKDF2_AES:
        key = hashlib.pbkdf2_hmac("sha256", secret.encode(), salt, 8192)
    else:
        argon2 = Argon2id(salt=salt, length=32, iterations=1, lanes=4, memory_cost=_ARGON2_BYTES // KIB)
        key = argon2.derive(secret.encode())
    aead = ChaCha20Poly1305(key) if algorithms == _ARGON2_CHACHA else AESGCM(key)
    return convert_pieces(aead, nonce, data, seals=seals)


def convert_pieces(aead: "AESGCM | ChaCha20Poly1305", nonce: bytes, data: bytes, *, seals: bool) -> bytes:
    """Seal or open the pieces of a body. Raises InvalidTag."""
    tag = aead.encrypt(nonce + bytes(4), b"", None)
    convert, size = (aead.encrypt, _PIECE_BYTES) if seals else (aead.decrypt, _PIECE_BYTES + _TAG_BYTES)
    pieces = []
    for number, start in enumerate(range(0, len(data) or 1, size), 1):
        flag = b"\x80" if start + size >= len(data) else b"\0"
        pieces.append(convert(nonce + number.to_bytes(4, "little"), data[start : start + size], flag + tag))
    return b"".join(pieces)
