"""The values of named keys, which wrap the keys of encrypted objects. `metaraft.state.named_keys` has the rules.

Members store these values and never see an unsealed key.
"""

import re

import msgspec

DEFAULT_KEY = "default"
"""The key of SSE-S3, and of an SSE-KMS request that names none. Its first use creates it."""

KEY_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,127}")

VERSION_ID_BYTES = 8


class WrappedKey(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An object key, `sealed` by the version `version_id` of the named key `name`."""

    name: str
    version_id: bytes
    sealed: bytes


class KeyVersion(msgspec.Struct, frozen=True, array_like=True):
    """One version of a named key. `sealed` has its 32 bytes under the cluster key, and is empty for a key in Vault.

    The id is random, so it is not reused by a later key of the same name, nor after a restore.
    """

    version_id: bytes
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

    `accounts` has the canonical ids of the accounts that may use the key; without any, all may. `rotations` counts the
    versions after the first, of which the newest was added at `rotated_ms`.
    """

    name: str
    versions: tuple[KeyVersion, ...]
    vault: VaultKey | None = None
    accounts: tuple[str, ...] = ()
    enabled: bool = True
    created_ms: int = 0
    rotations: int = 0
    rotated_ms: int = 0

    def version(self, version_id: bytes) -> KeyVersion | None:
        """The version with that id."""
        return next((version for version in self.versions if version.version_id == version_id), None)


class KeyUse(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What one version of a named key has wrapped: the keys of so many object `versions` and `uploads`.

    `held` of these object versions have a legal hold, and `retained` have a retention. No retention ends after
    `until_ms`.
    """

    versions: int = 0
    uploads: int = 0
    held: int = 0
    retained: int = 0
    until_ms: int = 0
