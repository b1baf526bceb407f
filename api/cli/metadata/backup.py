"""`trilith backup add`, `list` and `verify`, for both metadata backup files and full backups."""

import os
import sys
import time
from collections.abc import Callable
from contextlib import nullcontext
from datetime import UTC, datetime
from pathlib import Path

import click

from api.cli.metadata import full_backup
from api.cli.metadata.password import LACKS_PASSWORD, adopt_given_password, secret_options
from api.cli.options import DurationType, dir_option, json_option, load_cluster_config, yes_option
from api.cli.output import print_json, print_message, progress_meter
from api.client.progress import escape_for_terminal
from api.host.admin.saving import save_metadata_backup
from api.host.backup.opening import (
    backup_root_folder,
    is_bucket_destination,
    is_full_backup_destination,
    scratch_folder,
    scratch_parent_folder,
)
from api.host.backup.passwords import BackupSecrets, key_file_for_backup_file
from api.host.backup.verify_metadata import KEYS_SHOWN_MAX, BackupContents, describe_needed_cluster_keys, verify_backup
from cluster.errors import TrilithError
from cluster.exit_codes import CommandExit
from cluster.linux import require_linux
from cluster.text import human_bytes, plural
from metaraft.backup.backup_file import Manifest, read_manifest, sort_backups


