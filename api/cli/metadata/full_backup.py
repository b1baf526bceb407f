"""Implements `trilith backup add`, `list`, `verify` and `remove` for full backups."""

import os
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

import click

from api.cli.metadata.password import LACKS_PASSWORD, adopt_given_password, secret_options
from api.cli.metadata.schedules import set_backup_schedule, validate_backup_schedule
from api.cli.options import dir_option, json_option, load_cluster_config, yes_option
from api.cli.output import confirm, format_table, print_json, print_message, progress_meter
from api.client.progress import escape_for_terminal
from api.host.backup.add import BackupResult, add_backup_run
from api.host.backup.destination import Destination, RunManifest
from api.host.backup.locks import Lock
from api.host.backup.mounts import shares_file_system_with_cluster
from api.host.backup.opening import (
    TARGET_PREFIX,
    backup_root_folder,
    canonical_destination,
    is_bucket_destination,
    open_destination,
    scratch_parent_folder,
)
from api.host.backup.passwords import NO_SECRETS, BackupSecrets, has_keys_of_run, opens_run
from api.host.backup.pruning import describe_unexpected_pruning
from api.host.backup.remove import RunRemovalResult, remove_backup_runs, runs_to_prune
from api.host.backup.termination import interrupted_by_sigterm
from api.host.backup.verify import report_backup_damage, report_missing_backup, verify_run_content
from api.host.backup.verify_metadata import (
    BackupContents,
    fetch_and_verify_metadata,
    format_run_time,
    print_damage,
    report_lost_objects,
)
from api.host.session import run_with_admin
from api.steward.backup_password import BackupPassword
from cluster.config import Config
from cluster.errors import Corrupt, Refused, TrilithError
from cluster.exit_codes import CommandExit
from cluster.linux import require_linux
from cluster.local.owner import act_as_cluster_owner
from cluster.log import log_only_errors
from cluster.text import human_bytes, plural
from metaraft.protocol.commands.backups import BackupSchedule, ForgetBackup

run_option = click.option(
    "--run", "run_name", metavar="RUN", help="Use this run of the full backup instead of the newest."
)


