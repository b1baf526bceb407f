"""Finds out which named keys this process cannot use.

A Vault key that was deleted and recreated still encrypts and decrypts new data, and so does a key whose old versions
are disabled. So a probe first decrypts older ciphertexts: the sample of each version in use, and the last object key
that a read could not decrypt.
"""

import math
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

import trio

from api.core.kms.material import can_decrypt_key
from api.core.kms.service import KeyService
from api.core.kms.vault import CredentialsExpiry
from api.core.kms.vault_state import read_shared_state
from api.runtime.http.timestamps import iso_time_in_seconds
from cluster.errors import TrilithError, Unavailable
from metaraft.protocol.named_keys import NamedKey, VaultKey
from metaraft.protocol.queries.named_keys import ListedNamedKey

PROBE_S = 2.0
"""How long a status request waits for the probe of one key in Vault."""

PROBE_CACHE_S = 10.0
"""How long a successful probe of a key is cached. Probes are limited because each appears in Vault's audit log."""

FAILED_PROBE_CACHE_S = 3.0

WRONG_CLUSTER_KEY = (
    "the cluster key of this host does not decrypt this named key, or one of its versions that objects still need"
)

_PARALLEL, _START_WINDOW_S = 8, 1.0
"""The number of concurrent probes, and the time during which new probes may start. Keys that were not probed come first
in the next status request."""

_RESTORE_KEY_ADVICE = (
    "if the Vault key was deleted or recreated, restore it in Vault; otherwise lower its min_decryption_version. "
    "Alternatively, delete the objects that `trilith check --read` lists, create the key in Vault if it is missing, "
    "and run `trilith kms rotate NAME`"
)


@dataclass(slots=True)
class NamedKeyHealth:
    """The health of the enabled named keys, keyed by name: why a key does not work, and when its Vault credentials
    expire."""

    problems: dict[str, str] = field(default_factory=dict)
    expiries: dict[str, CredentialsExpiry] = field(default_factory=dict)
    unprobed: int = 0


class _VaultKeyProbe(NamedTuple):
    name: str
    key: VaultKey
    samples: tuple[bytes, ...]


class _ProbeResult(NamedTuple):
    fresh_until: float = -math.inf
    problem: str = ""
    expiry: CredentialsExpiry | None = None


class KeyHealthChecker:
    """Checks that the cluster key decrypts each named key, and probes each key that is in Vault."""

    def __init__(self, keys: KeyService) -> None:
        self._keys = keys
        self._results: dict[_VaultKeyProbe, _ProbeResult] = {}

    async def check_keys(self, listed: Iterable[ListedNamedKey]) -> NamedKeyHealth:
        """Check the enabled named keys, and return their problems and the expiry of their credentials."""
        states, probes = NamedKeyHealth(), {}
        for one in listed:
            if (key := one.key_with_needed_versions) is None or not key.enabled:
                continue
            if not can_decrypt_key(self._keys.sealer, key):
                states.problems[key.name] = WRONG_CLUSTER_KEY
            # Report a refused login even though this process may still have a valid token.
            elif refusal := read_shared_state(self._keys.sealer, key).refusal:
                states.problems[key.name] = refusal
            elif key.vault is not None:
                probes[key.name] = _VaultKeyProbe(key.name, key.vault, self._ciphertexts_to_probe(one, key))
        results = await self._refresh_probes(probes.values())
        for name, probe in probes.items():
            result = results[probe]
            states.unprobed += result.fresh_until == -math.inf
            if result.problem:
                states.problems[name] = result.problem
            if result.expiry:
                states.expiries[name] = result.expiry
        return states

    def _ciphertexts_to_probe(self, listed: ListedNamedKey, key: NamedKey) -> tuple[bytes, ...]:
        samples = list(read_shared_state(self._keys.sealer, key).samples)
        if refused := self._keys.undecryptable_keys.get(key.key_id):
            samples.append((refused.version, refused.sealed))
        return tuple(sample for version, sample in samples if version in listed.used_key_versions)

    async def _refresh_probes(self, probes: Iterable[_VaultKeyProbe]) -> dict[_VaultKeyProbe, _ProbeResult]:
        self._results = results = {probe: self._results.get(probe, _ProbeResult()) for probe in probes}
        began, waiting = trio.current_time(), iter(sorted(results, key=lambda probe: results[probe].fresh_until))

        async def work() -> None:
            for probe in waiting:
                if results[probe].fresh_until <= began and trio.current_time() < began + _START_WINDOW_S:
                    results[probe] = self._results[probe] = await self._run_probe(probe)

        async with trio.open_nursery() as nursery:
            for _ in range(min(_PARALLEL, len(results))):
                nursery.start_soon(work)
        return results

    async def _run_probe(self, probe: _VaultKeyProbe) -> _ProbeResult:
        problem, expiry = f"Vault at {probe.key.url} did not respond within {PROBE_S:g} s", None
        with trio.move_on_after(PROBE_S):
            try:
                vault = await self._keys.vault_client(probe.name, probe.key)
                for sample in probe.samples:
                    await vault.decrypt(probe.key, sample)
                await vault.probe(probe.key)
            except TrilithError as error:
                problem = (
                    f"{error.message}; {_RESTORE_KEY_ADVICE}" if error.code == "NamedKeyUnusable" else error.message
                )
            else:
                problem = ""
                with suppress(Unavailable):
                    expiry = await vault.credentials_expiry()
        return _ProbeResult(trio.current_time() + (FAILED_PROBE_CACHE_S if problem else PROBE_CACHE_S), problem, expiry)


def credentials_expiry_warning(name: str, expiry: CredentialsExpiry) -> str:
    """Return the warning about Vault credentials that will expire."""
    when = (
        "Vault's max_lease_ttl, because it is not a periodic token"
        if expiry.at_s is None
        else iso_time_in_seconds(int(1000 * expiry.at_s))
    )
    return f"the {expiry.what} of the key {name} expires at {when}; {expiry.remedy}"
