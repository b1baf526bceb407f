"""The encryption that a request asks for, and the encryption that a new object gets. Pure."""

import hashlib
from dataclasses import field

from api.runtime.http.records import record
from cluster.errors import Refused
from metaraft.protocol.encryption import BucketEncryption, EncryptionMode
from metaraft.protocol.model import Bucket

_PLAIN = BucketEncryption()


@record
class Choice:
    """Encryption in the terms of a client, in a request or a response.

    A `mode` or `bucket_key` of None leaves the choice to the bucket. `key_id`, `context` and `bucket_key` belong to the
    mode `kms`, and `customer_key` to the mode `customer`.
    """

    mode: EncryptionMode | None
    key_id: str = ""
    context: dict[str, str] = field(default_factory=dict)
    bucket_key: bool | None = None
    customer_key: bytes | None = field(default=None, repr=False)

    def fingerprint(self) -> tuple[object, ...]:
        """What the choice adds to an idempotency key."""
        return self.mode, self.key_id, self.context, hashlib.sha256(self.customer_key or b"").digest()


def chosen(asked: Choice | None, bucket: Bucket) -> Choice | None:
    """The encryption of a new object in a bucket; None if it stays plain.

    Raises Refused: AccessDenied if the bucket blocks clients' keys, InvalidArgument.
    """
    if asked is None and bucket.encryption is None:
        return None
    asked, default = asked or Choice(None), bucket.encryption or _PLAIN
    mode, key_id = (default.mode, default.key) if asked.mode is None else (asked.mode, asked.key_id)
    if mode == "kms":
        bucket_key = default.bucket_key if asked.bucket_key is None else asked.bucket_key
        return Choice(mode, key_id, asked.context, bucket_key)
    if asked.context:
        raise Refused("InvalidArgument", "An encryption context needs x-amz-server-side-encryption: aws:kms")
    if mode == "customer" and default.blocks_customer_keys:
        raise Refused("AccessDenied", "This bucket has blocked uploads that are encrypted with a client's key (SSE-C)")
    return None if mode is None else Choice(mode, customer_key=asked.customer_key)
