"""`trilith backup restore` and `adopt`: create a cluster from a backup, with the old disks (docs/protect/backup.md)."""

import shlex
import sys
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
import msgspec

from api.cli.local.host_options import (
    address_option,
    build_host_spec,
    disk_option,
    member_dir_option,
    new_cluster_options,
    public_access_options,
)
from api.cli.metadata.full_backup import run_option
from api.cli.metadata.password import secret_options
from api.cli.metadata.recover import recover
from api.cli.options import dir_option, directory_argument, json_option, yes_option
from api.cli.output import print_json, print_message
from api.cli.printer import Printer
from api.client.endpoint import cluster_directory
from api.client.progress import escape_for_terminal
from api.host.admin.restore import FullRestore, RestoredContent, adopt_old_disk_after_restore, restore_metadata_backup
from api.host.backup.opening import is_full_backup_destination
from api.host.backup.passwords import BackupSecrets
from api.host.backup.verify_metadata import BackupContents, VerifiedAccessKey, print_lost_access_keys
from api.host.owner import start_as_owner
from api.host.spec import HostSpec
from api.migration.minio.server.folders import folder_for_rollback, folders_for_restore
from api.operator.admin.check.text import SHOWN_MAX, object_display_name
from cluster.config import Config, Identity
from cluster.exit_codes import CommandExit
from cluster.local.create import require_utf8_path
from cluster.local.endpoints import read_endpoints
from cluster.local.restored import SnapshotInfo
from cluster.local.sudo import readable_input_path
from cluster.text import human_bytes, plural


