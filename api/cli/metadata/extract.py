"""`trilith backup ls` and `trilith backup get`: list and restore individual objects, folders and buckets from a full
backup."""

import sys
from pathlib import Path

import click

from api.cli.metadata.backup import list_backups
from api.cli.metadata.full_backup import open_backup, run_option
from api.cli.metadata.password import secret_options
from api.cli.options import (
    BUCKET,
    TEXT,
    allow_public_option,
    dir_option,
    json_option,
    load_cluster_config,
    partial_name_option,
    version_option,
)
from api.cli.output import print_json, print_message
from api.client.encryption import read_customer_key
from api.client.names import parse_name, parse_name_with_key
from api.client.progress import escape_for_terminal
from api.host.backup.locks import Lock
from api.host.backup.objects import BackupRunReader, open_backup_run
from api.host.backup.passwords import BackupSecrets
from api.host.backup.to_bucket import restore_into_bucket
from api.host.backup.to_folder import restore_to_folder
from api.operator.admin.schema import Extracted, SavedObject
from api.runtime.http.timestamps import iso_time
from api.runtime.http.version_ids import version_id_of
from cluster.errors import Refused
from cluster.exit_codes import CommandExit
from cluster.linux import require_linux
from cluster.text import human_bytes, plural
from trilith._client.names import Name

_EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
_EARLIER_VERSION_HINT = (
    "--run chooses an earlier run, and `trilith backup ls --versions` shows the ids for --version-id"
)


@click.command(short_help="List the buckets and objects in a full backup.")
@click.argument("text", default=".", metavar="BACKUP")
@click.argument("name", required=False, type=TEXT, metavar="[BUCKET[/PREFIX]]")
@run_option
@click.option(
    "-r", "--recursive", is_flag=True, help="List all keys below the prefix, instead of grouping them into folders."
)
@click.option("--versions", is_flag=True, help="List all versions and delete markers below the prefix.")
@partial_name_option
@dir_option()
@secret_options
@json_option
def ls(
    text: str,
    name: str | None,
    run_name: str | None,
    recursive: bool,
    versions: bool,
    is_partial: bool,
    directory: str | None,
    secrets: BackupSecrets,
    as_json: bool,
) -> None:
    """List the objects in the newest run of a full BACKUP. Without a BUCKET, list the runs and the buckets.

    This works without a cluster.
    """
    require_linux()

    def buckets(newest: str) -> list[str]:
        with (
            open_backup(text, directory, secrets) as destination,
            open_backup_run(destination, run_name or newest) as saved,
        ):
            return saved.buckets()

    if name is None:
        list_backups(text, directory, secrets, as_json=as_json, buckets_of=buckets)
        return
    with (
        open_backup(text, directory, secrets, shows_progress=False) as destination,
        open_backup_run(destination, run_name) as saved,
    ):
        where = parse_name(name, is_partial=is_partial)
        entries = saved.select_objects(where, "" if recursive else "/")
        if versions:
            entries = (
                SavedObject(one.key, one.size, iso_time(one.created_ms), version_id_of(one), one.delete_marker)
                for one in saved.select_versions(where)
            )
        if as_json:
            print_json({"run": saved.run.name, "entries": [*entries]})
            return
        for one in entries:
            size = "deleted" if one.delete_marker else "folder" if one.size is None else human_bytes(one.size)
            click.echo(
                f"{one.created:<24}  {size:>10}  {f'{one.version_id:<32}  ' * versions}{escape_for_terminal(one.key)}"
            )


