"""Reads and writes the items that hosts share, in the places where a host stores them. All functions block.

An item is a group of `HOST_FILES`, or one setting. Its content is the contents of the files, or the setting's value as
JSON. Processes read the files, as they do on a single machine.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from api.steward.host_sync.restarts import mark_processes_outdated
from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import Refused
from cluster.host_files import CERTIFICATE, CLUSTER_KEY, HOST_FILES
from cluster.identity import read_cluster_keys
from cluster.local.address import apply_address_change, find_local_address_and_nodes
from cluster.local.hosts import AddressChange
from cluster.local.public import is_installed_certificate_renewal, renew_certificate_if_due
from cluster.local.settings import change_settings, setting_value, use_public_certificate
from cluster.master_key import read_secret_file, wrap_content
from cluster.sealing import ClusterKeys, key_id

CERTIFICATE_USE = "choice of the certificate"
"""The name of an item that is shared between hosts and has no content, because it is only a signal. Each new version of
it switches the API processes that have their own certificate to the shared certificate. It is separate from
`CERTIFICATE`, which also changes when a host joins."""
SETTING_PREFIX = "setting "
"""The prefix of the names of shared items that are settings, as in `setting s3.region`."""
ADDRESS_PREFIX = "address of "
"""The prefix of the names of shared items that hold a host's `AddressChange`. They are applied by the hosts whose
cluster.toml lists that host's nodes."""

type Contents = tuple[bytes | None, ...]
"""The contents of an item's files. None stands for a file that does not exist."""

encode_contents = msgspec.msgpack.Encoder().encode
decode_contents = msgspec.msgpack.Decoder(Contents).decode


def shared_item_files(config: Config, name: str) -> tuple[Path, ...]:
    """Return the files of a shared item, in the order in which they are written. An item that only a later release
    knows has none."""
    return tuple(config.host_file(one.name) for one in HOST_FILES if one.shared_as == name)


def read_shared_item(config: Config, name: str) -> bytes:
    """Return this host's current content of a shared item, which is a setting or a group of files. Raises OSError."""
    if name.startswith(SETTING_PREFIX):
        return msgspec.json.encode(setting_value(config, name.removeprefix(SETTING_PREFIX)))
    return encode_contents([*map(_read_item_file, shared_item_files(config, name))])


def item_has_content(config: Config, name: str, content: bytes) -> bool:
    """Return whether this host's copy of a shared item has this content. Raises OSError and Refused (BadConfig)."""
    if name.startswith(SETTING_PREFIX):
        key = name.removeprefix(SETTING_PREFIX)
        wanted = change_settings(config, {key: msgspec.json.decode(content)}, write=False)
        return bool(setting_value(wanted, key) == setting_value(config, key))
    if name == CERTIFICATE:  # copies may differ, because each host renews its own certificate
        (*own, mine), (*shared, theirs) = decode_contents(read_shared_item(config, name)), decode_contents(content)
        return own == shared and (
            mine == theirs or is_installed_certificate_renewal(config.path(config.identity.tls), theirs or b"")
        )
    return not shared_item_files(config, name) or read_shared_item(config, name) == content


def write_shared_items(config: Config, items: Mapping[str, bytes]) -> None:
    """Write the contents of shared items to this host's files and settings.

    Raises OSError, Refused (BadConfig) and Unavailable (ConfigInUse).
    """
    for name, content in items.items():
        if shared_item_files(config, name):
            _write_item_files(config, name, decode_contents(content))
        elif name.startswith(ADDRESS_PREFIX):
            _apply_address_change(config, msgspec.json.decode(content, type=AddressChange))
    values = {
        name.removeprefix(SETTING_PREFIX): msgspec.json.decode(content)
        for name, content in items.items()
        if name.startswith(SETTING_PREFIX)
    }
    if values:
        mark_processes_outdated(config, change_settings(config, values, write=True))
    if CERTIFICATE in items:  # renew the certificate if due: it may have been shared long ago
        renew_certificate_if_due(config.path(config.identity.tls))
    if CERTIFICATE_USE in items:
        shared_item_files(config, CERTIFICATE)[-1].stat()  # raises if the certificate could not be written
        mark_processes_outdated(config, use_public_certificate(config))


def _apply_address_change(config: Config, change: AddressChange) -> None:
    # Ignore this host's own address change, because the host may have moved again since it shared that change.
    is_own = any(node.name in change.nodes for node in find_local_address_and_nodes(config)[1])
    if change.cluster_id == config.cluster_id and not is_own:
        after = apply_address_change(config, change)
        # Raft members need no restart: running processes find their addresses in the Raft log.
        if after.chunkd != config.chunkd:
            mark_processes_outdated(config, after)


def _read_item_file(file: Path) -> bytes | None:
    if not file.exists():
        return None
    with suppress(ValueError):
        return read_secret_file(file)
    return file.read_bytes()  # a damaged file differs from the shared item


def _write_item_files(config: Config, name: str, contents: Contents) -> None:
    is_wrapped = any(one.is_wrapped for one in HOST_FILES if one.shared_as == name)
    for file, content in zip(shared_item_files(config, name), contents, strict=True):
        if content is None:
            file.unlink(missing_ok=True)
        elif _read_item_file(file) != content:
            if name == CLUSTER_KEY:
                back_up_cluster_key(file, ClusterKeys.decode(content.decode()).all)
            file.parent.mkdir(mode=0o700, exist_ok=True)
            stored = wrap_content(content, config.master_key if is_wrapped else None)
            write_file(file, stored, 0o644 if file.suffix == ".pem" else 0o600)


def back_up_cluster_key(file: Path, wanted: Collection[bytes] = ()) -> None:
    """Back up the cluster key file if its current key is not among the `wanted` keys, because losing that key would
    lose everything that it encrypted."""
    with suppress(Refused):  # the file has no valid key, so there is nothing to back up
        existing = read_cluster_keys(file)
        if existing.current not in wanted:
            write_file(file.with_name(f"{file.name}.{key_id(existing.current).hex()}"), file.read_bytes(), 0o600)
