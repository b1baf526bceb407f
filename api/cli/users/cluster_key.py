"""`trilith cluster-key`: replaces the cluster key.

A rotation has three steps. First all API processes load the new key. Then they start to encrypt with it. Finally the
stored secrets are encrypted again with it. The previous key is kept, and still decrypts temporary credentials. So every
process can decrypt every secret, even while the hosts are changed one after another. Each step is distributed to all
hosts (`api.host.sharing`).
"""

import secrets
import shlex
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import batched
from pathlib import Path

import click
import msgspec

from api.cli.grammar import CommandGroup
from api.cli.options import dir_option, json_option, load_cluster_config
from api.cli.output import print_json, print_message
from api.client.progress import escape_for_terminal
from api.core.data.space import disks_in_use
from api.core.events.registry import reseal_targets
from api.core.kms.registry import reseal_named_keys
from api.host.backup.upkeep import store_keys_in_all_backups
from api.host.session import run_with_cluster
from api.host.sharing import ChangePublisher
from api.protocols.iam.sts.credentials import USER_SESSION_S_MAX
from cluster.config import Config
from cluster.errors import Corrupt, Refused
from cluster.host_files import CLUSTER_KEY
from cluster.identity import read_cluster_keys, write_cluster_keys
from cluster.local.hosts import is_this_host, local_nodes_only
from cluster.local.key_files import wait_until_keys_loaded
from cluster.local.key_wrapping import unwrap_host
from cluster.local.sections import lock_file_for_change
from cluster.local.standby import refuse_on_standby
from cluster.ports import parse_listen_address
from cluster.sealing import CLUSTER_KEY_BYTES, ClusterKeys, Sealer, key_id
from metaraft.mirror.key_copies import wait_for_key_copies
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient, Metadata
from metaraft.protocol.iam.commands import ReplaceSealedSecrets
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.users import GetAccessKey, ListUsers

PREVIOUS_MAX = 8
"""The maximum number of previous keys in the cluster key file."""

_SECRETS_PER_BATCH = 1000
"""The number of secrets that one metadata command re-encrypts. This is the maximum that the metadata service
accepts."""


@click.group(cls=CommandGroup)
def cluster_key() -> None:
    """Replace the cluster key, which encrypts users' secret keys, temporary credentials and named keys."""


@cluster_key.command("list")
@dir_option("the cluster")
@json_option
def show(directory: str | None, as_json: bool) -> None:
    """List the ids (hashes) of this host's cluster keys. The command first waits until all API processes of this host
    have loaded the keys."""
    config = load_cluster_config(directory)
    wait_until_keys_loaded(config)
    keys = read_cluster_keys(_cluster_key_path(config))
    if as_json:
        previous_keys = [{"id": key_id(one.key).hex(), "since_s": one.since} for one in keys.previous]
        following = keys.next and key_id(keys.next).hex()
        print_json({"current": key_id(keys.current).hex(), "next": following, "former": previous_keys})
        return
    click.echo(f"{key_id(keys.current).hex()}  current")
    if keys.next is not None:
        click.echo(f"{key_id(keys.next).hex()}  next")
    for previous in keys.previous:
        click.echo(f"{key_id(previous.key).hex()}  previous, since {_format_utc_minute(previous.since)}")


@cluster_key.command()
@dir_option("the cluster")
def add(directory: str | None) -> None:
    """Generate the next cluster key, without using it yet. You need this step only while `trilith status` reports that
    the keys of a host are not registered.

    Copy the key file to the other hosts, then run `trilith cluster-key rotate` on each host.
    """
    config = _load_config_of_primary(directory)
    file = _cluster_key_path(config)
    with lock_file_for_change(file.with_name(f"{file.name}.lock")):
        sharing = ChangePublisher(config, needs_all=True)
        _add_next_cluster_key(config, read_cluster_keys(file), sharing)
    step = (
        "run `trilith cluster-key rotate`"
        if sharing.is_shared
        else "copy it to each host with an API process or a steward"
    )
    click.echo(f"{_cluster_key_display_path(config)} has the next key; {step}")


