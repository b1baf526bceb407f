"""The request signature with which the `trilith` command authenticates to the REST API and the operator API.

    Authorization: Trilith ACCESS_KEY:TIME:NONCE:CONTENT:HEADER;HEADER:SIGNATURE

The signature is an HMAC-SHA256 with the secret key. It covers the other fields, the method, the path, the query and the
listed headers. It does not cover the host, which a proxy may change.

AWS Signature Version 4 is not suitable here: it selects the S3 API, needs the hash of the body in advance, and encrypts
nothing. A body may contain a secret, such as the key of a new user. So without TLS, the body is encrypted with
AES-256-GCM, and the authentication tag is appended. The encryption key is derived from the secret key and the nonce,
and is used for only one request.
"""

import hmac
import os
import re
from collections.abc import Mapping
from typing import Literal, NamedTuple, cast
from urllib.parse import parse_qsl, unquote

import msgspec
lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

SCHEME = "Trilith"
CHALLENGE = f'{SCHEME} realm="trilith"'
"""The WWW-Authenticate challenge that a server sends in every 401 response to show that it supports this signature
scheme."""

SERVER_TIME = "x-server-time"
"""The response header that contains the server's Unix time. It is sent if the time in a signature differs too much from
the server's clock."""

ENCRYPTED = "trilith-encrypted"
"""The response header that marks the body as encrypted with `RequestKey.encrypt`."""

SECRET_SUFFIX = "-customer-key"  # noqa: S105 - the suffix of a header name, not a password
"""The suffix of headers that carry secrets. Their values are encrypted with `RequestKey.encrypt` and hex-encoded."""

TAG_BYTES = 16
_IV_BYTES = 12
_AUTHORIZATION_PATTERN = (
    rf"{SCHEME} ([!-9;-~]+):([0-9]{{1,12}}):([0-9a-f]{{32}}):(none|plain|encrypted):([!-9;-~]*):([0-9a-f]{{64}})"
)

type Content = Literal["none", "plain", "encrypted"]


class SignedFields(NamedTuple):
    """The fields of the Authorization header that precede the signature.

    `signed_at` is in Unix seconds. `names` lists the signed headers in lowercase.
    """

    access_key: str
    signed_at: int
    nonce: str
    content: Content
    names: tuple[str, ...]

    def signature(self, secret: str, method: str, target: str, headers: Mapping[str, str]) -> str:
        """Compute the signature of a request. `target` is the path with the query, in any percent-encoding."""
        path, _, query = target.partition("?")
        parameters = sorted(parse_qsl(query, keep_blank_values=True, encoding="latin-1"))
        values = [headers.get(name, "").strip() for name in self.names]
        text = msgspec.json.encode(["trilith request", self, method, unquote(path, "latin-1"), parameters, values])
        return hmac.digest(secret.encode(), text, "sha256").hex()

    def authorization(self, signature: str) -> str:
        """Return the value of the Authorization header, consisting of these fields and the signature."""
        fields = (self.access_key, str(self.signed_at), self.nonce, self.content, ";".join(self.names), signature)
        return f"{SCHEME} {':'.join(fields)}"


def parse_authorization(authorization: str) -> tuple[SignedFields, str] | None:
    """Return the signed fields and the signature of an Authorization header, or None if the header has a different
    format."""
    if (found := re.fullmatch(_AUTHORIZATION_PATTERN, authorization)) is None:
        return None
    names = tuple(dict.fromkeys(filter(None, found[5].split(";"))))
    return SignedFields(found[1], int(found[2]), found[3], cast(Content, found[4]), names), found[6]


class RequestKey:
    """Encrypts the secret parts of one request and of its response."""

    def __init__(self, secret: str, nonce: str) -> None:
        self._key = hmac.digest(secret.encode(), f"trilith encryption {nonce}".encode(), "sha256")

    def cipher(self, iv: bytes = bytes(_IV_BYTES)) -> Cipher[modes.GCM]:
        """Return the AES-GCM cipher for this request. The default `iv` is reserved for the request body."""
        return Cipher(algorithms.AES(self._key), modes.GCM(iv))

    def encrypt(self, plain: bytes) -> bytes:
        """Encrypt bytes, and return a random IV followed by the ciphertext and the authentication tag."""
        encryptor = self.cipher(iv := os.urandom(_IV_BYTES)).encryptor()
        return iv + encryptor.update(plain) + encryptor.finalize() + encryptor.tag

    def decrypt(self, data: bytes) -> bytes:
        """Decrypt the output of `encrypt`. Raises ValueError if the data was modified or the key is wrong."""
        decryption = StreamDecryptor(self.cipher(data[:_IV_BYTES]))
        return decryption.feed(data[_IV_BYTES:]) + decryption.finish()


class StreamDecryptor:
    """Decrypts a stream that ends with its authentication tag.

    The last byte of the plaintext is held back until the tag is verified, so a reader never receives all of a modified
    body.
    """

    def __init__(self, cipher: Cipher[modes.GCM]) -> None:
        self._decryptor = cipher.decryptor()
        self._held = b""

    def feed(self, piece: bytes) -> bytes:
        """Decrypt the next piece and return its plaintext. The plaintext is unverified until `finish` succeeds."""
        data = self._held + piece
        self._held = data[-TAG_BYTES - 1 :]
        return self._decryptor.update(memoryview(data)[: -TAG_BYTES - 1])

    def finish(self) -> bytes:
        """Verify the authentication tag and return the remaining plaintext. Raises ValueError if any byte was
        modified."""
        last = self._decryptor.update(self._held[:-TAG_BYTES])
        try:
            return last + self._decryptor.finalize_with_tag(self._held[-TAG_BYTES:])
        except InvalidTag:
            raise ValueError("the authentication tag of the encrypted data does not match") from None
