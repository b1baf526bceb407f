"""`trilith backup restore` and `adopt`: create a cluster from a backup, with the old disks (docs/restore.md)."""

import os
import shlex
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
import msgspec

from api.admin.local.restore import FullRestore
from api.backup.opening import is_destination
from api.backup.verified import Key, Verified, check_named_keys, say_lost_keys, verify_backup
from api.cli.metadata.full_backup import run_option
from api.cli.options import dir_option, directory_argument, json_option, shape_options
from api.cli.output import print_json
from api.client.endpoint import directory_of
from api.client.progress import shown
from api.host.first_start import disk_option, member_dir_option, public_options
from api.host.owner import start_as_owner
from api.host.run import address_option, new_shape
from api.minio.server.folders import cluster_folders, expand, server_shape
from api.recovery.steps import adopt_disk
from chunkd.adopt import look
from cluster.config import FILE_NAME, Config, Identity, load
from cluster.errors import Refused
from cluster.local.create import DRAFT_NAME, Origin, create, require_utf8_path
from cluster.local.owner import act_as_owner
from cluster.local.restored import Restored, Snapshot, read_restored
from cluster.local.services import refuse_outside_sandbox
from cluster.local.setup import unpack_setup
from cluster.local.sudo import readable, require_access
from cluster.local.supervisor import RUN_NAME, locked
from cluster.local.takeover import has_cluster
from cluster.text import plural
from cluster.twin_files import disks_below
from metaraft.backup.backup_file import read_setup


@click.command(short_help="Create a cluster from a full backup, or from a backup file.")
@click.argument("file", metavar="BACKUP")
@directory_argument(required=True)
@click.argument("further", metavar="[FOLDER]...", nargs=-1, shell_complete=click.Path().shell_complete)
@click.option("--server", is_flag=True, help="Restore into the folders of `trilith server`, and then stop.")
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
@run_option
@click.option("--no-read", is_flag=True, help="Before creating the cluster, only check that all chunks exist.")
@click.option("--lose-chunks", is_flag=True, help="Restore although the backup lacks the content of some objects.")
@click.option("--hosts-first", is_flag=True, help="Stop before the content, so that further hosts can join.")
@address_option
@disk_option
@member_dir_option
@public_options
@shape_options("New disks in the cluster's folder (default 3; none for a file, whose old disks are adopted).")
@json_option
def restore(
    file: str,
    directory: str,
    further: tuple[str, ...],
    server: bool,
    cluster_key_file: Path | None,
    credentials_file: Path | None,
    lose_encrypted: bool,
    run_name: str | None,
    no_read: bool,
    lose_chunks: bool,
    hosts_first: bool,
    as_json: bool,
    **shape: Any,
) -> None:
    """Create a cluster in DIRECTORY from a BACKUP.

    A full backup is a FOLDER or https://HOST/BUCKET[/PREFIX]. It is verified, and the cluster is started and gets all
    content. The same command continues an interrupted restore. With --server, give the folders as to `trilith server`:

    \b
    trilith backup restore /backup --server '/mnt/drive{1...4}' --cluster-key-file cluster.key

    A backup file has only the metadata; `trilith backup adopt` then adds the old disks.
    """
    if further and not server:
        raise click.UsageError("several folders need --server; otherwise give each disk by --disk")
    if server and (hosts_first or any(value not in (None, ()) and value is not False for value in shape.values())):
        raise click.UsageError("--server takes the layout from the folders, and `trilith server` has the other options")
    volumes = _server_folders((directory, *further)) if server else []
    first = directory_of(str(volumes[0]) if server else directory)
    require_utf8_path(folder := first.resolve())
    is_full = is_destination(file)
    shape = start_as_owner(first, shape | ({"member_dir": tuple(map(str, volumes))} if server else {}))
    cluster_key_file, credentials_file = readable(cluster_key_file), readable(credentials_file)
    own_key = folder / Identity().cluster_key
    key_file = cluster_key_file or (own_key if own_key.exists() else None)
    if is_full:
        if hosts_first and not shape["address"]:
            raise click.UsageError("--hosts-first needs --address")
        FullRestore(
            source=file,
            folder=folder,
            shape=server_shape({}, volumes) if server else replace(new_shape(shape), root_key=None),
            key_file=key_file,
            credentials_file=credentials_file,
            run_name=run_name,
            read=not no_read,
            lose_chunks=lose_chunks,
            lose_encrypted=lose_encrypted,
            hosts_first=hosts_first,
            is_server=server,
        ).run(as_json=as_json)
        return
    path = readable(Path(file))
    path.stat()  # a mistyped folder is reported as missing
    if run_name or no_read or lose_chunks or hosts_first or server or shape["disks"]:
        raise click.UsageError(
            "--run, --no-read, --lose-chunks, --hosts-first, --server and --disk are for a full backup"
        )
    planned = replace(new_shape(shape), root_key=None, chunkds=shape["chunkds"] or 0)
    with locked(folder / RUN_NAME):
        if (folder / FILE_NAME).exists():
            raise Refused("ClusterExists", f"{folder} has a cluster already; a snapshot makes a new one")
        found = verify_backup(path, key_file)
        check_named_keys(found, key_file, may_lose=lose_encrypted)
        snapshot = msgspec.convert(found.snapshot, Snapshot, from_attributes=True)
        origin = Origin(
            path, Restored(snapshot, found.disks), key_file, credentials_file, unpack_setup(read_setup(path))
        )
        made = create(folder, planned, origin)
    lost = [key for key in found.access_keys if not key.opens]
    if as_json:
        keys = [{"access_key": key.access_key, "user": key.user} for key in lost]
        print_json({"cluster_id": made.cluster_id, "snapshot": snapshot, "disks": found.disks, "lost_keys": keys})
    else:
        _print_restored(made, found, lost, folder)


