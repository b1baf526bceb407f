"""Encrypts and decrypts the bodies of MinIO's admin API. The password is the secret key that signed the request.

A body consists of a 32-byte salt, a byte that identifies the algorithms, an 8-byte nonce, and encrypted pieces of 16
KiB. Each piece's nonce ends with the piece's number. Its associated data is a flag that marks the last piece, followed
by the tag of an empty piece with the number 0.
"""

import hashlib
import os
from collections.abc import Callable

import trio
lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
lazy from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

from cluster.errors import Refused, Unavailable
from cluster.limits import KIB, MIB
from cluster.memory import memory_budget
from cluster.process import release_freed_memory
lazy from api.core.data.buffers import BufferPool

WAITING_MAX = 32
"""The maximum number of requests that wait for a key derivation. Only one derivation runs at a time, because it needs
64 MiB."""

_MEMORY_WAIT_S = 20.0
_ARGON2_BYTES = 64 * MIB
_ARGON2_AES, _ARGON2_CHACHA, _PBKDF2_AES = range(3)
_SALT_BYTES, _NONCE_BYTES, _TAG_BYTES = 32, 8, 16
_HEAD_BYTES = _SALT_BYTES + 1 + _NONCE_BYTES
_PIECE_BYTES = 16 * KIB


class Cipher:
    """Encrypts and decrypts admin API bodies in a thread.

    The methods raise Unavailable (SlowDown) if too many requests are waiting or memory is low.
    """

    def __init__(self, buffers: BufferPool) -> None:
        self._buffers = buffers
        self._limiter = trio.CapacityLimiter(1)
        self._requests = 0

    async def encrypt(self, secret: str, plain: bytes) -> bytes:
        """Encrypt the body of a response."""
        return await self._run_in_thread(encrypt, secret, plain)

    async def decrypt(self, secret: str, body: bytes) -> bytes:
        """Decrypt the body of a request. Raises Refused (InvalidArgument) if it was not encrypted with this secret."""
        return await self._run_in_thread(decrypt, secret, body)

    async def _run_in_thread(self, function: Callable[[str, bytes], bytes], secret: str, data: bytes) -> bytes:
        if self._requests > WAITING_MAX:
            raise Unavailable("SlowDown", f"{WAITING_MAX} encrypted admin calls are waiting; try again")
        self._requests += 1
        try:
            until = trio.current_time() + _MEMORY_WAIT_S
            while True:
                async with self._limiter, self._buffers.reserve_memory(_ARGON2_BYTES):
                    release_freed_memory()
                    if memory_budget.can_allocate(_ARGON2_BYTES):
                        return await trio.to_thread.run_sync(function, secret, data)
                if trio.current_time() >= until:
                    raise Unavailable(
                        "SlowDown",
                        "the memory limit does not leave the 64 MiB needed to derive this admin call's encryption "
                        "key; try again",
                    )
                await trio.sleep(1)
        finally:
            self._requests -= 1


def encrypt(secret: str, plain: bytes) -> bytes:
    """Encrypt a body. The key is derived with Argon2id, because not all of MinIO's SDKs support PBKDF2."""
    head = os.urandom(_SALT_BYTES) + bytes([_ARGON2_AES]) + os.urandom(_NONCE_BYTES)
    return head + _encrypt_or_decrypt_body(secret, head, plain, encrypts=True)


def decrypt(secret: str, body: bytes) -> bytes:
    """Decrypt a body. Raises Refused (InvalidArgument) if it is malformed or was not encrypted with this secret."""
    error = Refused("InvalidArgument", "the body is not encrypted with the secret key that signed the request")
    if len(body) < _HEAD_BYTES + _TAG_BYTES or body[_SALT_BYTES] > _PBKDF2_AES:
        raise error
    try:
        return _encrypt_or_decrypt_body(secret, body[:_HEAD_BYTES], body[_HEAD_BYTES:], encrypts=False)
    except InvalidTag:
        raise error from None


def _encrypt_or_decrypt_body(secret: str, head: bytes, data: bytes, *, encrypts: bool) -> bytes:
    salt, algorithms, nonce = head[:_SALT_BYTES], head[_SALT_BYTES], head[-_NONCE_BYTES:]
    if algorithms == _PBKDF2_AES:
        key = hashlib.pbkdf2_hmac("sha256", secret.encode(), salt, 8192)
    else:
        argon2 = Argon2id(salt=salt, length=32, iterations=1, lanes=4, memory_cost=_ARGON2_BYTES // KIB)
        key = argon2.derive(secret.encode())
    aead = ChaCha20Poly1305(key) if algorithms == _ARGON2_CHACHA else AESGCM(key)
    return encrypt_or_decrypt_pieces(aead, nonce, data, encrypts=encrypts)


def encrypt_or_decrypt_pieces(aead: AESGCM | ChaCha20Poly1305, nonce: bytes, data: bytes, *, encrypts: bool) -> bytes:
    """Encrypt the pieces of a body if `encrypts` is set, otherwise decrypt them. Raises InvalidTag if decryption
    fails."""
    tag = aead.encrypt(nonce + bytes(4), b"", None)
    convert, size = (aead.encrypt, _PIECE_BYTES) if encrypts else (aead.decrypt, _PIECE_BYTES + _TAG_BYTES)
    pieces = []
    for number, start in enumerate(range(0, len(data) or 1, size), 1):
        flag = b"\x80" if start + size >= len(data) else b"\0"
        pieces.append(convert(nonce + number.to_bytes(4, "little"), data[start : start + size], flag + tag))
    return b"".join(pieces)
