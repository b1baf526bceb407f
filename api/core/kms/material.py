"""The secrets of named keys under the cluster key: the bytes of each version, and the credentials for Vault."""

import os

import msgspec
from msgspec.structs import replace

from api.core.encryption.sealing import KEY_BYTES
from cluster.errors import Corrupt
from cluster.sealing import Sealer, sealing_key_id, wrong_cluster_key
from metaraft.protocol.named_keys import KeyVersion, NamedKey, VaultKey


class VaultNotes(msgspec.Struct, frozen=True):
    """See `api.core.kms.vault_state`. `samples` has a ciphertext for each version of the named key; no object of that
    version needs an older version of Vault's key. `refusal` is that of the last login."""

    samples: tuple[tuple[int, bytes], ...] = ()
    no_login_until_ms: int = 0
    refusal: str = ""


class VaultCredentials(msgspec.Struct, frozen=True):
    """`secret` is a token, or the secret id of the AppRole `role_id`. A `kubernetes_role` needs none. `auth_mount` is
    empty for the default path of the login. `ca` and `certificate` are PEM text."""

    secret: str
    role_id: str = ""
    ca: str = ""
    certificate: str = ""
    kubernetes_role: str = ""
    auth_mount: str = ""
    notes: VaultNotes = VaultNotes()

    @property
    def logs_in(self) -> bool:
        return bool(self.role_id or self.kubernetes_role)

    def __repr__(self) -> str:
        return "VaultCredentials()"


def new_key_id() -> str:
    """The permanent id for a new key."""
    return os.urandom(16).hex()


def new_version(sealer: Sealer, key_id: str, number: int, *, in_vault: bool = False) -> KeyVersion:
    """A version with random bytes."""
    if in_vault:
        return KeyVersion(number)
    return KeyVersion(number, sealer.seal(os.urandom(KEY_BYTES).hex(), _of_version(key_id, number)))


def version_bytes(sealer: Sealer, key: NamedKey, version: KeyVersion) -> bytes:
    """The bytes of a version. Raises Corrupt (BadSeal)."""
    return bytes.fromhex(_unseal(sealer, key.name, version.sealed, _of_version(key.key_id, version.number)))


def with_credentials(sealer: Sealer, name: str, vault: VaultKey, credentials: VaultCredentials) -> VaultKey:
    """The same key in Vault with these credentials."""
    return replace(vault, sealed=sealer.seal(msgspec.json.encode(credentials).decode(), _of_vault(name, vault)))


def credentials_of(sealer: Sealer, name: str, vault: VaultKey) -> VaultCredentials:
    """The credentials for a key in Vault. Raises Corrupt (BadSeal)."""
    return msgspec.json.decode(_unseal(sealer, name, vault.sealed, _of_vault(name, vault)), type=VaultCredentials)


def resealed(sealer: Sealer, key: NamedKey) -> NamedKey:
    """The key with all its secrets under the current cluster key, except for those that no cluster key opens."""

    def reseal(sealed: bytes, associated: str) -> bytes:
        if not sealed or sealer.is_current(sealed):
            return sealed
        try:
            return sealer.seal(sealer.unseal(sealed, associated), associated)
        except Corrupt:
            return sealed

    versions = (replace(one, sealed=reseal(one.sealed, _of_version(key.key_id, one.number))) for one in key.versions)
    vault = key.vault and replace(key.vault, sealed=reseal(key.vault.sealed, _of_vault(key.name, key.vault)))
    return replace(key, versions=tuple(versions), vault=vault)


def sealed_with(key: NamedKey) -> list[str]:
    """The hashes of the cluster keys that a key needs, as `trilith cluster-key list` shows them."""
    secrets = [version.sealed for version in key.versions] if key.vault is None else [key.vault.sealed]
    return sorted({sealing_key_id(sealed).hex() for sealed in secrets})


def opens(sealer: Sealer, key: NamedKey) -> bool:
    """Whether the cluster keys decrypt all secrets of a key."""
    try:
        for version in key.versions:
            if version.sealed:
                version_bytes(sealer, key, version)
        if key.vault is not None:
            credentials_of(sealer, key.name, key.vault)
    except Corrupt:
        return False
    return True


def _of_version(key_id: str, number: int) -> str:
    """No access key has a NUL, so the sealed secret of an access key cannot stand in for a named key."""
    return f"\0named key {key_id} {number}"


def _of_vault(name: str, vault: VaultKey) -> str:
    """Covers the address, so that a changed row cannot send the credentials or the object keys elsewhere."""
    return f"\0vault {msgspec.json.encode((name, vault.url, vault.mount, vault.key, vault.namespace)).decode()}"


def _unseal(sealer: Sealer, name: str, sealed: bytes, associated: str) -> str:
    try:
        return sealer.unseal(sealed, associated)
    except Corrupt as error:
        if error.code == "WrongClusterKey":
            raise wrong_cluster_key(f"the key {name!r}") from None
        raise Corrupt("BadSeal", f"the cluster key of this host does not decrypt the key {name!r}") from None