def run_full_backup(
    config: Config,
    text: str,
    keep: int,
    secrets: BackupSecrets,
    *,
    every_s: int | None,
    read: bool,
    force: bool,
    takes_over: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Run a full backup, print the result, and set up the schedule if `every_s` is given.

    Exit with INCOMPLETE if the run lacks objects or the cluster key, or if removing old runs or locking files failed.
    """
    log_only_errors()
    if schedule := BackupSchedule(every_s, keep) if every_s else None:
        validate_backup_schedule(config, text, schedule.every_s)
    if not yes and (
        pruning := describe_unexpected_pruning(config, text, keep, sets_schedule=bool(schedule), secrets=secrets)
    ):
        print_message(f"{escape_for_terminal(pruning)}.")
        confirm()
    password, problem = adopt_given_password(config, secrets.password)
    secrets = replace(secrets, password=password)
    with _print_resume_hint_on_interrupt(), progress_meter() as progress:
        added = add_backup_run(
            config,
            text,
            keep,
            schedule=schedule,
            read=read,
            force=force,
            takes_over=takes_over,
            secrets=secrets,
            progress=progress,
        )
    run = added.run
    if as_json:
        print_json(added)
    else:
        click.echo(
            f"saved run {run.name} to {added.destination}: {_format_run_size(run)}; sent {human_bytes(run.sent_bytes)}"
        )
        if added.removal is not None and added.removal != RunRemovalResult():
            _print_run_removal_result(added.removal)
    _print_remarks(config, added)
    if schedule:  # store the backup schedule a second time, in case storing it during the backup run failed
        set_backup_schedule(config, added.destination, schedule)
    if added.not_removed:
        print_message(f"the run is saved, but {escape_for_terminal(added.not_removed)}")
    if run.lost.objects:
        print_message(
            f"{report_lost_objects(run.lost)}, because they could not be read from any disk; `trilith check` shows why"
        )
    if problem := problem or ("" if added.has_keys else LACKS_PASSWORD):
        print_message(escape_for_terminal(problem))
    if run.lost.objects or added.not_removed or problem:
        sys.exit(CommandExit.INCOMPLETE)


def _print_remarks(config: Config, added: BackupResult) -> None:
    run, text = added.run, added.destination
    if run.mended_files:
        print_message(f"repaired {plural(run.mended_files, 'damaged file')}; the drive of the backup may be failing")
    if added.damaged_runs:
        print_message(f"these earlier runs cannot be restored in full: {', '.join(added.damaged_runs)}")
    is_folder = not is_bucket_destination(text)
    if added.is_key_new and is_folder and shares_file_system_with_cluster(config, backup_root_folder(text)):
        print_message("warning: the backup shares a drive with the cluster, and would be lost with that drive")
    if added.is_key_new and added.has_keys and (password := BackupPassword.of_cluster(config)):
        print_message(f"A restore needs this backup and the {password.source} password. Keep that password elsewhere.")


@contextmanager
def _print_resume_hint_on_interrupt() -> Iterator[None]:
    try:
        with interrupted_by_sigterm():
            yield
    except KeyboardInterrupt:
        print_message("The backup is not finished. Run the same command again to resume it.")
        raise


def read_backup_run_manifests(
    text: str, directory: str | None, secrets: BackupSecrets
) -> tuple[list[RunManifest], bool]:
    """Return the manifests of a full backup's readable runs (a run is one execution of the backup), and whether all
    runs were readable. Print the error for each unreadable run."""
    unreadable: dict[str, Corrupt | Refused] = {}
    with open_backup(text, directory, secrets) as destination:
        runs = destination.list_runs(unreadable)
    for _, error in sorted(unreadable.items()):
        print_message(f"trilith: {error.code}: {escape_for_terminal(error.message)}")
    return runs, not unreadable


def print_backup_runs(runs: list[RunManifest]) -> None:
    rows = [["run", "taken at", "content", "sent", "lost objects", "cluster"]]
    for run in runs:
        sizes = human_bytes(run.content_bytes), human_bytes(run.sent_bytes)
        lost = "damaged" if run.damage else str(run.lost.objects)
        rows.append([run.name, format_run_time(run), *sizes, lost, run.metadata.cluster_id])
    click.echo(format_table(rows))


def verify_full_backup(
    text: str, directory: str | None, secrets: BackupSecrets, run_name: str | None, *, read: bool, as_json: bool
) -> BackupContents:
    """Verify a run of a full backup and print the result.

    Exit with INCOMPLETE if anything is missing or damaged, or if a restore would not get the run's cluster key.
    """
    with open_backup(text, directory, secrets, reports_damage=True) as destination:
        run = destination.choose_backup_run(run_name)
        with Lock(destination.store, exclusive=False).held(if_writable=True):
            file, _, found = fetch_and_verify_metadata(destination, run)
            has_keys = has_keys_of_run(destination, run)
            verdict = verify_run_content(destination, run, file, read=read)
        if secrets.key_file or secrets.password:
            is_open, given = opens_run(destination, run, secrets), secrets.key_file or "the password"
            key_problem = "" if is_open else f"{given} does not give the cluster key of this run"
        elif has_keys:
            key_problem = ""
        else:
            key_problem = (
                "the backup lacks the cluster key of this run; set a password with `trilith backup password`, "
                "or check your copy of the key with --cluster-key-file"
            )
    if as_json:
        print_json(verdict)
    else:
        click.echo(
            f"run {run.name} of cluster {run.metadata.cluster_id}, {format_run_time(run)}: {_format_run_size(run)}"
        )
    print_damage(verdict)
    again = f"trilith backup add {shlex.quote(text)} --read"
    if verdict.lost.objects:
        print_message(f"{report_lost_objects(verdict.lost)}; `{again}` sends again what the cluster still has")
    elif verdict.damaged:
        print_message(f"all objects can be restored; `{again}` repairs these files")
    if key_problem:
        print_message(f"trilith: NoClusterKey: {escape_for_terminal(key_problem)}")
    if verdict.lost.objects or verdict.damaged or key_problem:
        sys.exit(CommandExit.INCOMPLETE)
    if not as_json:
        click.echo(
            "verified: every byte"
            if read
            else "verified: the metadata, and that all chunks exist; use --read to verify the chunks' contents too"
        )
    return found


@click.command(short_help="Remove runs of a full backup, and free their space.")
@click.argument("text", metavar="DESTINATION")
@click.argument("names", metavar="[RUN]...", nargs=-1)
@click.option("--keep", type=click.IntRange(1), metavar="N", help="Remove all but the newest N runs of each cluster.")
@dir_option()
@secret_options
@yes_option
@json_option
def remove(
    text: str,
    names: tuple[str, ...],
    keep: int | None,
    directory: str | None,
    secrets: BackupSecrets,
    yes: bool,
    as_json: bool,
) -> None:
    """Remove runs from the full backup in DESTINATION, and free the space that no other run needs.

    Without a RUN or --keep, this only frees the space that interrupted commands have left behind.
    """
    require_linux()
    if names and keep:
        raise click.UsageError("give either runs or --keep, not both")
    with open_backup(text, directory, secrets) as destination:
        destination.require_runs_exist(names)
        runs = destination.list_runs({})
    newest = {run.metadata.cluster_id: run.name for run in runs}
    chosen = (
        [name for cluster_id in newest for name in runs_to_prune(runs, cluster_id, keep)] if keep else sorted({*names})
    )
    if chosen and not yes:
        print_message(f"To be removed permanently: {', '.join(chosen)}")
        confirm("nothing was removed")
    with open_backup(text, directory, secrets) as destination:
        try:
            removal = remove_backup_runs(destination, chosen)
        finally:
            gone = {*chosen} - {*destination.run_names()}
            if clusters := {cluster_id for cluster_id, name in newest.items() if name in gone}:
                _forget_last_backup(destination.name, directory, clusters)
    if as_json:
        print_json(removal)
    else:
        _print_run_removal_result(removal)
    if removal.locked:
        sys.exit(CommandExit.INCOMPLETE)


def _forget_last_backup(name: str, directory: str | None, cluster_ids: set[str]) -> None:
    """Make the cluster forget its last backup to this destination, so that its status does not show a removed run."""
    try:
        if (config := load_cluster_config(directory)).cluster_id in cluster_ids:
            run_with_admin(config, lambda admin: admin.meta.commit(ForgetBackup(name)), quiet=True)
    except TrilithError as error:
        print_message(
            "warning: the cluster's status may still show the removed run as its last backup: "
            f"{escape_for_terminal(error.message)}"
        )


def _format_run_size(run: RunManifest) -> str:
    return f"{human_bytes(run.content_bytes)} of content, {human_bytes(run.metadata.size)} of metadata"


def _print_run_removal_result(removal: RunRemovalResult) -> None:
    click.echo(f"removed {plural(len(removal.removed), 'run')}, and freed {human_bytes(removal.freed_bytes)}")
    if removal.locked or removal.locked_bytes:
        what = f"{plural(len(removal.locked), 'run')} and {human_bytes(removal.locked_bytes)} of unreferenced data"
        print_message(f"the destination refuses to delete {what}, because of object lock or missing permissions")


def report_if_backup_missing(text: str, directory: str | None) -> None:
    """If the backup destination has no runs, report that to the cluster that runs on this host. Errors are ignored."""
    with suppress(TrilithError, OSError):
        if is_bucket_destination(text):
            with open_backup(text, directory, NO_SECRETS) as destination:
                has_runs = bool(destination.run_names())
        else:
            has_runs = (runs := backup_root_folder(text) / "runs").exists() and any(runs.iterdir())
        if not has_runs:
            log_only_errors()
            report_missing_backup(canonical_destination(text), load_cluster_config(directory))


@contextmanager
def open_backup(
    text: str,
    directory: str | None,
    secrets: BackupSecrets,
    *,
    needs_key: bool = False,
    reports_damage: bool = False,
    shows_progress: bool = True,
) -> Iterator[Destination]:
    """Open an existing full backup, and yield its Destination.

    A cluster is contacted only if `directory` is given, or if a target or the cluster key is needed. With
    `reports_damage`, any damage that the caller finds is recorded for the next run and reported to the cluster.
    """
    log_only_errors()
    if not is_bucket_destination(text) and not backup_root_folder(text).is_dir():
        raise Refused("NoSuchRun", f"{text} has no full backup; its drive may not be mounted", detail={"status": "404"})
    config = None
    if directory is not None or text.startswith(TARGET_PREFIX):
        config = load_cluster_config(directory)
    elif (needs_key or is_bucket_destination(text)) and secrets.key_file is None:
        # Ignore errors: if no cluster is found, `open_destination` reports which secret is needed.
        with suppress(TrilithError, OSError):
            config = load_cluster_config(None)
    # Scheduled backups run as an ordinary user and must be able to use the backup's files, so do not create those files
    # as root.
    if config is None and not is_bucket_destination(text) and os.geteuid() == 0:
        act_as_cluster_owner(backup_root_folder(text))
    secrets = replace(secrets, tries_root=needs_key or is_bucket_destination(text), asks=is_bucket_destination(text))
    with (
        progress_meter(quiet=not shows_progress) as progress,
        open_destination(text, scratch_parent_folder(config), config, secrets, progress) as destination,
    ):
        try:
            yield destination
        finally:
            if reports_damage and destination.damaged and not report_backup_damage(destination, config):
                print_message(
                    "warning: the damage was not reported to a cluster; give --dir to make it appear in that "
                    "cluster's status immediately"
                )