@cluster_key.command()
@dir_option("the cluster")
def rotate(directory: str | None) -> None:
    """Replace the cluster key on all hosts, and re-encrypt all secret keys and KMS keys with the new one.

    Backups need no step. They hold the root key and the TLS certificate under the cluster key, so if that key has
    leaked, replace those two after the rotation.
    """
    config = _load_config_of_primary(directory)
    file = _cluster_key_path(config)
    with lock_file_for_change(file.with_name(f"{file.name}.lock")):
        # Fails before the key file changes if the cluster is not running.
        _run_with_metadata_client(config, lambda meta: MetaCalls(meta, config.timings).read(GetSpace()))
        sharing = ChangePublisher(config, needs_all=True)
        keys = read_cluster_keys(file)
        # An earlier rotation of the cluster key may have been interrupted after it switched to the new key.
        if keys.next is None and keys.previous:
            sharing.publish_local_files(CLUSTER_KEY)
            if count := _run_with_metadata_client(config, lambda meta: reencrypt_secrets(meta, keys, config)):
                click.echo(
                    f"{_cluster_key_display_path(config)} already had a new key; "
                    f"{count} more secret keys were encrypted with it"
                )
                return
        if keys.next is None:
            if not sharing.is_shared and (
                others := _run_with_metadata_client(config, lambda meta: _find_other_hosts(meta, config))
            ):
                message = (
                    f"other hosts ({', '.join(others)}) must have the new key first: see `trilith cluster-key add`"
                )
                raise Refused("OtherHosts", message)
            keys = _add_next_cluster_key(config, keys, sharing)
        else:
            # The key file may have just been copied to this host, so the API processes may not have loaded it yet.
            sharing.publish_local_files(CLUSTER_KEY)
        wait_for_key_copies(config)
        keys = keys.with_next_key_activated(datetime.now(UTC))
        write_cluster_keys(file, keys)
        sharing.publish_local_files(CLUSTER_KEY)
        count = _run_with_metadata_client(config, lambda meta: reencrypt_secrets(meta, keys, config))
    click.echo(f"{_cluster_key_display_path(config)} has a new key; {count} secret keys were encrypted with it")
    click.echo(
        f"run `trilith cluster-key remove` after {_format_utc_minute(_previous_keys_needed_until(keys))}, "
        "to remove the old key"
    )
    if sharing.is_shared:
        sharing.report_late_hosts()


@cluster_key.command("remove")
@dir_option("the cluster")
@click.option(
    "--end-sessions",
    is_flag=True,
    help="Remove the previous keys now, which invalidates the temporary credentials that depend on them.",
)
def remove(directory: str | None, end_sessions: bool) -> None:
    """Remove the previous cluster keys from all hosts, at least 36 hours after a rotation. Sessions that last longer
    than that become invalid."""
    config = _load_config_of_primary(directory)
    file = _cluster_key_path(config)
    with lock_file_for_change(file.with_name(f"{file.name}.lock")):
        sharing = ChangePublisher(config, needs_all=True)
        keys = read_cluster_keys(file)
        if not keys.previous:
            if sharing.is_shared:  # the command may have run on another host
                click.echo(f"{_cluster_key_display_path(config)} has no previous key")
                return
            raise Refused("NoFormerKey", f"{_cluster_key_display_path(config)} has no previous key")
        if not end_sessions and datetime.now(UTC) < _previous_keys_needed_until(keys):
            message = (
                "temporary credentials may need the previous key until "
                f"{_format_utc_minute(_previous_keys_needed_until(keys))}"
            )
            raise Refused("KeyInUse", f"{message}; --end-sessions invalidates them now")
        sharing.publish_local_files(CLUSTER_KEY)
        if sharing.late_hosts:
            message = f"{', '.join(sharing.late_hosts)} may still encrypt with a previous key; start or remove it first"
            raise Refused("KeyInUse", message)
        count = _run_with_metadata_client(config, lambda meta: reencrypt_secrets(meta, keys, config))
        if count:
            message = (
                f"{count} secret keys were still encrypted with a previous key, "
                "and have now been re-encrypted with the new one"
            )
            advice = "run `trilith cluster-key rotate` on each host where it did not run, then run this command again"
            raise Refused("KeyInUse", f"{message}; {advice}")
        # The next run of a backup could no longer store the previous keys.
        for name, failure in store_keys_in_all_backups(config).items():
            again = f"trilith backup add {shlex.quote(name)}"
            advice = f"its next `{again}` needs --password-file or --cluster-key-file"
            print_message(escape_for_terminal(f"{name}: {failure}; {advice}"))
        write_cluster_keys(file, replace(keys, previous=()))
        sharing.publish_local_files(CLUSTER_KEY)
    click.echo(
        f"{_cluster_key_display_path(config)} has no previous key any more; "
        "secrets and temporary credentials that were encrypted with a previous key are refused"
    )


