"""Publishes the new address of this host to the cluster (`cluster.local.address`). Each step can be repeated.

The nodes' certificates contain names and no addresses, so they remain valid.
"""

from collections.abc import Collection
from urllib.parse import urlsplit

import msgspec
import trio
from msgspec.structs import replace

from api.core.data.space import disks_in_use
from api.steward.host_sync.items import ADDRESS_PREFIX, SETTING_PREFIX, read_shared_item
from api.steward.host_sync.registration import change_registry, read_sync_state
from api.steward.host_sync.sharing import apply_shared_items, decrypt_shared_items, own_decryption_key, share_items
from cluster.config import Config
from cluster.errors import suppress_refused
from cluster.host_files import CERTIFICATE
from cluster.local import public
from cluster.local.address import local_node_address, url_with_new_address
from cluster.local.hosts import AddressChange, local_nodes_only
from cluster.node_keys.host_keys import collect_host_keys, reload_config
from cluster.node_keys.registry import registry_with_host_address
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.disks import RegisterDisk, RenameZone
from metaraft.protocol.model import Disk
from metaraft.protocol.queries.chunks import GetSpace

_PUBLIC_URL = f"{SETTING_PREFIX}s3.public_url"


async def publish_address_change(config: Config, meta: Metadata, change: AddressChange) -> None:
    """Publish this host's new address for its disks, its keys and the shared files. The addresses of members are not
    changed, because only an operator may do that.

    Raises TrilithError and OSError.
    """
    await _publish_disk_addresses(config, meta, change)
    keys = (await trio.to_thread.run_sync(collect_host_keys, config)).keys
    await change_registry(
        config, meta, lambda before: registry_with_host_address(before, keys, change.former, change.address)
    )
    here = await trio.to_thread.run_sync(local_nodes_only, config)
    # A host without an API process or steward does not use the shared files.
    if change.leaving and (here.api or here.steward):
        await _share_address_change(config, meta, change)


async def _publish_disk_addresses(config: Config, meta: Metadata, change: AddressChange) -> None:
    """Store the new addresses of this host's disks, and rename their zone. Raises TrilithError."""
    calls = MetaCalls(meta, config.timings)
    for zone in _zones_of_host(disks_in_use((await calls.read(GetSpace())).space), change):
        # A failed rename is harmless: the zone also works under its old name.
        with suppress_refused("ZoneExists", "InvalidDisk"):
            await calls.commit(RenameZone(zone, change.address))
    addresses = {node.name: local_node_address(config, node) for node in config.chunkd if node.name in change.nodes}
    for disk in disks_in_use((await calls.read(GetSpace())).space):
        if addresses.get(disk.node, disk.address) != disk.address:
            await calls.commit(RegisterDisk(replace(disk, address=addresses[disk.node])))


def _zones_of_host(disks: Collection[Disk], change: AddressChange) -> set[str]:
    """Return the zones that are named after a previous address of the host, and contain only its disks."""
    return {disk.zone for disk in disks if disk.zone in change.former} - {
        disk.zone for disk in disks if disk.node not in change.nodes
    }


async def _share_address_change(config: Config, meta: Metadata, change: AddressChange) -> None:
    """Share the address change with the other hosts: update the certificate for clients, the public URL, and this
    host's nodes in their configurations."""
    if (synced := await read_sync_state(config, meta)) is None:
        return
    recipient = await trio.to_thread.run_sync(own_decryption_key, config)

    def updated_items() -> dict[str, bytes]:
        apply_shared_items(config, synced.files, recipient)  # first apply the changes made while this host was offline
        items = {ADDRESS_PREFIX + min(change.nodes): msgspec.json.encode(replace(change, leaving=(), peers=()))}
        if public.has_own_client_facing_ca(folder := config.path(config.identity.tls)):
            public.add_certificate_names(folder, [change.address])
            items[CERTIFICATE] = read_shared_item(config, CERTIFICATE)
        if (
            urlsplit(url := url_with_new_address(reload_config(config).s3.public_url, change)).hostname
            == change.address
        ):
            items[_PUBLIC_URL] = msgspec.json.encode(url)
        return items

    items = await trio.to_thread.run_sync(updated_items)
    if changes := dict(items.items() - (decrypt_shared_items(synced, recipient) or {}).items()):
        await share_items(config, meta, recipient, changes, synced.files.versions)
