"""Encrypts and decrypts the secrets of named keys with the cluster key: the key material of each version, and the
credentials for Vault."""

import os

import msgspec
from msgspec.structs import replace

from api.core.encryption.sealing import KEY_BYTES
from cluster.errors import Corrupt
from cluster.sealing import Sealer, sealing_key_id, wrong_cluster_key_error
from metaraft.protocol.named_keys import KeyVersion, NamedKey, VaultKey


class VaultSharedState(msgspec.Struct, frozen=True):
    """The state of a Vault key that all processes share (see `api.core.kms.vault_state`).

    `samples` has a test ciphertext for each version of the named key. If Vault can still decrypt a sample, it can
    decrypt that version's objects, because none of them needs an older version of the Vault key. `refusal` is the error
    of the last login, if Vault refused it.
    """

    samples: tuple[tuple[int, bytes], ...] = ()
    no_login_until_ms: int = 0
    refusal: str = ""


class VaultCredentials(msgspec.Struct, frozen=True):
    """The credentials for a Vault server.

    `secret` is a token, or the secret id of the AppRole `role_id`. A `kubernetes_role` needs no secret. `auth_mount` is
    empty for the default path of the login method. `ca` and `certificate` are PEM text.
    """

    secret: str
    role_id: str = ""
    ca: str = ""
    certificate: str = ""
    kubernetes_role: str = ""
    auth_mount: str = ""
    notes: VaultSharedState = VaultSharedState()

    @property
    def needs_login(self) -> bool:
        return bool(self.role_id or self.kubernetes_role)

    def __repr__(self) -> str:
        return "VaultCredentials()"


def new_key_id() -> str:
    """Generate the permanent id for a new named key."""
    return os.urandom(16).hex()


def new_named_key_version(sealer: Sealer, key_id: str, number: int, *, in_vault: bool = False) -> KeyVersion:
    """Create a version of a named key with random key material. A version of a key in Vault has no material of its
    own."""
    if in_vault:
        return KeyVersion(number)
    return KeyVersion(number, sealer.seal(os.urandom(KEY_BYTES).hex(), _version_associated_data(key_id, number)))


def decrypt_key_material(sealer: Sealer, key: NamedKey, version: KeyVersion) -> bytes:
    """Decrypt and return the key material of a version. Raises Corrupt (BadSeal) if decryption fails."""
    return bytes.fromhex(
        _unseal(sealer, key.name, version.sealed, _version_associated_data(key.key_id, version.number))
    )


def with_encrypted_credentials(sealer: Sealer, name: str, vault: VaultKey, credentials: VaultCredentials) -> VaultKey:
    """Return a copy of the Vault settings that contains these credentials, encrypted with the cluster key."""
    return replace(
        vault, sealed=sealer.seal(msgspec.json.encode(credentials).decode(), _vault_associated_data(name, vault))
    )


def decrypt_credentials(sealer: Sealer, name: str, vault: VaultKey) -> VaultCredentials:
    """Decrypt and return the credentials for a key in Vault. Raises Corrupt (BadSeal) if decryption fails."""
    return msgspec.json.decode(
        _unseal(sealer, name, vault.sealed, _vault_associated_data(name, vault)), type=VaultCredentials
    )


def reencrypt_named_key(sealer: Sealer, key: NamedKey) -> NamedKey:
    """Return the named key with all its secrets encrypted under the current cluster key. Secrets that no cluster key
    can decrypt stay unchanged."""

    def reseal(sealed: bytes, associated: str) -> bytes:
        if not sealed or sealer.is_encrypted_with_current_key(sealed):
            return sealed
        try:
            return sealer.seal(sealer.unseal(sealed, associated), associated)
        except Corrupt:
            return sealed

    versions = (
        replace(one, sealed=reseal(one.sealed, _version_associated_data(key.key_id, one.number)))
        for one in key.versions
    )
    vault = key.vault and replace(
        key.vault, sealed=reseal(key.vault.sealed, _vault_associated_data(key.name, key.vault))
    )
    return replace(key, versions=tuple(versions), vault=vault)


def encrypting_cluster_key_hashes(key: NamedKey) -> list[str]:
    """Return the hashes of the cluster keys that encrypt a named key's secrets, as `trilith cluster-key list` shows
    them."""
    secrets = [version.sealed for version in key.versions] if key.vault is None else [key.vault.sealed]
    return sorted({sealing_key_id(sealed).hex() for sealed in secrets})


def can_decrypt_key(sealer: Sealer, key: NamedKey) -> bool:
    """Return whether the cluster keys can decrypt all secrets of a named key."""
    try:
        for version in key.versions:
            if version.sealed:
                decrypt_key_material(sealer, key, version)
        if key.vault is not None:
            decrypt_credentials(sealer, key.name, key.vault)
    except Corrupt:
        return False
    return True


def _version_associated_data(key_id: str, number: int) -> str:
    """Return the associated data for encrypting a key version.

    It starts with a NUL, which no access key contains, so the encrypted secret of an access key cannot be substituted
    for a named key.
    """
    return f"\0named key {key_id} {number}"


def _vault_associated_data(name: str, vault: VaultKey) -> str:
    """Return the associated data for encrypting Vault credentials.

    It includes Vault's address, so that a tampered row cannot send the credentials or the object keys to another
    server.
    """
    return f"\0vault {msgspec.json.encode((name, vault.url, vault.mount, vault.key, vault.namespace)).decode()}"


def _unseal(sealer: Sealer, name: str, sealed: bytes, associated: str) -> str:
    try:
        return sealer.unseal(sealed, associated)
    except Corrupt as error:
        if error.code == "WrongClusterKey":
            raise wrong_cluster_key_error(f"the key {name!r}") from None
        raise Corrupt("BadSeal", f"the cluster key of this host does not decrypt the named key {name!r}") from None
