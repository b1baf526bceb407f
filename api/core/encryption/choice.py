"""Combines the encryption that a request asks for with the bucket's default, to decide how a new object is encrypted.
Does no I/O.

A multipart upload keeps the choice that was made at its start, even if the bucket gets a default before it completes.
"""

import hashlib
from dataclasses import field

from api.runtime.http.records import record
from cluster.errors import Refused
from metaraft.protocol.encryption import BucketEncryption, EncryptionMode
from metaraft.protocol.model import Bucket

_NO_DEFAULT_ENCRYPTION = BucketEncryption()


@record
class EncryptionChoice:
    """The server-side encryption parameters of a request or a response.

    If `mode` or `bucket_key` is None, the bucket's default applies. `key_id`, `context` and `bucket_key` apply to the
    mode `kms`. `customer_key` applies to the mode `customer`.
    """

    mode: EncryptionMode | None
    key_id: str = ""
    context: dict[str, str] = field(default_factory=dict)
    bucket_key: bool | None = None
    customer_key: bytes | None = field(default=None, repr=False)

    def fingerprint(self) -> tuple[object, ...]:
        """Return the values that these encryption parameters contribute to a request's idempotency key."""
        return self.mode, self.key_id, self.context, hashlib.sha256(self.customer_key or b"").digest()


def resolve_encryption(requested: EncryptionChoice | None, bucket: Bucket) -> EncryptionChoice | None:
    """Return the encryption for a new object, given the request's parameters and the bucket's default. Return None for
    no encryption.

    Raises Refused (AccessDenied) if the bucket blocks customer-provided keys, and Refused (InvalidArgument) for an
    encryption context without SSE-KMS.
    """
    if requested is None and bucket.encryption is None:
        return None
    requested, default = requested or EncryptionChoice(None), bucket.encryption or _NO_DEFAULT_ENCRYPTION
    mode, key_id = (default.mode, default.key) if requested.mode is None else (requested.mode, requested.key_id)
    if mode == "kms":
        bucket_key = default.bucket_key if requested.bucket_key is None else requested.bucket_key
        return EncryptionChoice(mode, key_id, requested.context, bucket_key)
    if requested.context:
        raise Refused("InvalidArgument", "An encryption context needs x-amz-server-side-encryption: aws:kms")
    if mode == "customer" and default.blocks_customer_keys:
        raise Refused(
            "AccessDenied", "This bucket does not allow uploads that are encrypted with a customer-provided key (SSE-C)"
        )
    return None if mode is None else EncryptionChoice(mode, customer_key=requested.customer_key)
