"""Reads all named keys, and re-encrypts them with the current cluster key."""

from api.core.kms.material import reencrypt_named_key
from cluster.sealing import Sealer
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.named_keys import ResealNamedKey
from metaraft.protocol.queries.named_keys import ListedNamedKey, ListNamedKeys


async def read_named_keys(meta: MetaCalls) -> list[ListedNamedKey]:
    """Return an entry for each named key that exists, or that was removed but is still used by objects. Raises
    Unavailable."""
    return [key for page in await meta.all_pages(ListNamedKeys()) for key in page.keys]


async def reseal_named_keys(meta: MetaCalls, sealer: Sealer) -> int:
    """Encrypt all named keys with the current cluster key, and return how many keys had to be re-encrypted.

    Raises Refused, Unavailable, OutcomeUnknown.
    """
    count = 0
    for key in [listed.key for listed in await read_named_keys(meta) if listed.key is not None]:
        if (new := reencrypt_named_key(sealer, key)) != key:
            await meta.commit(ResealNamedKey(key, new))
            count += 1
    return count