@click.command(short_help="Back up a running cluster.")
@click.argument("file", metavar="DESTINATION")
@dir_option()
@click.option(
    "--every", type=DurationType(), help="Schedule the cluster to repeat this backup at this interval, such as 1d."
)
@click.option("--keep", type=click.IntRange(1), metavar="N", help="After the backup, remove all but the newest N runs.")
@click.option("--read", is_flag=True, help="Verify and repair all data in DESTINATION, instead of only a part of it.")
@click.option("--metadata-only", is_flag=True, help="Save no object data, but only the metadata, in a file.")
@click.option("--full", is_flag=True, help="Make a full backup, which is the default.")
@secret_options
@click.option(
    "--force",
    is_flag=True,
    help="Start a new backup if the previous one has disappeared. With --metadata-only, overwrite the file.",
)
@click.option("--take-over", is_flag=True, help="Write even though a copy of this server has made the newest run.")
@yes_option
@json_option
def save(
    file: str,
    directory: str | None,
    every: int | None,
    keep: int | None,
    read: bool,
    metadata_only: bool,
    full: bool,
    secrets: BackupSecrets,
    force: bool,
    take_over: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Back up a consistent state of a running cluster to DESTINATION, including all writes acknowledged so far.

    DESTINATION is a FOLDER, target:NAME[/PREFIX] or https://HOST/BUCKET[/PREFIX]. Later runs send only new chunks. A
    restore needs the backup and one password: the backup password, or else a root password that you have chosen. If
    the cluster has no backup password, --password-file sets it.

    The bandwidth limit of a target applies. If a store expects the bucket in the host name, write
    https://BUCKET.HOST/BUCKET. The size of a run can include objects that were deleted just before it, which a restore
    does not bring back.

    The cluster folder needs space for a copy of the metadata, and a member's drive 1.25 times that. Objects that are
    deleted during a run keep their space until its end. An interrupted run continues where it stopped. A scheduled
    backup to a folder runs on any host that finds the earlier runs there. A failed one is retried after a minute, and
    then less often, up to once an hour.

    In a bucket with object lock, old runs stay until their retention ends, which is not a failure. A bucket lock of R2
    or a retention policy of Google works too, but protects each file only from the day of its upload.

    Exit code 8: the backup was saved, but it has no password, or objects that the cluster has lost are missing from it,
    or old runs could not be removed, or files could not be locked.
    """
    is_file = not is_full_backup_destination(file) and (os.path.exists(file) or file.endswith(".snapshot"))
    if not metadata_only:
        if is_file and not full:
            raise click.UsageError("a backup to a file needs --metadata-only; for a full backup, give a folder")
        full_backup.run_full_backup(
            load_cluster_config(directory),
            file,
            keep or 0,
            secrets,
            every_s=every,
            read=read,
            force=force,
            takes_over=take_over,
            yes=yes,
            as_json=as_json,
        )
        return
    if full or every or keep or read or take_over or secrets.key_file or is_full_backup_destination(file):
        raise click.UsageError(
            "--metadata-only saves one file, so it excludes a folder, a bucket, --full, --every, --keep, --read, "
            "--take-over and --cluster-key-file"
        )
    config = load_cluster_config(directory)
    password, problem = adopt_given_password(config, secrets.password)
    with progress_meter() as progress:
        manifest, has_keys = save_metadata_backup(config, Path(file), progress, password, replace=force)
    if as_json:
        print_json(manifest)
    else:
        click.echo(f"saved {escape_for_terminal(file)}: {human_bytes(manifest.size)}, {manifest.rows} rows, verified")
        click.echo(f"cluster {manifest.cluster_id} at index {manifest.index}, {_format_backup_time(manifest)}")
    if problem := problem or ("" if has_keys else f"{LACKS_PASSWORD}; then save the file again"):
        print_message(escape_for_terminal(problem))
        sys.exit(CommandExit.INCOMPLETE)


@click.command()
@click.argument("folder", default=".", metavar="[DESTINATION]")
@dir_option()
@secret_options
@json_option
def show(folder: str, directory: str | None, secrets: BackupSecrets, as_json: bool) -> None:
    """List the runs of a full backup and the backup files in DESTINATION, oldest first. This does not verify them."""
    require_linux()
    list_backups(folder, directory, secrets, as_json=as_json)


def list_backups(
    folder: str,
    directory: str | None,
    secrets: BackupSecrets,
    *,
    as_json: bool,
    buckets_of: Callable[[str], list[str]] | None = None,
) -> None:
    """Print the full backup's runs and the backup files in `folder`. If `buckets_of` is given, also print the buckets
    that it returns for the newest run."""
    if not is_full_backup_destination(folder):
        raise click.UsageError(f"{folder!r} is not a directory, target:NAME or URL")
    has_runs = is_bucket_destination(folder) or backup_root_folder(folder).is_dir()
    runs, is_complete = full_backup.read_backup_run_manifests(folder, directory, secrets) if has_runs else ([], True)
    found = [] if is_bucket_destination(folder) else _find_backup_files(Path(folder))
    if as_json:
        files = [{"file": str(file), "snapshot": manifest} for file, manifest in found]
        buckets = {"buckets": buckets_of(runs[-1].name)} if runs and buckets_of else {}
        print_json({"backups": files} | ({"runs": runs} if has_runs else {}) | buckets)
    else:
        for file, manifest in found:
            size = human_bytes(manifest.size)
            click.echo(
                f"{_format_backup_time(manifest)}  {size:>10}  {manifest.cluster_id}  {escape_for_terminal(str(file))}"
            )
        if runs:
            full_backup.print_backup_runs(runs)
            if buckets_of:
                click.echo("\n".join(["", "buckets", *map(escape_for_terminal, buckets_of(runs[-1].name))]))
        elif is_complete and not found:
            print_message(f"{escape_for_terminal(folder)} has no backup; `trilith backup add` creates one")
    if not is_complete:
        sys.exit(CommandExit.INCOMPLETE)


def _find_backup_files(folder: Path) -> list[tuple[Path, Manifest]]:
    found: list[tuple[Path, Manifest]] = []
    for file in sorted(filter(Path.is_file, folder.iterdir())):
        try:
            found.append((file, read_manifest(file)))
        except (TrilithError, OSError) as error:
            if not isinstance(error, TrilithError) or error.code != "NotASnapshot":
                print_message(f"warning: {escape_for_terminal(str(error))}")
    return sort_backups(found, lambda each: each[1], int(1000 * time.time()))


@click.command(short_help="Verify a full backup or a backup file.")
@click.argument("file", metavar="BACKUP")
@full_backup.run_option
@click.option("--read", is_flag=True, help="Also read and verify all object data of a full backup.")
@dir_option()
@secret_options
@json_option
def verify(
    file: str, run_name: str | None, read: bool, directory: str | None, secrets: BackupSecrets, as_json: bool
) -> None:
    """Verify every byte and row of the metadata in a BACKUP, and check that a full backup has all chunks.

    With --password-file or --cluster-key-file, also check that this secret opens the backup.

    Exit codes: 7 the metadata is damaged; 8 chunks or keys are missing, or another file is damaged.
    """
    require_linux()
    if not os.path.isfile(file):
        full_backup.report_if_backup_missing(file, directory)
    if is_full_backup_destination(file) or run_name:
        found = full_backup.verify_full_backup(file, directory, secrets, run_name, read=read, as_json=as_json)
    else:
        with scratch_folder(scratch_parent_folder(None)) if secrets.password else nullcontext(Path()) as scratch:
            key_file = key_file_for_backup_file(Path(file), secrets, scratch)
            found = verify_backup(Path(file), key_file)
        (print_json if as_json else _print_verified_backup)(found)
        if secrets.password and key_file is None:
            print_message(f"trilith: NoClusterKey: the password does not open {escape_for_terminal(file)}")
            sys.exit(CommandExit.INCOMPLETE)
    given = escape_for_terminal(str(secrets.key_file or "the cluster"))
    if lost := [key for key in found.named_keys if key.opens is False]:
        print_message(
            f"trilith: NoClusterKey: the encrypted objects need {describe_needed_cluster_keys(lost)}, "
            f"and {given} lacks it"
        )
        sys.exit(CommandExit.INCOMPLETE)
    if secrets.key_file and {key.opens for key in found.access_keys} == {False}:
        print_message(
            f"trilith: NoClusterKey: {given} decrypts no access key of this backup, so a restore would lose them all"
        )
        sys.exit(CommandExit.INCOMPLETE)


def _print_verified_backup(found: BackupContents) -> None:
    manifest = found.snapshot
    click.echo(f"cluster    {manifest.cluster_id}")
    click.echo(f"taken at   {_format_backup_time(manifest)}")
    click.echo(f"index      {manifest.index}, term {manifest.term}, level {manifest.level}")
    click.echo(f"revision   {manifest.revision}")
    click.echo(f"database   {human_bytes(manifest.size)}, blake3 {manifest.blake3}")
    click.echo(f"rows       {manifest.rows}, checksum {manifest.set_hash}")
    for kind, count in found.kinds.items():
        click.echo(f"  {kind:<16} {count}")
    for disk in found.disks:
        click.echo(
            f"disk       {disk.disk_id} of {escape_for_terminal(disk.node)}, zone {escape_for_terminal(disk.zone)}, "
            f"{disk.state}"
        )
    lost = [key for key in found.access_keys if key.opens is False]
    for key in lost[:KEYS_SHOWN_MAX]:
        click.echo(
            f"key        {escape_for_terminal(key.access_key)} of {escape_for_terminal(key.user)} cannot be decrypted "
            "by this cluster key"
        )
    if len(lost) > KEYS_SHOWN_MAX:
        click.echo(f"key        {len(lost) - KEYS_SHOWN_MAX} more cannot be decrypted; --json lists them")
    if found.named_keys:
        click.echo(
            f"encryption {plural(len(found.named_keys), 'key')}, encrypted with "
            f"{describe_needed_cluster_keys(found.named_keys)}"
        )
    for named in [named for named in found.named_keys if named.opens is False][:KEYS_SHOWN_MAX]:
        click.echo(f"encryption the key {named.name} and its objects cannot be decrypted by this cluster key")
    click.echo("verified: every byte and every row")


def _format_backup_time(manifest: Manifest) -> str:
    return datetime.fromtimestamp(manifest.date_ms / 1000, UTC).isoformat(timespec="milliseconds")