@cluster_key.command()
@dir_option("the cluster")
def unwrap(directory: str | None) -> None:
    """Store this host's keys without the master key, so that it starts without one.

    A running host needs no variable for this. A start with a master key wraps the keys again.
    """
    if unwrap_host(load_cluster_config(directory)):
        click.echo("this host's keys are stored in plain; remove the master key from its environment")
    else:
        click.echo("no master key wraps this host's keys")


async def reencrypt_secrets(meta: Metadata, keys: ClusterKeys, config: Config) -> int:
    """Re-encrypt the users' secret keys, the targets' secrets and the KMS keys with the current cluster key. Return how
    many needed it.

    Raises Refused, Unavailable or OutcomeUnknown if a metadata request fails.
    """
    sealer, after, more, count = Sealer(*keys.all), "", True, 0
    calls = MetaCalls(meta, config.timings)
    while more:
        page = await calls.read(ListUsers(after, _SECRETS_PER_BATCH))
        more, after = page.more, page.users[-1][0].name if page.users else ""
        changed: dict[str, tuple[bytes, bytes]] = {}
        for access_key in (name for _, names in page.users for name in names):
            try:
                found = await calls.read(GetAccessKey(access_key))
                sealed = found.key.sealed_secret
                if not sealer.is_encrypted_with_current_key(sealed):
                    changed[access_key] = (sealed, sealer.seal(sealer.unseal(sealed, access_key), access_key))
            except Refused as error:
                # NoSuchAccessKey only means that the access key was removed after it was listed.
                if error.code != "NoSuchAccessKey":
                    raise
            except Corrupt as error:
                print_message(error.message)
        for batch in batched(changed.items(), _SECRETS_PER_BATCH, strict=False):
            await calls.commit(ReplaceSealedSecrets(dict(batch)))
        count += len(changed)
    return count + await reseal_targets(calls, sealer, print_message) + await reseal_named_keys(calls, sealer)


async def _find_other_hosts(meta: Metadata, config: Config) -> list[str]:
    """Return the configured API processes and stewards of other hosts.

    If there are none, return the other hosts that have disks, because a host that joined has an API process that only
    its own configuration lists.
    """
    here = {node.name for node in local_nodes_only(config).nodes}
    if others := [node.name for nodes in (config.api, config.steward) for node in nodes if node.name not in here]:
        return others
    space = (await MetaCalls(meta, config.timings).read(GetSpace())).space
    addresses = {disk.address.removeprefix("tcp:") for disk in disks_in_use(space) if disk.address.startswith("tcp:")}
    return sorted(host for host in {parse_listen_address(each)[0] for each in addresses} if not is_this_host(host))


def _add_next_cluster_key(config: Config, keys: ClusterKeys, sharing: ChangePublisher) -> ClusterKeys:
    """Add the next key to the cluster key file, and wait until the API processes have loaded it."""
    if keys.next is not None:
        raise Refused("KeyExists", f"{_cluster_key_path(config)} has the next key already")
    if len(keys.previous) >= PREVIOUS_MAX:
        raise Refused(
            "TooManyKeys",
            f"{_cluster_key_path(config)} already has {PREVIOUS_MAX} previous keys, the maximum; "
            "run `trilith cluster-key remove` first",
        )
    keys = replace(keys, next=secrets.token_bytes(CLUSTER_KEY_BYTES))
    write_cluster_keys(_cluster_key_path(config), keys)
    sharing.publish_local_files(CLUSTER_KEY)
    return keys


def _run_with_metadata_client[T](config: Config, act: Callable[[MetaClient], Awaitable[T]]) -> T:
    """Run `act` with connections to the metadata. Raises the errors of `act`, and Refused (BadKeys)."""
    return run_with_cluster(msgspec.structs.replace(config, chunkd=()), lambda meta, _nodes: act(meta))


def _load_config_of_primary(directory: str | None) -> Config:
    """Load the configuration. A standby is refused, because a promotion replaces its keys at any moment."""
    config = load_cluster_config(directory)
    refuse_on_standby(config.base, "it gets its keys from the primary, so change them there")
    return config


def _cluster_key_display_path(config: Config) -> Path:
    return config.display_path(config.identity.cluster_key)


def _cluster_key_path(config: Config) -> Path:
    return config.path(config.identity.cluster_key)


def _previous_keys_needed_until(keys: ClusterKeys) -> datetime:
    """Return the time at which all temporary credentials that were encrypted with a previous key have expired."""
    return max(previous.since for previous in keys.previous) + timedelta(seconds=USER_SESSION_S_MAX)


def _format_utc_minute(time: datetime) -> str:
    return f"{time:%Y-%m-%d %H:%M} UTC"
