"""The signature with which the command authenticates at the REST API and the operator API.

    Authorization: Trilith ACCESS_KEY:TIME:NONCE:CONTENT:HEADER;HEADER:SIGNATURE

The signature is an HMAC-SHA256 under the secret key. It covers the other fields, the method, the path, the query and
the named headers. It leaves out the host, which a proxy may change.

AWS's signature would not suffice: it selects the S3 API, needs the hash of a body in advance, and hides nothing. A body
may have a secret, such as the key of a new user. So without TLS, a body is encrypted with AES-256-GCM and ends with the
tag. The key for that is derived from the secret key and the nonce, and serves one request.
"""

import hmac
import os
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Literal, NamedTuple, cast
from urllib.parse import parse_qsl, unquote

import msgspec

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers import Cipher, modes

SCHEME = "Trilith"
CHALLENGE = f'{SCHEME} realm="trilith"'
"""In each 401 of a server that knows signatures."""

SERVER_TIME = "x-server-time"
"""The response header with the server's Unix time, if the time of a signature is too far from it."""

ENCRYPTED = "trilith-encrypted"
"""The header of a response whose body is the result of `RequestKey.encrypt`."""

SECRET_SUFFIX = "-customer-key"  # noqa: S105 - the end of a name
"""The value of a header with this suffix is the result of `RequestKey.encrypt`, in hex."""

TAG_BYTES = 16
_IV_BYTES = 12
_FORM = rf"{SCHEME} ([!-9;-~]+):([0-9]{{1,12}}):([0-9a-f]{{32}}):(none|plain|encrypted):([!-9;-~]*):([0-9a-f]{{64}})"

type Content = Literal["none", "plain", "encrypted"]


class Claim(NamedTuple):
    """The fields before the signature. `signed_at` is in Unix seconds, and `names` are headers in lower case."""

    access_key: str
    signed_at: int
    nonce: str
    content: Content
    names: tuple[str, ...]

    def signature(self, secret: str, method: str, target: str, headers: Mapping[str, str]) -> str:
        """The signature of a request. `target` is the path with the query, in any percent-encoding."""
        path, _, query = target.partition("?")
        parameters = sorted(parse_qsl(query, keep_blank_values=True, encoding="latin-1"))
        values = [headers.get(name, "").strip() for name in self.names]
        text = msgspec.json.encode(["trilith request", self, method, unquote(path, "latin-1"), parameters, values])
        return hmac.digest(secret.encode(), text, "sha256").hex()

    def authorization(self, signature: str) -> str:
        """The value of the Authorization header."""
        fields = (self.access_key, str(self.signed_at), self.nonce, self.content, ";".join(self.names), signature)
        return f"{SCHEME} {':'.join(fields)}"


def parse_authorization(authorization: str) -> tuple[Claim, str] | None:
    """The claim and the signature in an Authorization header, or None if it has another form."""
    if (found := re.fullmatch(_FORM, authorization)) is None:
        return None
    names = tuple(dict.fromkeys(filter(None, found[5].split(";"))))
    return Claim(found[1], int(found[2]), found[3], cast(Content, found[4]), names), found[6]


class RequestKey:
    """Encrypts the secret parts of one request and of its response."""

    def __init__(self, secret: str, nonce: str) -> None:
        self._key = hmac.digest(secret.encode(), f"trilith encryption {nonce}".encode(), "sha256")

    def cipher(self, iv: bytes = bytes(_IV_BYTES)) -> "Cipher[modes.GCM]":
        """The cipher. The default `iv` is for the body of the request."""
        from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes  # slow to import

        return Cipher(algorithms.AES(self._key), modes.GCM(iv))

    def encrypt(self, plain: bytes) -> bytes:
        """A random IV, the ciphertext and the tag."""
        encryptor = self.cipher(iv := os.urandom(_IV_BYTES)).encryptor()
        return iv + encryptor.update(plain) + encryptor.finalize() + encryptor.tag

    def decrypt(self, data: bytes) -> bytes:
        """The reverse of `encrypt`. Raises ValueError."""
        decryption = Decryption(self.cipher(data[:_IV_BYTES]))
        return decryption.feed(data[_IV_BYTES:]) + decryption.end()


class Decryption:
    """Decrypts bytes that end with their tag. The last byte is held back, so no reader has all of a changed body."""

    def __init__(self, cipher: "Cipher[modes.GCM]") -> None:
        self._decryptor = cipher.decryptor()
        self._held = b""

    def feed(self, piece: bytes) -> bytes:
        """The next plain bytes, which only `end` verifies."""
        data = self._held + piece
        self._held = data[-TAG_BYTES - 1 :]
        return self._decryptor.update(memoryview(data)[: -TAG_BYTES - 1])

    def end(self) -> bytes:
        """The remaining plain bytes. Raises ValueError if any byte was changed."""
        from cryptography.exceptions import InvalidTag

        last = self._decryptor.update(self._held[:-TAG_BYTES])
        try:
            return last + self._decryptor.finalize_with_tag(self._held[-TAG_BYTES:])
        except InvalidTag:
            raise ValueError("the tag does not match") from None
