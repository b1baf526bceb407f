"""Parses and writes the headers of server-side encryption, for both the S3 API and the REST API. Does no I/O.

The error messages match Amazon S3. An error never contains a client's key or its MD5. Source: S3 User Guide,
'Protecting data with server-side encryption'.

An SSE-C key must be random, because whoever has the metadata can test guesses of it.
"""

import base64
import binascii
import hashlib
import hmac
import ipaddress
import json
import re
from collections.abc import Mapping
from typing import Any

from api.core.encryption.choice import EncryptionChoice
from api.runtime.http.messages import Request
from cluster.errors import Refused
from cluster.limits import KIB
from cluster.text import reject_repeated_fields
from metaraft.protocol.encryption import EncryptionMode

SSE = "x-amz-server-side-encryption"
KEY_ID = f"{SSE}-aws-kms-key-id"
CONTEXT = f"{SSE}-context"
BUCKET_KEY = f"{SSE}-bucket-key-enabled"

CUSTOMER = f"{SSE}-customer-"
SOURCE_CUSTOMER = "x-amz-copy-source-server-side-encryption-customer-"
"""The prefixes of the three SSE-C headers: `CUSTOMER` is for the object itself, and `SOURCE_CUSTOMER` for the source of
a copy."""

CUSTOMER_FIELDS = ("algorithm", "key", "key-md5")

ALGORITHMS: dict[EncryptionMode, str] = {"s3": "AES256", "kms": "aws:kms"}

CONTEXT_BYTES_MAX = 2 * KIB
"""The maximum size of an encryption context as JSON. It equals the limit for user metadata, which is stored in the same
metadata row as the context."""

_KEY_BYTES = 32
_KEY_IN_TEXT = re.compile(r'(-customer-key(?:-md5)?(?:[:=]|"[,:] "))[^\n&"]*', re.IGNORECASE)
_CUSTOMER_REQUESTS = "Requests specifying Server Side Encryption with Customer provided keys must"


def parse_encryption_headers(request: Request, headers: Mapping[str, str] | None = None) -> EncryptionChoice | None:
    """Return the encryption that a write requests, or None if the write has no encryption headers.

    `headers` replaces the request's headers for a form upload. Raises Refused (InvalidArgument,
    InvalidEncryptionAlgorithmError) for invalid headers, and Refused (NotImplemented) for dual-layer encryption.
    """
    headers = request.headers if headers is None else headers
    if SSE not in " ".join(headers):
        return None
    customer_key, algorithm = parse_customer_key(request, headers=headers), headers.get(SSE)
    if customer_key is not None and algorithm is not None:
        text = "Server Side Encryption with Customer provided key is incompatible with the encryption method specified"
        raise _invalid_argument_error(SSE, text, algorithm)
    mode = "customer" if customer_key is not None else None if algorithm is None else parse_algorithm(algorithm)
    if KEY_ID in headers and mode != "kms":
        raise _invalid_argument_error(
            SSE, f"Server Side Encryption with AWS KMS managed key requires HTTP header {SSE} : aws:kms"
        )
    bucket_key = headers.get(BUCKET_KEY)
    if bucket_key is not None and bucket_key.lower() not in ("true", "false"):
        raise _invalid_argument_error(BUCKET_KEY, f"{BUCKET_KEY} must be true or false", bucket_key)
    context = _parse_encryption_context(headers[CONTEXT]) if CONTEXT in headers else {}
    enabled = None if bucket_key is None else bucket_key.lower() == "true"
    return EncryptionChoice(mode, headers.get(KEY_ID, ""), context, enabled, customer_key)


def parse_algorithm(text: str) -> EncryptionMode:
    """Return the encryption mode for the S3 algorithm name `AES256` or `aws:kms`.

    Raises Refused (NotImplemented) for `aws:kms:dsse`, and Refused (InvalidArgument) for any other name.
    """
    for mode, algorithm in ALGORITHMS.items():
        if text == algorithm:
            return mode
    if text == "aws:kms:dsse":
        raise Refused("NotImplemented", "Your request needs dual-layer encryption, which is not implemented.")
    raise _invalid_argument_error(SSE, "The encryption method specified is not supported", text)


