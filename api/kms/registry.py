"""Reads all named keys, and seals them anew."""

from collections.abc import Callable

from api.kms.material import resealed
from cluster.errors import Refused
from cluster.sealing import Sealer
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.named_keys import ResealNamedKey
from metaraft.protocol.queries.named_keys import ListedKey, ListNamedKeys


async def read_keys(meta: Metadata, deadline: float) -> list[ListedKey]:
    """All names that have a key or a use. Raises Unavailable."""
    listed: list[ListedKey] = []
    while True:
        try:
            page = await meta.read(ListNamedKeys(listed[-1].name if listed else ""), deadline=deadline)
        except Refused as error:
            if error.code != "BadQuery":  # a leader of an older release has no named keys
                raise
            return listed
        listed += page.keys
        if not page.more:
            return listed


async def reseal_named_keys(meta: Metadata, sealer: Sealer, deadline: Callable[[], float]) -> int:
    """Encrypt all named keys with the current cluster key, and return how many needed that.

    Raises Refused, Unavailable, OutcomeUnknown.
    """
    count = 0
    for key in [listed.key for listed in await read_keys(meta, deadline()) if listed.key is not None]:
        if (new := resealed(sealer, key)) != key:
            await meta.commit(ResealNamedKey(key, new), deadline=deadline())
            count += 1
    return count
