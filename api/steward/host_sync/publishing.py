"""Changes shared items (`api.steward.host_sync.items`) from within an API process. Commands use `api.host.sharing`."""

from collections.abc import Mapping
from pathlib import Path

import trio

from api.steward.host_sync.items import write_shared_items
from api.steward.host_sync.registration import SyncState, read_sync_state
from api.steward.host_sync.sharing import apply_shared_items, own_decryption_key, share_items
from cluster.config import Config
from cluster.errors import Unavailable
from cluster.local.supervisor import wait_until_host_files_saved
from cluster.node_keys.host_keys import reload_config
from metaraft.protocol.client import Metadata


async def update_host_files(config: Config, meta: Metadata) -> tuple[Config, SyncState | None]:
    """Apply the other hosts' changes to this host. Return its current configuration, and the state for `publish_items`.

    Raises TrilithError and OSError.
    """
    run = trio.to_thread.run_sync
    config = await run(reload_config, config)
    if synced := await read_sync_state(config, meta):
        await run(apply_shared_items, config, synced.files, await run(own_decryption_key, config))
        config = await run(reload_config, config)
    return config, synced


async def publish_items(config: Config, meta: Metadata, synced: SyncState | None, items: Mapping[str, bytes]) -> None:
    """Store new contents of shared items on this host's drives, and in the log from which the other hosts apply them.

    Raises Unavailable (ChangedElsewhere) if another host has changed such an item since `synced`, and otherwise
    TrilithError and OSError.
    """
    run = trio.to_thread.run_sync
    if synced:
        recipient = await run(own_decryption_key, config)
        files = await share_items(config, meta, recipient, items, synced.files.versions)
        if problem := (await run(apply_shared_items, config, files, recipient)).problem:
            raise Unavailable("NotStored", problem)
    else:
        await run(write_shared_items, config, items)
    await run(wait_until_host_files_saved, Path(config.base))
