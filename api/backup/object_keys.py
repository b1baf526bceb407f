"""Opens the keys of a run's objects with the named keys of that run."""

import threading
from collections.abc import Iterable
from contextlib import ExitStack, aclosing, nullcontext

import trio

from api.backup.connection import in_background
from api.encryption.cipher import ObjectKey
from api.encryption.sealing import binding, unseal
from api.kms.material import credentials_of, opens, sealed_with, version_bytes
from api.kms.object_keys import open_with_customer_key
from api.kms.service import unbound
from api.kms.vault import Vault
from cluster.errors import Refused, Unavailable
from cluster.sealing import Sealer
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import Version
from metaraft.protocol.named_keys import VaultKey
from metaraft.rows.named_keys import find_named_key
from metaraft.rows.schema import Reader


class SavedKeys:
    """For any number of threads. Methods raise Refused (NoClusterKey, NoSuchNamedKey, ...) and Corrupt (BadSeal)."""

    def __init__(self, rows: Reader, cluster_keys: Iterable[bytes]) -> None:
        self._rows = rows
        self._sealer = Sealer(*keys) if (keys := [*cluster_keys]) else None
        self._vaults: dict[str, tuple[Vault, trio.lowlevel.TrioToken]] = {}
        self._failures: dict[str, Unavailable] = {}
        self._lock = threading.Lock()
        self._opened = ExitStack()

    def close(self) -> None:
        self._opened.close()

    def open(self, version: Version, customer_key: bytes | None) -> ObjectKey | None:
        """The key of a version; None if it is plain."""
        if (encryption := version.encryption) is None:
            return None
        if encryption.mode != "customer":
            key = ObjectKey(self.unwrap(encryption))
        elif customer_key is None:
            raise Refused("InvalidRequest", "it is encrypted with a client's own key; give that by --customer-key")
        else:
            key = open_with_customer_key(encryption, customer_key)
        key.check_list(version)
        return key

    def unwrap(self, encryption: Encryption) -> bytes:
        """An object key that a named key has wrapped."""
        wrapped, sealer = encryption.key, self._sealer
        key = find_named_key(self._rows, wrapped.name)
        if key is None or (version := key.version_of(wrapped)) is None:
            raise Refused("NoSuchNamedKey", f"its key {wrapped.name!r} was removed before this run")
        if sealer is None or not opens(sealer, key):
            needed = ", ".join(sealed_with(key))
            raise Refused("NoClusterKey", f"it needs the cluster key {needed}; give that by --cluster-key-file")
        associated = binding(encryption.mode, wrapped.key_id, encryption.context)
        if key.vault is None:
            return unseal(version_bytes(sealer, key, version), "object key", wrapped.sealed, associated)
        return unbound(self._ask_vault(sealer, key.name, key.vault, wrapped.sealed), associated)

    def _ask_vault(self, sealer: Sealer, name: str, key: VaultKey, sealed: bytes) -> bytes:
        """After a failure Vault is not asked again, because it locks a role after a few refused logins."""
        with self._lock:
            if name not in self._vaults:
                vault = Vault(key.url, key.namespace, credentials_of(sealer, name, key), nullcontext)
                self._vaults[name] = self._opened.enter_context(in_background(aclosing(vault)))
            vault, token = self._vaults[name]
            if name not in self._failures:
                try:
                    return trio.from_thread.run(vault.decrypt, key, sealed, trio_token=token)
                except Unavailable as error:
                    self._failures[name] = error
            raise Refused(self._failures[name].code, self._failures[name].message)
