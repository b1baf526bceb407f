"""The headers with which the client asks for encryption, and sends its own key."""

import base64
import contextlib
import hashlib
from collections.abc import Mapping
from pathlib import Path

from api.client.http import Client
from api.client.paths import bucket_path
from cluster.errors import Refused
from cluster.text import decode_text
from cluster.typed_files import read_bytes

_SSE = "x-amz-server-side-encryption"
_SOURCE_SSE = "x-amz-copy-source-server-side-encryption"
_KEY_BYTES = 32


def named_key_headers(name: str | None) -> dict[str, str]:
    """The headers for SSE-KMS with the key of that name, or for SSE-S3."""
    return {_SSE: "AES256"} if name is None else {_SSE: "aws:kms", f"{_SSE}-aws-kms-key-id": name}


def read_customer_key(file: Path) -> bytes:
    """The key for SSE-C in a file. Raises Refused (InvalidArgument), OSError."""
    key = read_bytes(file)
    if len(key) != _KEY_BYTES:
        with contextlib.suppress(ValueError):
            text = decode_text(key).strip()
            key = bytes.fromhex(text) if len(text) == 2 * _KEY_BYTES else base64.b64decode(text, validate=True)
    if len(key) != _KEY_BYTES:
        raise Refused("InvalidArgument", f"{file} must have a key of {_KEY_BYTES} bytes: raw, in hex or in base64")
    return key


def customer_key_headers(file: Path, *, of_source: bool = False) -> dict[str, str]:
    """The headers for SSE-C with the key in a file. Raises as `read_customer_key`."""
    key = read_customer_key(file)
    prefix, md5 = _SOURCE_SSE if of_source else _SSE, hashlib.md5(key, usedforsecurity=False).digest()
    values = {"algorithm": "AES256", "key": base64.b64encode(key).decode(), "key-md5": base64.b64encode(md5).decode()}
    return {f"{prefix}-customer-{name}": value for name, value in values.items()}


def without_key(headers: Mapping[str, str]) -> dict[str, str]:
    """The headers that may be stored. They still tell one key from another."""
    return {name: value for name, value in headers.items() if not name.endswith("-customer-key")}


def is_as_asked(headers: Mapping[str, str], stored: Mapping[str, str] | None) -> bool:
    """Whether an object is encrypted as the headers ask. `stored` is the encryption in its metadata."""
    if _SSE not in headers:
        return f"{_SSE}-customer-key" not in headers or stored == {"mode": "SSE-C"}
    key = headers.get(f"{_SSE}-aws-kms-key-id")
    if key is None:
        return stored is not None and stored["mode"] != "SSE-C"
    return stored == {"mode": "SSE-KMS", "key": key.rpartition("/")[2]}


def require_encryption(client: Client, bucket: str) -> None:
    """Raises Refused (NotImplemented) if the client asks for encryption, and the server is of a release that would
    ignore the headers."""
    if not client.encryption:
        return
    try:
        client.call("GET", f"{bucket_path(bucket)}/encryption").body()
    except Refused as error:
        if error.code == "NoSuchPath":
            raise Refused("NotImplemented", "the server's release cannot encrypt; upgrade the cluster") from None
