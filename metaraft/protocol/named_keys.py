"""Data types for named encryption keys, which wrap the keys of encrypted objects. `metaraft.state.named_keys` has the
rules.

Members only store these values, and never see a key in plain text.
"""

import re
from typing import ClassVar

import msgspec

DEFAULT_KEY = "default"
"""The name of the key that SSE-S3 uses, and SSE-KMS if a request specifies no key. The key is created on first use and
stored in the cluster. It cannot be disabled or removed."""

KEY_ID_PATTERN = re.compile(r"[0-9a-f]{32}")
"""The syntax of a named key's permanent id. The id is random, so a later key with the same name has a different id."""

ANY_KEY_USER = "*"
"""The wildcard in a named key's list of users. It allows the key to be used by anyone who may read or write the
object."""


def invalid_key_name_message(name: str) -> str:
    """Return the error message for an invalid name of an encryption key."""
    return f"a key's name has up to 128 letters and digits, and '.', '_' or '-' after the first, unlike {name[:200]!r}"


class WrappedKey(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An encrypted object key. `sealed` is encrypted with a version of the named key `name`, or with the client's own
    key (SSE-C) if `name` is empty."""

    sealed: bytes
    name: str = ""
    key_id: str = ""
    version: int = 0


class KeyVersion(msgspec.Struct, frozen=True, array_like=True):
    """One version of a named key. `sealed` is its 32-byte secret, encrypted with the cluster key. It is empty for a key
    in Vault."""

    number: int
    sealed: bytes = b""


class VaultKey(msgspec.Struct, frozen=True, array_like=True):
    """A key in the transit engine of Vault or OpenBao. `sealed` is the credentials, encrypted with the cluster key."""

    url: str
    mount: str
    key: str
    namespace: str
    sealed: bytes


class NamedKey(msgspec.Struct, frozen=True, array_like=True):
    """A named encryption key. The first of its `versions` is the newest, and wraps new object keys.

    `users` has the canonical ids of the users that may use the key without a policy. `rotated_ms` is the time at which
    the newest version was added, or 0 if the key was never rotated.
    """

    name: str
    key_id: str
    versions: tuple[KeyVersion, ...]
    vault: VaultKey | None = None
    users: tuple[str, ...] = ()
    enabled: bool = True
    created_ms: int = 0
    rotated_ms: int = 0

    def version_that_wrapped_key(self, wrapped: WrappedKey) -> KeyVersion | None:
        """Return the version of this named key that wrapped `wrapped`, or None if no version of this key did."""
        if wrapped.key_id == self.key_id:
            for version in self.versions:
                if version.number == wrapped.version:
                    return version
        return None


class KeyVersionUsage(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Counts the object `versions` and `uploads` whose keys are wrapped by one version of a named key.

    `held` counts the object versions with a legal hold, and `retained` counts those with a retention. No retention
    lasts beyond `until_ms`, except for those that an unsynchronized clock may have dated too early. Their periods have
    passed at the running time `running_until_ms` (`metaraft.protocol.clock`).
    """

    key_id: str
    version: int
    versions: int = 0
    uploads: int = 0
    held: int = 0
    retained: int = 0
    until_ms: int = 0
    running_until_ms: int = 0

    added: ClassVar = {"running_until_ms": 7}

    @property
    def total(self) -> int:
        """The total number of object versions and uploads that use this key version."""
        return self.versions + self.uploads
