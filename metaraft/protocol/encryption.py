"""The values that say how objects are encrypted. docs/internals/encryption-format.md specifies the format, and
`api.core.encryption` has the cipher. Members store these values and cannot open them.
"""

from typing import Literal

import msgspec

from metaraft.protocol.named_keys import DEFAULT_KEY, WrappedKey

type EncryptionMode = Literal["s3", "kms", "customer"]

MODE_NAMES: dict[EncryptionMode, str] = {"s3": "SSE-S3", "kms": "SSE-KMS", "customer": "SSE-C"}


class Encryption(msgspec.Struct, frozen=True, array_like=True):
    """How a version or an upload is encrypted.

    `key` is its object key. In the mode `customer` the client's key has wrapped it, so it names no key. `context` is
    the encryption context of the mode `kms`, and `bucket_key` is only shown to clients.

    Only a version has `list_tag`, which covers its list of parts, and `checksums`, which seals the values that its
    checksums lack. Only an upload of the mode `customer` has `list_key`, because it may be completed without the
    client's key.
    """

    mode: EncryptionMode
    key: WrappedKey
    context: dict[str, str] = {}
    bucket_key: bool = False
    list_tag: bytes = b""
    checksums: bytes = b""
    list_key: WrappedKey | None = None

    @property
    def strength(self) -> int:
        """1 if whoever may read the object may use its key, and 2 if that takes more. A plain object has 0."""
        return 1 if self.key.name == DEFAULT_KEY else 2

    @property
    def by_named_key(self) -> WrappedKey | None:
        """The one key in it that a named key has wrapped, if there is any."""
        wrapped = self.list_key or self.key
        return wrapped if wrapped.name else None


class BucketEncryption(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The encryption of a bucket's new objects whose requests ask for none. With the `mode` None they stay plain.

    `key` names the key of the mode `kms` as the client wrote it; empty means the default key. `blocks_customer_keys`
    refuses new objects of the mode `customer`, and is None if the client did not say.
    """

    mode: Literal["s3", "kms"] | None = None
    key: str = ""
    bucket_key: bool = False
    blocks_customer_keys: bool | None = None

    @property
    def key_name(self) -> str:
        """The name in `key`, which may be an alias or an ARN."""
        name = self.key.replace(":", "/").rpartition("/")[2]
        return name if name and not self.key.endswith("aws/s3") else DEFAULT_KEY

    @property
    def strength(self) -> int:
        """The `Encryption.strength` of the new objects."""
        return 0 if self.mode is None else 1 if self.key_name == DEFAULT_KEY else 2