def parse_customer_key(
    request: Request, prefix: str = CUSTOMER, headers: Mapping[str, str] | None = None
) -> bytes | None:
    """Return the customer-provided key (SSE-C) in the headers with this prefix, or None if there are no such headers.

    Raises Refused (InvalidEncryptionAlgorithmError) for an unsupported algorithm, and Refused (InvalidArgument) if the
    headers are incomplete or invalid, or the connection is not secure.
    """
    headers = request.headers if headers is None else headers
    if prefix not in " ".join(headers):
        return None
    algorithm, text, md5 = (headers.get(prefix + name) for name in CUSTOMER_FIELDS)
    if not _is_secure_transport(request):
        raise _invalid_argument_error(SSE, f"{_CUSTOMER_REQUESTS} be made over a secure connection.")
    if not algorithm:
        raise _invalid_argument_error(SSE, f"{_CUSTOMER_REQUESTS} provide a valid encryption algorithm.")
    if algorithm != "AES256":
        text = "The Encryption request you specified is not valid. Supported value: AES256."
        raise Refused("InvalidEncryptionAlgorithmError", text)
    if not text:
        raise _invalid_argument_error(SSE, f"{_CUSTOMER_REQUESTS} provide an appropriate secret key.")
    if not md5:
        raise _invalid_argument_error(SSE, f"{_CUSTOMER_REQUESTS} provide the client calculated MD5 of the secret key.")
    key = _decode_base64(text)
    if len(key) != _KEY_BYTES:
        raise _invalid_argument_error(SSE, "The secret key was invalid for the specified algorithm.")
    if not hmac.compare_digest(_md5(key), _decode_base64(md5)):
        raise _invalid_argument_error(
            SSE, "The calculated MD5 hash of the key did not match the hash that was provided."
        )
    return key


def encryption_headers(encryption: EncryptionChoice | None, *, with_context: bool = False) -> list[tuple[str, str]]:
    """Return the response headers that describe the encryption of an object or upload.

    Only the response that creates the object or upload should include the encryption context.
    """
    if encryption is None or encryption.mode is None:
        return []
    if encryption.mode == "customer":
        md5 = (
            []
            if encryption.customer_key is None
            else [(f"{CUSTOMER}key-md5", _encode_base64(_md5(encryption.customer_key)))]
        )
        return [(f"{CUSTOMER}algorithm", "AES256"), *md5]
    headers = [(SSE, ALGORITHMS[encryption.mode])]
    if encryption.key_id:
        headers.append((KEY_ID, encryption.key_id))
    if encryption.bucket_key:
        headers.append((BUCKET_KEY, "true"))
    if with_context and encryption.context:
        headers.append((CONTEXT, _encode_base64(json.dumps(encryption.context, separators=(",", ":")).encode())))
    return headers


def redact_customer_keys(text: str) -> str:
    """Replace each customer-provided key and its MD5 with `...` in a canonical request or a condition of a form's
    policy."""
    return _KEY_IN_TEXT.sub(r"\1...", text)


def _is_secure_transport(request: Request) -> bool:
    """Return whether the request used TLS or came from loopback, so that it never crossed a network in plain text.

    Behind a trusted proxy, the scheme and the address of the original client are used.
    """
    if request.scheme == "https":
        return True
    try:
        return ipaddress.ip_address(request.client).is_loopback
    except ValueError:
        return False


def _parse_encryption_context(text: str) -> dict[str, str]:
    raw = _decode_base64(text)
    if len(raw) > CONTEXT_BYTES_MAX:
        message = f"the encryption context has {len(raw)} bytes; at most {CONTEXT_BYTES_MAX} are allowed"
        raise Refused("InvalidArgument", message, limit={"encryption_context_bytes_max": CONTEXT_BYTES_MAX})
    try:
        context = json.loads(raw.decode(), object_pairs_hook=_to_string_dict)
    except ValueError, RecursionError:
        context = None
    if not isinstance(context, dict):
        raise _invalid_argument_error(
            CONTEXT, f"The header '{CONTEXT}' shall be Base64-encoded UTF-8 JSON of a map of strings"
        )
    return context


def _to_string_dict(entries: list[tuple[str, Any]]) -> dict[str, str]:
    """Convert the entries of a JSON object to a dictionary of strings.

    Raises ValueError for a repeated name, a value that is not a string, or a lone surrogate.
    """
    found = reject_repeated_fields(entries)
    if not all(isinstance(value, str) for value in found.values()):
        raise ValueError
    "".join((*found, *found.values())).encode()
    return found


def _decode_base64(text: str) -> bytes:
    """Decode Base64 text. Return empty bytes if the text is invalid."""
    try:
        return base64.b64decode(text, validate=True)
    except binascii.Error, ValueError:
        return b""


def _encode_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _md5(key: bytes) -> bytes:
    return hashlib.md5(key, usedforsecurity=False).digest()


def _invalid_argument_error(name: str, message: str, value: str | None = None) -> Refused:
    value_detail = {} if value is None else {"ArgumentValue": value[:200]}
    return Refused("InvalidArgument", message, detail={"ArgumentName": name, **value_detail})
