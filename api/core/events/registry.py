"""Reads and changes the notification and replication targets that are stored in the metadata."""

from collections.abc import Callable

from api.core.events.targets import reencrypt_target_credentials
from cluster.errors import Refused
from cluster.sealing import Sealer
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.targets import SetTarget
from metaraft.protocol.queries.targets import ListTargets
from metaraft.protocol.targets import Target


async def read_targets(meta: MetaCalls) -> tuple[Target, ...]:
    """Return all targets. Raises Unavailable if the metadata cannot be read."""
    return (await meta.read(ListTargets())).targets


async def reseal_targets(meta: MetaCalls, sealer: Sealer, warn: Callable[[str], None]) -> int:
    """Re-encrypt the credentials of all notification and replication targets with the current cluster key, and return
    how many targets were changed.

    Calls `warn` for each target that no cluster key can decrypt. Raises Refused (TargetChanged, NoSuchTarget),
    Unavailable, OutcomeUnknown.
    """
    count = 0
    for target in await read_targets(meta):
        if sealer.is_encrypted_with_current_key(target.sealed):
            continue
        try:
            command = SetTarget(reencrypt_target_credentials(target, sealer))
        except Refused as error:
            warn(error.message)
        else:
            await meta.commit(command)
            count += 1
    return count
