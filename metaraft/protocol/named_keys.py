"""The values of named keys, which wrap the keys of encrypted objects. `metaraft.state.named_keys` has the rules.

Members store these values and never see an unsealed key.
"""

import re

import msgspec

DEFAULT_KEY = "default"
"""The key of SSE-S3, and of an SSE-KMS request that names none. Its first use creates it. It is held by the
cluster, and can be neither disabled nor removed."""

KEY_ID = re.compile(r"[0-9a-f]{32}")
"""The permanent id of a key. It is random, so a later key of the same name has another one."""

EVERYBODY = "*"
"""Among the users of a key: whoever may read or write the object."""


def invalid_name(name: str) -> str:
    """The message for a name that does not match `KEY_NAME`."""
    return f"a key's name has up to 128 letters and digits, and '.', '_' or '-' after the first, unlike {name[:200]!r}"


class WrappedKey(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key that is `sealed` by a version of the named key `name`, or by a client's key if `name` is empty."""

    sealed: bytes
    name: str = ""
    key_id: str = ""
    version: int = 0


class KeyVersion(msgspec.Struct, frozen=True, array_like=True):
    """One version of a named key. `sealed` has its 32 bytes under the cluster key, and is empty for a key in Vault."""

    number: int
    sealed: bytes = b""


class VaultKey(msgspec.Struct, frozen=True, array_like=True):
    """A key in the transit engine of Vault or OpenBao. `sealed` has the credentials under the cluster key."""

    url: str
    mount: str
    key: str
    namespace: str
    sealed: bytes


class NamedKey(msgspec.Struct, frozen=True, array_like=True):
    """A named key. The first of its `versions` is the newest, and wraps new object keys.

    `users` has the canonical ids of the users that may use the key without a policy. The newest version was
    added at `rotated_ms`, which is 0 for the first.
    """

    name: str
    key_id: str
    versions: tuple[KeyVersion, ...]
    vault: VaultKey | None = None
    users: tuple[str, ...] = ()
    enabled: bool = True
    created_ms: int = 0
    rotated_ms: int = 0

    def version_of(self, wrapped: WrappedKey) -> KeyVersion | None:
        """The version that has wrapped a key, if it is one of this key."""
        if wrapped.key_id == self.key_id:
            for version in self.versions:
                if version.number == wrapped.version:
                    return version
        return None


class KeyUse(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What one version of a named key has wrapped: the keys of this many object `versions` and `uploads`.

    `held` of these object versions have a legal hold, and `retained` have a retention. No retention ends after
    `until_ms`.
    """

    key_id: str
    version: int
    versions: int = 0
    uploads: int = 0
    held: int = 0
    retained: int = 0
    until_ms: int = 0

    @property
    def total(self) -> int:
        """Versions and uploads."""
        return self.versions + self.uploads
