"""`trilith backup restore` and `adopt`: create a cluster from a backup, with the old disks (docs/restore.md)."""

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
import msgspec

from api.cli.metadata.verified import KEYS_SHOWN_MAX, Key, Verified, needed_cluster_keys, verify_backup
from api.cli.options import dir_option, directory_argument, json_option, shape_of, shape_options
from api.cli.output import print_json, say
from api.client.endpoint import directory_of
from api.client.progress import shown
from chunkd.adopt import adopt as adopt_disk
from chunkd.adopt import look
from cluster import identity
from cluster.config import FILE_NAME, Config, Identity, TcpAddress, address, load, role_of
from cluster.errors import Refused
from cluster.local.create import Origin, create, require_utf8_path, socket_folder
from cluster.local.restored import Restored, Snapshot, place_disk, read_restored, write_disk
from cluster.local.setup import unpack_setup
from cluster.local.supervisor import RUN_NAME, locked
from metaraft.backup.backup_file import read_setup


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@directory_argument(required=True)
@click.option(
    "--cluster-key-file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The old cluster.key, under which users' keys and named keys are sealed. Without it they are lost.",
)
@click.option("--lose-encrypted", is_flag=True, help="Restore although encrypted objects will be unreadable.")
@click.option(
    "--credentials-file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The old credentials.json: root keeps its key, and what it owns its owner.",
)
@shape_options("New, empty disks (default none: the old disks are adopted).")
@json_option
def restore(
    file: Path,
    directory: str,
    cluster_key_file: Path | None,
    credentials_file: Path | None,
    lose_encrypted: bool,
    as_json: bool,
    **shape: Any,
) -> None:
    """Create a cluster in DIRECTORY from the metadata in a backup FILE."""
    folder = directory_of(directory).resolve()
    require_utf8_path(folder)
    with locked(folder / RUN_NAME):
        if (folder / FILE_NAME).exists():
            raise Refused("ClusterExists", f"{folder} has a cluster already; a snapshot makes a new one")
        preserved_usage_key = folder / Identity().cluster_key
        key_file = cluster_key_file or (preserved_usage_key if preserved_usage_key.exists() else None)
        found = verify_backup(file, key_file)
        _check_named_keys(found, key_file, may_lose=lose_encrypted)
        snapshot = msgspec.convert(found.snapshot, Snapshot, from_attributes=True)
        origin = Origin(
            file, Restored(snapshot, found.disks), key_file, credentials_file, unpack_setup(read_setup(file))
        )
        made = create(folder, shape_of(shape, chunkds=0), origin)
    lost = [key for key in found.access_keys if not key.opens]
    if as_json:
        keys = [{"access_key": key.access_key, "user": key.user} for key in lost]
        print_json({"cluster_id": made.cluster_id, "snapshot": snapshot, "disks": found.disks, "lost_keys": keys})
    else:
        _print_restored(made, found, lost, folder)


def _check_named_keys(found: Verified, key_file: Path | None, *, may_lose: bool) -> None:
    """Raises Refused (NoClusterKey) if the cluster key does not open all named keys, unless that loss is accepted."""
    lost = [key for key in found.named_keys if not key.opens]
    if not lost:
        return
    names = ", ".join(key.name for key in lost[:KEYS_SHOWN_MAX]) + (", ..." if len(lost) > KEYS_SHOWN_MAX else "")
    lack = "no --cluster-key-file was given" if key_file is None else f"{key_file} lacks it"
    reason = f"the objects under the named keys {names} need {needed_cluster_keys(lost)}, and {lack}"
    if not may_lose:
        advice = "give the cluster.key from the time of this backup, or --lose-encrypted. Nothing was restored"
        raise Refused("NoClusterKey", f"{reason}; {advice}")
    say(f"lost: {reason}")


def _print_restored(made: Config, found: Verified, lost: list[Key], folder: Path) -> None:
    when = datetime.fromtimestamp(found.snapshot.state_time_ms / 1000, UTC).isoformat(timespec="seconds")
    click.echo(f"made cluster {made.cluster_id} in {folder}")
    click.echo(f"of the metadata of cluster {found.snapshot.cluster_id} at index {found.snapshot.index}, {when}")
    for key in lost[:KEYS_SHOWN_MAX]:
        say(f"lost: access key {shown(key.access_key)} of user {shown(key.user)}: it opens under another cluster key")
    if len(lost) > KEYS_SHOWN_MAX:
        say(f"lost: {len(lost) - KEYS_SHOWN_MAX} more access keys; --json names them")
    if lost:
        say("they work again under the old file (--cluster-key-file); else replace them: trilith key remove, key add")
    click.echo("its disks are to be adopted, each by: trilith backup adopt FOLDER --dir DIRECTORY")
    for disk in found.disks:
        click.echo(f"  {disk.disk_id} of {shown(disk.node)}, zone {shown(disk.zone)}, {shown(disk.state)}")
    click.echo("then: trilith up DIRECTORY; trilith backup check DIRECTORY")


@click.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@dir_option("the restored cluster")
@click.option("--name", help="Name of the disk (default: its old one).")
@click.option("--from", "owner", help="Id of the cluster that has it now, if that is not the one of the backup.")
@json_option
def adopt(folder: Path, directory: str | None, name: str | None, owner: str | None, as_json: bool) -> None:
    """Move the disk in FOLDER from the old cluster to the restored one, permanently."""
    base = directory_of(directory)
    folder = folder.resolve()
    require_utf8_path(folder)
    with locked(base / RUN_NAME):
        config = load(base / FILE_NAME)
        found = look(folder)
        restored = read_restored(Path(config.base))
        disk = restored.disk(found.disk_id, config)
        owners = (owner or restored.snapshot.cluster_id, config.cluster_id)
        if found.cluster_id not in owners and restored.find(found.disk_id) is None:
            raise Refused("UnknownDisk", f"the restored metadata knows neither the disk in {folder} nor its cluster")
        if found.cluster_id not in owners:
            raise Refused(
                "OtherCluster",
                f"the disk in {folder} is cluster {found.cluster_id}'s, not {owners[0]}'s; if that cluster is to lose "
                f"it: --from {found.cluster_id}",
            )
        sockets = socket_folder(Path(config.base), config.cluster_id)
        node = place_disk(config, disk, folder, name, sockets)
        if isinstance(address(node.listen, config.base), TcpAddress):
            identity.make_node_certificate(config.path(config.identity.tls), node.name, role_of(node))
        done = adopt_disk(folder, config.cluster_id)
        write_disk(config.base, node)
    if as_json:
        print_json({"name": node.name, "directory": node.directory, **msgspec.structs.asdict(done)})
        return
    was = "it was before" if done.cluster_id == config.cluster_id else f"it was cluster {done.cluster_id}'s"
    click.echo(f"{node.name}: disk {done.disk_id} with {done.chunks} chunks is this cluster's; {was}")
    if done.taken_back:
        click.echo(f"{node.name}: {done.taken_back} of them had been deleted, and were brought back")
