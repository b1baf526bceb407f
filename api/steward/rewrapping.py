"""The steward's workers for named encryption keys. They rewrap object keys after a key rotation, renew Vault tokens,
and store a sample (one wrapped object key) for each Vault key version that lacks one.

The use count of each named key shows whether any object key is left to rewrap, so a scan needs no stored cursor: a
steward that takes over scans again, and finds only what is left.
"""

import trio

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.kms.material import can_decrypt_key
from api.core.kms.registry import read_named_keys
from api.core.kms.service import KeyService
from api.core.kms.vault import ciphertext_key_version
from api.core.kms.vault_state import read_shared_state, store_sample_ciphertexts
from api.runtime.workers.throttle import throttled
from api.runtime.workers.worker import Worker, record_error, record_postponed_retry
from cluster.errors import Corrupt, TrilithError
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.named_keys import Rewrap, RewrapKeys
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.queries.named_keys import ALL_KEY_VERSIONS, FindOutdatedKeys

POLL_S = 2.0
"""How often the steward checks for rotated keys."""

RETRY_S = 60.0
"""The pause after a scan that has rewrapped nothing. It is long because a scan reads all object versions."""

RENEW_S = 60.0
"""How often Vault tokens are renewed. A token whose lifetime is less than three times this interval is renewed more
often."""

CONCURRENT_REWRAPS = 8
"""Number of object keys that are rewrapped concurrently, which matters for keys that Vault wraps."""

_STEWARD = Principal("steward", "root")

_log = get_logger("steward")


class Rewrapping:
    """The steward's workers that rewrap object keys after a rotation and maintain the keys stored in Vault."""

    def __init__(self, meta: Metadata, keys: KeyService, timings: Timings) -> None:
        self._meta = MetaCalls(meta, timings)
        self._keys = keys
        # The key versions to which the last scan failed to rewrap object keys, and the time of the next attempt.
        self._failed: tuple[dict[str, int], float] = ({}, 0.0)

    def workers(self, epoch: int) -> list[Worker]:
        return [
            Worker("rewrapping", lambda: self.rewrap_object_keys_if_due(epoch), RETRY_S),
            Worker("vault_tokens", self.renew_vault_tokens, RENEW_S),
            Worker("vault_samples", self.add_missing_wrapped_key_samples, RETRY_S),
        ]

    async def rewrap_object_keys_if_due(self, epoch: int) -> float:
        """Run one rewrapping scan if objects still use older versions of an enabled key. Return the seconds until the
        next check."""
        async with throttled():
            listed = await read_named_keys(self._meta)
        due = [one.key for one in listed if one.key is not None and one.key.enabled and one.outdated_key_use_count]
        newest = {key.key_id: key.versions[0].number for key in due}
        if not due:
            return POLL_S
        if newest == self._failed[0] and trio.current_time() < self._failed[1]:
            record_postponed_retry()
        elif count := await self._rewrap_outdated_keys(dict(newest), epoch):
            _log.info("keys_rewrapped", keys=[key.name for key in due[:10]], objects=count)
        else:
            self._failed = newest, trio.current_time() + RETRY_S
        return POLL_S

    async def renew_vault_tokens(self) -> float:
        """Renew each Vault token once, and return the seconds until the next renewal."""
        renewed, wait_s = set(), RENEW_S
        for one in await read_named_keys(self._meta):
            if one.key is None or one.key.vault is None:
                continue
            try:
                if (vault := await self._keys.vault_client(one.name, one.key.vault)) not in renewed:
                    renewed.add(vault)
                    wait_s = min(wait_s, max(1.0, await vault.renew_token() / 3))
            except TrilithError as error:
                _log.warning("vault_token_not_renewed", key=one.name, code=error.code, reason=error.message)
                record_error(error, f"key {one.name}")
        return wait_s

    async def add_missing_wrapped_key_samples(self) -> float:
        """Store a sample (one wrapped object key) for each old Vault key version that was stored without one."""
        sealer, lacking = self._keys.sealer, {}
        for one in await read_named_keys(self._meta):
            if one.key is None or one.key.vault is None or not can_decrypt_key(sealer, one.key):
                continue
            if one.used_key_versions - dict(read_shared_state(sealer, one.key).samples).keys():
                lacking[one.key.key_id] = one.key
        if not lacking:
            return RETRY_S
        oldest: dict[str, dict[int, bytes]] = {key_id: {} for key_id in lacking}
        async for page in self._meta.pages(FindOutdatedKeys(dict.fromkeys(lacking, ALL_KEY_VERSIONS)), throttled):
            for wrapped in (encryption.key for encryption in page.rows.values()):
                found = oldest[wrapped.key_id]
                found[wrapped.version] = min(
                    found.get(wrapped.version, wrapped.sealed), wrapped.sealed, key=ciphertext_key_version
                )
        for key_id, key in lacking.items():
            await store_sample_ciphertexts(self._meta, sealer, key, oldest[key_id])
        return RETRY_S

    async def _rewrap_outdated_keys(self, newest: dict[str, int], epoch: int) -> int:
        """Rewrap the object keys that use a key version older than the one in `newest`, and return how many were
        rewrapped. A key that fails is removed from `newest`."""
        cursor: bytes | None = b""
        count = 0
        while cursor is not None and newest:
            async with throttled():
                found = await self._meta.read(FindOutdatedKeys(newest, cursor))
                if rewraps := await self._rewrap_object_keys(found.rows, newest):
                    await self._meta.commit(RewrapKeys(rewraps, epoch))
            cursor, count = found.cursor, count + len(rewraps)
        return count

    async def _rewrap_object_keys(self, rows: dict[bytes, Encryption], newest: dict[str, int]) -> tuple[Rewrap, ...]:
        waiting, rewraps = iter(rows.items()), []
        errors: dict[str, TrilithError] = {}

        async def work() -> None:
            for row, encryption in waiting:
                old = encryption.key_wrapped_by_named_key
                if old is None or old.key_id not in newest:
                    continue
                try:
                    new = await self._keys.rewrap(encryption, Call(_STEWARD, self._meta.deadline(), ""))
                except TrilithError as error:
                    errors[old.name] = error
                    is_of_object = isinstance(error, Corrupt) or error.code == "NamedKeyUnusable"
                    if not is_of_object:
                        newest.pop(old.key_id, None)
                else:
                    rewraps.append(Rewrap(row, old, new))

        async with trio.open_nursery() as nursery:
            for _ in range(CONCURRENT_REWRAPS):
                nursery.start_soon(work)
        for name, error in errors.items():
            _log.warning("keys_not_rewrapped", key=name, code=error.code, reason=error.message)
            record_error(error, f"key {name}")
        return tuple(rewraps)
