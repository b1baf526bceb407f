"""Implements `trilith backup add`, `list`, `verify` and `remove` for full backups."""

import os
import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import click

from api.cli.metadata.schedules import check_schedule, set_schedule
from api.cli.options import config_of, dir_option, json_option, yes_option
from api.cli.output import confirm, meter, print_json, say, table
from api.client.progress import shown
from api.host.backup.add import add_run
from api.host.backup.destination import Destination, Run
from api.host.backup.locks import Lock
from api.host.backup.mounts import is_beside_data
from api.host.backup.opening import TARGET, canonical, is_remote, open_destination, root_folder, scratch_parent
from api.host.backup.remove import Removal, remove_runs, surplus
from api.host.backup.termination import interrupted_by_sigterm
from api.host.backup.verified import Verified, fetch_verified, key_file_opens, name_loss, say_damage, when
from api.host.backup.verify import report_absence, report_damage, verify_content
from api.host.session import administer
from cluster.config import Config
from cluster.errors import Corrupt, Refused, TrilithError
from cluster.exit_codes import CommandExit
from cluster.linux import require_linux
from cluster.local.owner import act_as_owner
from cluster.log import quiet
from cluster.text import human_bytes, plural
from metaraft.protocol.commands.backups import BackupSchedule, ForgetBackup

key_option = click.option(
    "--cluster-key-file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The cluster.key of the full backup. Needed if the cluster is gone or does not have that key.",
)
run_option = click.option(
    "--run", "run_name", metavar="RUN", help="Use this run of the full backup instead of the newest."
)


def add(
    config: Config,
    text: str,
    keep: int,
    key_file: Path | None,
    *,
    every_s: int | None,
    read: bool,
    force: bool,
    as_json: bool,
) -> None:
    """Run a full backup, print the result, and set up the schedule if `every_s` is given.

    Exit with INCOMPLETE if objects are missing from the run, or if removing old runs or locking files failed.
    """
    quiet()
    if schedule := BackupSchedule(every_s, keep) if every_s else None:
        check_schedule(config, text, schedule.every_s)
    with _interruptible(), meter() as progress:
        added = add_run(
            config, text, keep, schedule=schedule, read=read, force=force, key_file=key_file, progress=progress
        )
    run = added.run
    if as_json:
        print_json(added)
    else:
        click.echo(f"saved run {run.name} to {added.destination}: {_size(run)}; sent {human_bytes(run.sent_bytes)}")
        if added.removal is not None and added.removal != Removal():
            _print_removal(added.removal)
    if run.mended_files:
        say(f"repaired {plural(run.mended_files, 'damaged file')}; the drive of the backup may be failing")
    if added.damaged_runs:
        say(f"these earlier runs cannot be restored in full: {', '.join(added.damaged_runs)}")
    if added.is_key_new:
        if not is_remote(text) and is_beside_data(config, root_folder(text)):
            say("warning: the backup shares a drive with the cluster, and would be lost with that drive")
        need = "nothing can be restored" if is_remote(text) else "keys and encrypted objects cannot be restored"
        say(f"Keep a copy of {config.shown(config.identity.cluster_key)} off-site, and separate from the backup.")
        say(f"The backup does not contain it, and without it {need}.")
    if schedule:  # set again here, in case the cluster could not store the schedule during the run
        set_schedule(config, added.destination, schedule)
    if added.not_removed:
        say(f"the run is saved, but {shown(added.not_removed)}")
    if run.lost.objects:
        say(f"{name_loss(run.lost)}, because they could not be read from any disk; `trilith check` shows why")
    if run.lost.objects or added.not_removed:
        sys.exit(CommandExit.INCOMPLETE)


@contextmanager
def _interruptible() -> Iterator[None]:
    try:
        with interrupted_by_sigterm():
            yield
    except KeyboardInterrupt:
        say("The backup is not finished. Run the same command again to resume it.")
        raise


def read_runs(text: str, directory: str | None, key_file: Path | None) -> tuple[list[Run], bool]:
    """Return the readable runs of a full backup, and whether all runs were readable. Print the error for each
    unreadable run."""
    unreadable: dict[str, Corrupt | Refused] = {}
    with open_backup(text, directory, key_file) as destination:
        runs = destination.runs(unreadable)
    for _, error in sorted(unreadable.items()):
        say(f"trilith: {error.code}: {shown(error.message)}")
    return runs, not unreadable


def print_runs(runs: list[Run]) -> None:
    rows = [["run", "taken at", "content", "sent", "lost objects", "cluster"]]
    for run in runs:
        sizes = human_bytes(run.content_bytes), human_bytes(run.sent_bytes)
        lost = "damaged" if run.damage else str(run.lost.objects)
        rows.append([run.name, when(run), *sizes, lost, run.metadata.cluster_id])
    click.echo(table(rows))