def _server_folders(words: Sequence[str]) -> list[Path]:
    """The cluster's folder on each drive. Raises Refused (BadFolder, FolderNotEmpty)."""
    folders = cluster_folders(expand(words))
    for one in () if (folders[0] / FILE_NAME).exists() else folders:
        require_utf8_path(one)
        # An interrupted attempt has left disks, which the next one removes.
        if has_cluster(one) or (disks_below(one) and not (folders[0] / DRAFT_NAME).exists()):
            advice = "Give empty folders, or run `trilith recover` on this one, which may have a newer state"
            raise Refused("FolderNotEmpty", f"{one} has data of a cluster. Nothing was created. {advice}")
    return folders


def _print_restored(made: Config, found: Verified, lost: list[Key], folder: Path) -> None:
    when = datetime.fromtimestamp(found.snapshot.state_time_ms / 1000, UTC).isoformat(timespec="seconds")
    click.echo(f"made cluster {made.cluster_id} in {folder}")
    click.echo(f"of the metadata of cluster {found.snapshot.cluster_id} at index {found.snapshot.index}, {when}")
    say_lost_keys(lost)
    where = shlex.quote(str(folder))
    click.echo(f"its disks are to be adopted, each by: trilith backup adopt FOLDER --dir {where}")
    for disk in (disk for disk in found.disks if disk.state != "removed"):
        click.echo(f"  {disk.disk_id} of {shown(disk.node)}, zone {shown(disk.zone)}, {shown(disk.state)}")
    click.echo(f"then: trilith up {where} --detach; trilith backup check {where} --repair")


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
    act_as_owner(base, starts=True)
    refuse_outside_sandbox(base, folder)
    require_access(folder, os.W_OK)
    with locked(base / RUN_NAME):
        config = load(base / FILE_NAME)
        found = look(folder)
        restored = read_restored(Path(config.base))
        owners = (owner or restored.snapshot.cluster_id, config.cluster_id)
        if found.cluster_id not in owners and restored.find(found.disk_id) is None:
            raise Refused("UnknownDisk", f"the restored metadata knows neither the disk in {folder} nor its cluster")
        if found.cluster_id not in owners:
            raise Refused(
                "OtherCluster",
                f"the disk in {folder} is cluster {found.cluster_id}'s, not {owners[0]}'s; if that cluster is to lose "
                f"it: --from {found.cluster_id}",
            )
        node, done = adopt_disk(config, folder, name)
    if as_json:
        print_json({"name": node.name, "directory": node.directory, **msgspec.structs.asdict(done)})
        return
    was = "it was before" if done.cluster_id == config.cluster_id else f"it was cluster {done.cluster_id}'s"
    click.echo(f"{node.name}: disk {done.disk_id} with {plural(done.chunks, 'chunk')} is this cluster's; {was}")
    if done.taken_back:
        click.echo(f"{node.name}: {done.taken_back} of them had been deleted, and were brought back")
