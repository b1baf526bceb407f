"""The state of a Vault key that all processes share: sample ciphertexts, and a cluster-wide lock for logins.

Vault locks an AppRole for 15 minutes after five refused logins, even for a valid secret id (Vault's manual, 'User
lockout'). A cluster has more than five processes. So they log in one at a time, and one refusal stops all of them.
"""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress

import trio
from msgspec.structs import replace

from api.core.kms.material import VaultCredentials, VaultSharedState, decrypt_credentials, with_encrypted_credentials
from api.core.kms.registry import read_named_keys
from api.core.kms.vault import CALL_TIMEOUT_S, SecretIdRefused
from cluster.errors import Corrupt, TrilithError, Unavailable
from cluster.sealing import Sealer
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import TimedMetadata
from metaraft.protocol.commands.named_keys import ResealNamedKey
from metaraft.protocol.named_keys import NamedKey
from metaraft.protocol.queries.named_keys import GetNamedKey

PAUSE_AFTER_REFUSAL_S = 20 * 60
"""How long all logins pause after Vault has refused a secret id. By default Vault forgets a refusal after 15
minutes."""

_POLL_S = 0.05
_RELEASE_S = 1.0


def read_shared_state(sealer: Sealer, key: NamedKey) -> VaultSharedState:
    """Return the shared Vault state of a named key, which is empty if the key is not in Vault. Raises Corrupt (BadSeal)
    if the state cannot be decrypted."""
    return VaultSharedState() if key.vault is None else decrypt_credentials(sealer, key.name, key.vault).notes


async def store_sample_ciphertexts(
    meta: MetaCalls, sealer: Sealer, key: NamedKey, samples: Mapping[int, bytes]
) -> None:
    """Store sample ciphertexts by key version, and drop the samples of deleted versions. Raises Unavailable
    (NamedKeyChanged) after a concurrent change."""
    # Read the key again, because a login may have changed its shared state.
    current = (await meta.read(GetNamedKey(key.name))).key
    if current is not None and current.key_id == key.key_id:
        shared_state, numbers = read_shared_state(sealer, current), {version.number for version in current.versions}
        kept = {number: sample for number, sample in shared_state.samples if number in numbers}
        await _store_shared_state(
            meta, sealer, current, replace(shared_state, samples=tuple({**kept, **samples}.items()))
        )


@asynccontextmanager
async def cluster_login_lock(
    client: TimedMetadata, sealer: Sealer, credentials: VaultCredentials
) -> AsyncIterator[None]:
    """Hold the cluster-wide lock for logging in with an AppRole. The caller must limit the wait. Raises Unavailable."""
    meta = MetaCalls(client, until=trio.current_time() + CALL_TIMEOUT_S + _RELEASE_S)
    key, refusal = await _acquire_login_lock(meta, sealer, credentials), ""
    try:
        yield
    except SecretIdRefused as error:
        refusal = error.message
        raise
    finally:
        if key is not None:
            until_ms = client.state_time_ms + 1000 * PAUSE_AFTER_REFUSAL_S if refusal else 0
            # If releasing the login lock fails, the lock expires automatically.
            with trio.move_on_after(_RELEASE_S, shield=True), suppress(TrilithError):
                await _store_shared_state(
                    meta, sealer, key, VaultSharedState(read_shared_state(sealer, key).samples, until_ms, refusal)
                )


async def _acquire_login_lock(
    meta: MetaCalls[TimedMetadata], sealer: Sealer, credentials: VaultCredentials
) -> NamedKey | None:
    """Acquire the login lock, and return the named key whose shared state records the lock. Returns None if no key uses
    this secret id."""
    while True:
        of_role = await _named_keys_of_approle(meta, sealer, credentials.role_id)
        same = [(key, one.notes) for key, one in of_role if one.secret == credentials.secret]
        if not same:
            return None
        key, shared_state = max(same, key=lambda pair: pair[1].no_login_until_ms)
        now_ms = meta.client.state_time_ms
        # Vault counts refused logins per AppRole, so check all named keys that use the same AppRole.
        if shared_state.refusal and any(one.notes.no_login_until_ms > now_ms for _, one in of_role):
            raise Unavailable("VaultUnavailable", shared_state.refusal)
        if shared_state.no_login_until_ms <= now_ms:
            with suppress(Unavailable):  # another process acquired the lock first
                return await _store_shared_state(
                    meta, sealer, key, replace(shared_state, no_login_until_ms=now_ms + int(1000 * CALL_TIMEOUT_S))
                )
        await trio.sleep(_POLL_S)


async def _named_keys_of_approle(
    meta: MetaCalls, sealer: Sealer, role_id: str
) -> list[tuple[NamedKey, VaultCredentials]]:
    found = []
    for one in await read_named_keys(meta):
        if one.key is not None and one.key.vault is not None:
            with suppress(Corrupt):  # skip a key that cannot be decrypted; the cluster status reports it
                found.append((one.key, decrypt_credentials(sealer, one.name, one.key.vault)))
    return [(key, credentials) for key, credentials in found if credentials.role_id == role_id]


async def _store_shared_state(
    meta: MetaCalls, sealer: Sealer, key: NamedKey, shared_state: VaultSharedState
) -> NamedKey:
    """Replace the shared Vault state of a named key, provided that the key has not changed, and return the new key."""
    assert key.vault is not None, "only a key in Vault has a shared Vault state"
    credentials = replace(decrypt_credentials(sealer, key.name, key.vault), notes=shared_state)
    new = replace(key, vault=with_encrypted_credentials(sealer, key.name, key.vault, credentials))
    await meta.commit(ResealNamedKey(key, new))
    return new