def verify(
    text: str, directory: str | None, key_file: Path | None, run_name: str | None, *, read: bool, as_json: bool
) -> Verified:
    """Verify a run of a full backup and print the result.

    Exit with INCOMPLETE if anything is missing or damaged, or if `key_file` does not contain the run's cluster key.
    """
    with open_backup(text, directory, key_file, reports=True) as destination:
        run = destination.choose(run_name)
        with Lock(destination.store, exclusive=False).held(if_writable=True):
            file, _, found = fetch_verified(destination, run)
            verdict = verify_content(destination, run, file, read=read)
        is_wrong_key = key_file is not None and not key_file_opens(destination, run, key_file)
    if as_json:
        print_json(verdict)
    else:
        click.echo(f"run {run.name} of cluster {run.metadata.cluster_id}, {when(run)}: {_size(run)}")
    say_damage(verdict)
    again = f"trilith backup add {shlex.quote(text)} --full --read"
    if verdict.lost.objects:
        say(f"{name_loss(verdict.lost)}; `{again}` sends again what the cluster still has")
    elif verdict.damaged:
        say(f"all objects can be restored; `{again}` repairs these files")
    if is_wrong_key:
        lost = "a restore with that file would lose access keys and encrypted objects"
        say(f"trilith: NoClusterKey: {shown(str(key_file))} lacks the cluster key of this run, so {lost}")
    if verdict.lost.objects or verdict.damaged or is_wrong_key:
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
@key_option
@yes_option
@json_option
def remove(
    text: str,
    names: tuple[str, ...],
    keep: int | None,
    directory: str | None,
    cluster_key_file: Path | None,
    yes: bool,
    as_json: bool,
) -> None:
    """Remove runs from the full backup in DESTINATION, and free the space that no other run needs.

    Without a RUN or --keep, this only frees the space that interrupted commands have left behind.
    """
    require_linux()
    if names and keep:
        raise click.UsageError("give either runs or --keep")
    with open_backup(text, directory, cluster_key_file) as destination:
        destination.require_runs(names)
        runs = destination.runs({})
    newest = {run.metadata.cluster_id: run.name for run in runs}
    chosen = [name for cluster_id in newest for name in surplus(runs, cluster_id, keep)] if keep else sorted({*names})
    if chosen and not yes:
        say(f"To be removed permanently: {', '.join(chosen)}")
        confirm("nothing was removed")
    with open_backup(text, directory, cluster_key_file) as destination:
        try:
            removal = remove_runs(destination, chosen)
        finally:
            gone = {*chosen} - {*destination.run_names()}
            if clusters := {cluster_id for cluster_id, name in newest.items() if name in gone}:
                _forget(destination.name, directory, clusters)
    if as_json:
        print_json(removal)
    else:
        _print_removal(removal)
    if removal.locked:
        sys.exit(CommandExit.INCOMPLETE)


def _forget(name: str, directory: str | None, cluster_ids: set[str]) -> None:
    """Make the cluster forget its last backup to this destination, so that its status does not show a removed run."""
    try:
        if (config := config_of(directory)).cluster_id in cluster_ids:
            administer(config, lambda admin: admin.meta.commit(ForgetBackup(name)), quiet=True)
    except TrilithError as error:
        say(f"warning: the cluster's status may still show the removed run as its last backup: {shown(error.message)}")


def _size(run: Run) -> str:
    return f"{human_bytes(run.content_bytes)} of content, {human_bytes(run.metadata.size)} of metadata"


def _print_removal(removal: Removal) -> None:
    click.echo(f"removed {plural(len(removal.removed), 'run')}, and freed {human_bytes(removal.freed_bytes)}")
    if removal.locked or removal.locked_bytes:
        what = f"{plural(len(removal.locked), 'run')} and {human_bytes(removal.locked_bytes)} of unreferenced data"
        say(f"the destination refuses to delete {what}, because of object lock or missing permissions")


def note_if_gone(text: str, directory: str | None) -> None:
    """If the backup destination has no runs, report that to the cluster that runs on this host. Errors are ignored."""
    with suppress(TrilithError, OSError):
        if is_remote(text):
            with open_backup(text, directory, None) as destination:
                has_runs = bool(destination.run_names())
        else:
            has_runs = (runs := root_folder(text) / "runs").exists() and any(runs.iterdir())
        if not has_runs:
            quiet()
            report_absence(canonical(text), config_of(directory))


@contextmanager
def open_backup(
    text: str,
    directory: str | None,
    key_file: Path | None,
    *,
    needs_key: bool = False,
    reports: bool = False,
    shows_progress: bool = True,
) -> Iterator[Destination]:
    """Open an existing full backup, and yield its Destination.

    A cluster is contacted only if `directory` is given, or if a target or the cluster key is needed. With `reports`,
    any damage that the caller finds is recorded for the next run and reported to the cluster.
    """
    quiet()
    if not is_remote(text) and not root_folder(text).is_dir():
        raise Refused("NoSuchRun", f"{text} has no full backup; its drive may not be mounted", detail={"status": "404"})
    config = None
    if directory is not None or text.startswith(TARGET):
        config = config_of(directory)
    elif (needs_key or is_remote(text)) and key_file is None:
        # Without a cluster, `open_destination` reports that the key file is needed.
        with suppress(TrilithError, OSError):
            config = config_of(None)
    # Scheduled backups must still be able to use the files, so do not create them as root.
    if config is None and not is_remote(text) and os.geteuid() == 0:
        act_as_owner(root_folder(text))
    with (
        meter(quiet=not shows_progress) as progress,
        open_destination(text, scratch_parent(config), config, key_file, progress) as destination,
    ):
        try:
            yield destination
        finally:
            if reports and destination.damaged and not report_damage(destination, config):
                say(
                    "warning: the damage was not reported to a cluster; give --dir to make it appear in that "
                    "cluster's status immediately"
                )