@click.command(short_help="Create a cluster from a full backup, or from a backup file.")
@click.argument("file", metavar="BACKUP")
@directory_argument(required=True)
@click.argument("additional_folders", metavar="[FOLDER]...", nargs=-1, shell_complete=click.Path().shell_complete)
@click.option("--server", is_flag=True, help="Restore into the folders of `trilith server`.")
@secret_options
@click.option(
    "--lose-encrypted", is_flag=True, help="Restore without the password, and lose the keys and the encrypted objects."
)
@click.option(
    "--credentials-file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The old credentials.json, so that root keeps its access key and still owns its buckets and objects.",
)
@run_option
@click.option(
    "--no-read",
    is_flag=True,
    help="Before creating the cluster, only check that all chunks exist, without reading them.",
)
@click.option("--lose-chunks", is_flag=True, help="Restore even though the backup lacks the data of some objects.")
@click.option(
    "--hosts-first",
    is_flag=True,
    help="Stop before restoring the object data, so that additional hosts can join first.",
)
@address_option
@disk_option
@member_dir_option
@public_access_options
@new_cluster_options(
    "Number of disks to create in the cluster folder (default 3, or as many as its erasure coding needs; "
    "none for a backup file)."
)
@yes_option
@json_option
def restore(
    file: str,
    directory: str,
    additional_folders: tuple[str, ...],
    server: bool,
    secrets: BackupSecrets,
    credentials_file: Path | None,
    lose_encrypted: bool,
    run_name: str | None,
    no_read: bool,
    lose_chunks: bool,
    hosts_first: bool,
    yes: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Create a cluster in DIRECTORY from a BACKUP.

    A full backup is a FOLDER or https://HOST/BUCKET[/PREFIX]. The command verifies the backup, starts the cluster and
    restores all object data. To resume an interrupted restore, run the same command again.

    The password comes from --password-file, from the server's root password variable, or from a prompt. With --server,
    give the same folders as for `trilith server`:

    \b
    trilith backup restore /backup --server '/mnt/drive{1...4}'

    A backup file contains only the metadata. After restoring it, add the old disks with `trilith backup adopt`. With
    --server, the command instead rolls the stopped server back to that file. It first shows what will be lost, and asks
    for confirmation.

    If one host is too small, add --address and --hosts-first, let the other hosts join, and repeat the command. Storage
    classes share all disks until you assign disks to them.

    The restored cluster has a new id. It uses no version id twice, and its dates do not run backwards. Multipart
    uploads can continue if their parts are on the disks. Readers of a change feed get status 410 for an earlier cursor,
    and notification targets get a message about the gap.
    """
    if additional_folders and not server:
        raise click.UsageError("several folders need --server; otherwise give each disk by --disk")
    if server and (hosts_first or any(value not in (None, ()) and value is not False for value in options.values())):
        raise click.UsageError(
            "--server derives the layout from the folders; pass the other options to `trilith server` instead"
        )
    is_full = is_full_backup_destination(file)
    if not is_full:
        Path(file).stat()  # raises FileNotFoundError for a mistyped path, before the options are checked
        if run_name or no_read or lose_chunks or hosts_first or options["disks"]:
            raise click.UsageError("--run, --no-read, --lose-chunks, --hosts-first and --disk are for a full backup")
    if server and not is_full:
        click.get_current_context().invoke(
            recover,
            directory=str(folder_for_rollback((directory, *additional_folders))),
            backup=file,
            owner=file,
            cluster_key_file=secrets.key_file,
            password=secrets.password,
            credentials_file=credentials_file,
            lose_encrypted=lose_encrypted,
            yes=yes,
            as_json=as_json,
        )
        return
    volumes = folders_for_restore((directory, *additional_folders)) if server else []
    first = cluster_directory(str(volumes[0]) if server else directory)
    require_utf8_path(folder := first.resolve())
    spec = start_as_owner(
        build_host_spec(first, options | ({"member_dir": tuple(map(str, volumes))} if server else {}))
    )
    cluster_key_file, credentials_file = readable_input_path(secrets.key_file), readable_input_path(credentials_file)
    own_key = folder / Identity().cluster_key
    key_file = cluster_key_file or (own_key if own_key.exists() else None)
    secrets = BackupSecrets(key_file, secrets.password, tries_root=key_file is None, asks=not lose_encrypted)
    if is_full:
        if hosts_first and not spec.address:
            raise click.UsageError("--hosts-first needs --address")
        full = FullRestore(
            source=file,
            folder=folder,
            shape=(HostSpec(folders=tuple(volumes), layout="server") if server else spec).shape(),
            secrets=secrets,
            credentials_file=credentials_file,
            run_name=run_name,
            read=not no_read,
            lose_chunks=lose_chunks,
            lose_encrypted=lose_encrypted,
            hosts_first=hosts_first,
            fits_disks=not (server or spec.chunkds or spec.disks or spec.address),
            observer=Printer(),
        )
        with full.running_cluster() as config:
            if hosts_first:
                where = shlex.quote(str(folder))
                print_message(
                    "The cluster is running, but its object data is not restored yet. Let the other hosts join: "
                    f"trilith host add --dir {where}"
                )
                sys.exit(CommandExit.INCOMPLETE)
            _print_full_restore_result(config, folder, full.restore_content(config), is_server=server, as_json=as_json)
        return
    path = readable_input_path(Path(file))
    planned = replace(spec.shape(), chunkds=spec.chunkds or 0)
    made, found = restore_metadata_backup(
        path, folder, planned, secrets, credentials_file, lose_encrypted=lose_encrypted
    )
    snapshot = msgspec.convert(found.snapshot, SnapshotInfo, from_attributes=True)
    lost = [key for key in found.access_keys if not key.opens]
    if as_json:
        keys = [{"access_key": key.access_key, "user": key.user} for key in lost]
        print_json({"cluster_id": made.cluster_id, "snapshot": snapshot, "disks": found.disks, "lost_keys": keys})
    else:
        _print_metadata_restore_result(made, found, lost, folder)


def _print_full_restore_result(
    config: Config, folder: Path, done: RestoredContent, *, is_server: bool, as_json: bool
) -> None:
    """Print the result of a full restore. Exit with INCOMPLETE if the data of any object is missing."""
    run, filled, report, is_complete, default = done
    if as_json:
        print_json({"cluster_id": config.cluster_id, "run": run, "filled": filled, "check": report})
    else:
        which = "all" if is_complete else "not all"
        click.echo(f"stored {human_bytes(filled.size)}; {which} objects have their content")
        if not is_server:
            click.echo(f"cluster {config.cluster_id} runs in {folder}: {read_endpoints(folder).object}")
    for one in [one for one in report.objects if one.missing][:SHOWN_MAX]:
        print_message(f"lost: {object_display_name(one)}")
    if not is_complete:
        print_message(
            f"{plural(report.objects_missing, 'object lacks', 'objects lack')} chunks; "
            "use --lose-chunks to accept the loss"
        )
        sys.exit(CommandExit.INCOMPLETE)
    if under_replicated := report.thin + report.under_replicated:
        print_message(
            f"{plural(under_replicated, 'chunk is', 'chunks are')} stored on fewer disks than the bucket requires"
        )
    if report.thin and not default:
        print_message(
            "such a bucket refuses writes until you run `trilith disk add` or `trilith bucket set NAME --copies N`"
        )
    if default:
        print_message(
            f"On these drives the buckets get {default}; existing objects are converted, "
            "at the latest after `trilith resume`"
        )
    elif config.copies == 1 < len(config.chunkd) and not config.coded:
        copies = min(3, len(config.chunkd))
        commands = f"`trilith settings set copies={copies}`, and `trilith bucket set NAME --copies {copies}` for each"
        print_message(f"As in the backup, buckets keep one copy. To survive the loss of a drive, run {commands}")
    if not is_server:
        print_message(
            f"`trilith status {shlex.quote(str(folder))}` shows which failures the cluster can survive, "
            "and which work is paused"
        )


def _print_metadata_restore_result(
    made: Config, found: BackupContents, lost: list[VerifiedAccessKey], folder: Path
) -> None:
    when = datetime.fromtimestamp(found.snapshot.date_ms / 1000, UTC).isoformat(timespec="seconds")
    click.echo(f"made cluster {made.cluster_id} in {folder}")
    click.echo(f"from the metadata of cluster {found.snapshot.cluster_id} at index {found.snapshot.index}, {when}")
    print_lost_access_keys(lost)
    where = shlex.quote(str(folder))
    click.echo(f"adopt each of the disks below with: trilith backup adopt FOLDER --dir {where}")
    for disk in (disk for disk in found.disks if disk.state != "removed"):
        click.echo(
            f"  {disk.disk_id} of {escape_for_terminal(disk.node)}, zone {escape_for_terminal(disk.zone)}, "
            f"{escape_for_terminal(disk.state)}"
        )
    click.echo(f"then: trilith up {where} --detach; trilith backup check {where} --repair")


@click.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@dir_option("the restored cluster")
@click.option("--name", help="Name of the disk (default: its old one).")
@click.option(
    "--from", "owner", help="Id of the cluster that currently owns the disk, if that is not the backed-up cluster."
)
@json_option
def adopt(folder: Path, directory: str | None, name: str | None, owner: str | None, as_json: bool) -> None:
    """Move the disk in FOLDER from the old cluster to the restored one, permanently.

    Adopt all surviving disks before `trilith backup check --repair`, which otherwise recreates their replicas and needs
    space for them. To practice a rollback, adopt copies of the disks, and do not resume. Copy each disk while its
    daemon is stopped, or from a snapshot of its file system.
    """
    config, node, done = adopt_old_disk_after_restore(cluster_directory(directory), folder, name, owner)
    if as_json:
        print_json({"name": node.name, "directory": node.directory, **msgspec.structs.asdict(done)})
        return
    was = (
        "it was already adopted"
        if done.cluster_id == config.cluster_id
        else f"it was adopted from cluster {done.cluster_id}"
    )
    click.echo(f"{node.name}: disk {done.disk_id} with {plural(done.chunks, 'chunk')} belongs to this cluster; {was}")
    if done.taken_back:
        click.echo(f"{node.name}: {done.taken_back} of these chunks had been deleted, and were brought back")
