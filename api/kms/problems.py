"""Finds out which named keys this process cannot use."""

import math
from collections.abc import Iterable

import trio

from api.kms.material import opens
from api.kms.service import KeyService
from api.kms.vault import Vault
from cluster.errors import TrilithError
from metaraft.protocol.named_keys import VaultKey
from metaraft.protocol.queries.named_keys import ListedKey

PROBE_S = 2.0
"""How long a status waits for Vault (chosen)."""

FRESH_S = 30.0
"""How long a server of Vault that has responded is not probed again (chosen: each probe is in its audit log)."""

FAILED_FRESH_S = 3.0

WRONG_CLUSTER_KEY = "the cluster key of this host does not decrypt it, or a version of it that objects need"


class KeyProblems:
    """Tries the cluster key on each named key, and probes each server of Vault with one of its keys."""

    def __init__(self, keys: KeyService) -> None:
        self._keys = keys
        self._probed: dict[Vault, tuple[float, str | None]] = {}

    async def find(self, listed: Iterable[ListedKey]) -> dict[str, str]:
        """What is wrong with the enabled keys that do not work, by their names."""
        problems: dict[str, str] = {}
        in_vault: dict[Vault, dict[str, VaultKey]] = {}
        for key in (key for one in listed if (key := one.needed) is not None and key.enabled):
            if not opens(self._keys.sealer, key):
                problems[key.name] = WRONG_CLUSTER_KEY
            elif key.vault is not None:
                in_vault.setdefault(await self._keys.vault(key.name, key.vault), {})[key.name] = key.vault
        probed = {vault: self._probed.get(vault, (-math.inf, None)) for vault in in_vault}

        async def probe(vault: Vault, key: VaultKey) -> None:
            problem = await _problem(vault, key)
            probed[vault] = trio.current_time() + (FAILED_FRESH_S if problem else FRESH_S), problem

        async with trio.open_nursery() as nursery:
            for vault, named in in_vault.items():
                if probed[vault][0] <= trio.current_time():
                    nursery.start_soon(probe, vault, next(iter(named.values())))
        self._probed = probed
        return problems | {name: why for vault, (_, why) in probed.items() if why for name in in_vault[vault]}


async def _problem(vault: Vault, key: VaultKey) -> str | None:
    with trio.move_on_after(PROBE_S):
        try:
            await vault.probe(key)
        except TrilithError as error:
            return error.message
        return None
    return f"Vault at {key.url} did not respond within {PROBE_S:g} s"