@click.command(short_help="Restore objects from a full backup, as files or into a bucket.")
@click.argument("text", metavar="BACKUP")
@click.argument("source", type=TEXT, metavar="BUCKET[/PREFIX]")
@click.argument("folder", required=False, metavar="[FOLDER]")
@click.option(
    "--into", type=BUCKET, help="Restore into this bucket of the running cluster. The bucket is created if needed."
)
@run_option
@partial_name_option
@version_option("Only this version of the key.")
@click.option("--overwrite", is_flag=True, help="Also replace newer files, and objects that differ.")
@allow_public_option
@click.option(
    "--customer-key", type=_EXISTING_FILE, help="File with your own key of the objects (SSE-C), for a FOLDER."
)
@dir_option()
@secret_options
@json_option
def get(
    text: str,
    source: str,
    folder: str | None,
    into: str | None,
    run_name: str | None,
    is_partial: bool,
    version: str | None,
    overwrite: bool,
    allow_public: bool,
    customer_key: Path | None,
    directory: str | None,
    secrets: BackupSecrets,
    as_json: bool,
) -> None:
    """Restore one key, or else the folder with that name, from the newest run of a full BACKUP.

    With a FOLDER, the current objects are written as files, and no cluster is needed; `-` prints one object. With
    --into, the objects are restored with their versions, version ids and dates. Newer files and objects are kept, and
    the command lists them.

    A missing bucket gets its policy and object lock back only under its original name. A bucket without versioning gets
    only the current versions, and one without object lock loses their locks. A default retention is not applied. A
    restored version becomes the newest of its key, so an old version is skipped if the bucket has a later one. So is an
    object that a lifecycle rule would expire within a day.

    Exit codes: 3 the run has no such key; 8 some objects failed, or none was restored because all differ from the
    existing ones.
    """
    require_linux()
    if bool(folder) == bool(into) or "/" in (into or ""):
        raise click.UsageError("give either a FOLDER, or --into and the name of a bucket")
    is_single = version is not None or folder == "-"
    if is_single and is_partial:
        raise click.UsageError("--partial-name selects several objects, so it excludes --version-id and -")
    name = parse_name_with_key(source, version) if is_single else parse_name(source, is_partial=is_partial)
    key = None if customer_key is None else read_customer_key(customer_key)
    config = load_cluster_config(directory) if into else None
    with (
        open_backup(
            text, config.base if config else directory, secrets, needs_key=True, reports_damage=True
        ) as destination,
        Lock(destination.store, exclusive=False).held(if_writable=True),
        open_backup_run(destination, run_name) as saved,
    ):
        if folder == "-":
            _write_object_to_stdout(saved, name, key)
            return
        if config and into:
            done = restore_into_bucket(config, saved, name, into, overwrite=overwrite, allow_public=allow_public)
        else:
            done = restore_to_folder(saved, name, Path(folder or ""), overwrite=overwrite, customer_key=key)
    if done.deleted and not (done.restored or done.present or done.newer or done.failed or done.versions):
        raise _not_in_backup_error(name, done.run)
    (print_json if as_json else _print_extraction_result)(done)
    if done.failed or (done.newer and not done.restored and not done.present):
        sys.exit(CommandExit.INCOMPLETE)


def _not_in_backup_error(name: Name, run: str) -> Refused:
    return Refused(
        "NotInBackup",
        f"{name} is not a current object in the run {run}; {_EARLIER_VERSION_HINT}",
        detail={"status": "404"},
    )


def _write_object_to_stdout(saved: BackupRunReader, name: Name, customer_key: bytes | None) -> None:
    listed = next(saved.matching_versions(name))[0]
    if listed.key != name.key or listed.delete_marker:
        raise _not_in_backup_error(name, saved.run.name)
    sys.stdout.buffer.writelines(saved.read_content(saved.version(name.bucket, listed), customer_key))
    sys.stdout.buffer.flush()


def _print_extraction_result(done: Extracted) -> None:
    for key in done.newer_keys:
        print_message(f"kept, because it differs from the backup: {escape_for_terminal(key)}")
    for one in done.failures:
        print_message(escape_for_terminal(f"failed: {one.key}: {one.code}: {one.message}"))
    others = (
        (done.present, "already present"),
        (done.deleted, "already deleted when the backup was made"),
        (done.newer, "kept because they differ (--overwrite replaces them)"),
        (done.failed, "failed"),
    )
    rest = "".join(f"; {count:,} {what}" for count, what in others if count)
    rest += f"; {plural(done.left_out, 'previous version')} left out" * bool(done.left_out)
    written = f"{plural(done.versions, 'version')}, {human_bytes(done.size)}"
    if done.restored and not done.versions:
        written = "no version had to be written"
    click.echo(f"restored {plural(done.restored, 'object')} ({written}) from the run {done.run}{rest}")
    for notice in done.notes:
        print_message(escape_for_terminal(notice))
