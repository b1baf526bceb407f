"""Data types that describe how objects are encrypted. docs/internals/formats.md specifies the format, and
`api.core.encryption` has the cipher. Members only store these values and cannot decrypt them."""

from typing import Literal

import msgspec

from metaraft.protocol.named_keys import DEFAULT_KEY, WrappedKey

type EncryptionMode = Literal["s3", "kms", "customer"]

MODE_NAMES: dict[EncryptionMode, str] = {"s3": "SSE-S3", "kms": "SSE-KMS", "customer": "SSE-C"}


class Encryption(msgspec.Struct, frozen=True, array_like=True):
    """How a version or an upload is encrypted.

    `key` is the wrapped object key. In the mode `customer`, the client's key has wrapped it, so it references no named
    key. `context` is the encryption context of the mode `kms`, and `bucket_key` is only reported to clients.

    Only versions have `list_tag`, which authenticates the list of parts, and `checksums`, the encrypted checksum values
    that are omitted from the version's row. Only uploads in the mode `customer` have `list_key`, because they may be
    completed without the client's key.
    """

    mode: EncryptionMode
    key: WrappedKey
    context: dict[str, str] = {}
    bucket_key: bool = False
    list_tag: bytes = b""
    checksums: bytes = b""
    list_key: WrappedKey | None = None

    @property
    def protection_level(self) -> int:
        """The level of protection: 1 if permission to read the object is enough to use its key, and 2 if the reader
        also needs access to a specific key. An unencrypted object counts as 0."""
        return 1 if self.key.name == DEFAULT_KEY else 2

    @property
    def key_wrapped_by_named_key(self) -> WrappedKey | None:
        """The wrapped data key of this version or upload that a named (KMS) key has encrypted, or None. There is at
        most one such key."""
        wrapped = self.list_key or self.key
        return wrapped if wrapped.name else None


class BucketEncryption(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The default encryption of a bucket, which applies to new objects whose requests specify none. If `mode` is None,
    they are not encrypted.

    `key` identifies the key for the mode `kms` as the client wrote it; empty means the default key.
    `blocks_customer_keys` refuses new SSE-C objects, and is None if the client did not specify it.
    """

    mode: Literal["s3", "kms"] | None = None
    key: str = ""
    bucket_key: bool = False
    blocks_customer_keys: bool | None = None

    @property
    def key_name(self) -> str:
        """The name of the bucket's default KMS key, extracted from `key`, which may be an alias or an ARN."""
        name = self.key.replace(":", "/").rpartition("/")[2]
        return name if name and not self.key.endswith("aws/s3") else DEFAULT_KEY

    @property
    def protection_level(self) -> int:
        """The level of protection (`Encryption.protection_level`) that this default encryption gives to new objects."""
        return 0 if self.mode is None else 1 if self.key_name == DEFAULT_KEY else 2
