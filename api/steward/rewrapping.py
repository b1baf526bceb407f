"""The steward's workers for named keys: rewrap object keys after a rotation, and keep Vault's tokens and samples.

The use counts say whether anything is left to rewrap, so a scan needs no stored cursor: another steward scans again,
and finds only what is left.
"""

import trio

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.kms.material import opens
from api.core.kms.registry import read_keys
from api.core.kms.service import KeyService
from api.core.kms.vault import version_in
from api.core.kms.vault_state import add_samples, notes_of
from api.runtime.workers.throttle import throttled
from api.runtime.workers.worker import Worker, note_error, note_postponed
from cluster.errors import Corrupt, TrilithError
from cluster.limits import Timings
from cluster.log import get_logger
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.named_keys import Rewrap, RewrapKeys
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.queries.named_keys import ALL_VERSIONS, FindOutdatedKeys

POLL_S = 2.0
"""How often the steward looks for rotated keys."""

RETRY_S = 60.0
"""The pause after a scan that has rewrapped nothing (a scan reads all versions)."""

RENEW_S = 60.0
"""How often tokens of Vault are renewed, unless they live less than three times as long."""

PARALLEL = 8
"""Object keys in progress, which matters for those that Vault wraps."""

_STEWARD = Principal("steward", "root")

_log = get_logger("steward")


class Rewrapping:
    """The workers of one steward."""

    def __init__(self, meta: Metadata, keys: KeyService, timings: Timings) -> None:
        self._meta = MetaCalls(meta, timings)
        self._keys = keys
        self._failed: tuple[dict[str, int], float] = ({}, 0.0)  # what a scan could not do, and when to try again

    def workers(self, epoch: int) -> list[Worker]:
        return [
            Worker("rewrapping", lambda: self.step(epoch), RETRY_S),
            Worker("vault_tokens", self.renew, RENEW_S),
            Worker("vault_samples", self.sample, RETRY_S),
        ]

    async def step(self, epoch: int) -> float:
        """Scan once, if an enabled key has older versions in use."""
        async with throttled():
            listed = await read_keys(self._meta)
        due = [one.key for one in listed if one.key is not None and one.key.enabled and one.outdated]
        newest = {key.key_id: key.versions[0].number for key in due}
        if not due:
            return POLL_S
        if newest == self._failed[0] and trio.current_time() < self._failed[1]:
            note_postponed()
        elif count := await self._scan(dict(newest), epoch):
            _log.info("keys_rewrapped", keys=[key.name for key in due[:10]], objects=count)
        else:
            self._failed = newest, trio.current_time() + RETRY_S
        return POLL_S

    async def renew(self) -> float:
        """Renew each token of Vault once."""
        renewed, wait_s = set(), RENEW_S
        for one in await read_keys(self._meta):
            if one.key is None or one.key.vault is None:
                continue
            try:
                if (vault := await self._keys.vault(one.name, one.key.vault)) not in renewed:
                    renewed.add(vault)
                    wait_s = min(wait_s, max(1.0, await vault.renew() / 3))
            except TrilithError as error:
                _log.warning("vault_token_not_renewed", key=one.name, code=error.code, reason=error.message)
                note_error(error, f"key {one.name}")
        return wait_s

    async def sample(self) -> float:
        """Take samples from the objects, for the versions of keys in Vault that an earlier release has added."""
        sealer, lacking = self._keys.sealer, {}
        for one in await read_keys(self._meta):
            if one.key is None or one.key.vault is None or not opens(sealer, one.key):
                continue
            if one.used_versions - dict(notes_of(sealer, one.key).samples).keys():
                lacking[one.key.key_id] = one.key
        if not lacking:
            return RETRY_S
        oldest: dict[str, dict[int, bytes]] = {key_id: {} for key_id in lacking}
        async for page in self._meta.pages(FindOutdatedKeys(dict.fromkeys(lacking, ALL_VERSIONS)), throttled):
            for wrapped in (encryption.key for encryption in page.rows.values()):
                found = oldest[wrapped.key_id]
                found[wrapped.version] = min(found.get(wrapped.version, wrapped.sealed), wrapped.sealed, key=version_in)
        for key_id, key in lacking.items():
            await add_samples(self._meta, sealer, key, oldest[key_id])
        return RETRY_S

    async def _scan(self, newest: dict[str, int], epoch: int) -> int:
        """Rewrap what is older than `newest`, and return how much that was. A key that fails leaves `newest`."""
        cursor: bytes | None = b""
        count = 0
        while cursor is not None and newest:
            async with throttled():
                found = await self._meta.read(FindOutdatedKeys(newest, cursor))
                if rewraps := await self._rewrap_all(found.rows, newest):
                    await self._meta.commit(RewrapKeys(rewraps, epoch))
            cursor, count = found.cursor, count + len(rewraps)
        return count

    async def _rewrap_all(self, rows: dict[bytes, Encryption], newest: dict[str, int]) -> tuple[Rewrap, ...]:
        waiting, rewraps = iter(rows.items()), []
        errors: dict[str, TrilithError] = {}

        async def work() -> None:
            for row, encryption in waiting:
                old = encryption.by_named_key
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
            for _ in range(PARALLEL):
                nursery.start_soon(work)
        for name, error in errors.items():
            _log.warning("keys_not_rewrapped", key=name, code=error.code, reason=error.message)
            note_error(error, f"key {name}")
        return tuple(rewraps)
