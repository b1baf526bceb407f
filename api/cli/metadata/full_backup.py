"""What `trilith backup add`, `list`, `verify` and `remove` do with full backups."""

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
    help="A cluster.key for a full backup, if the cluster is gone or lacks that key.",
)
run_option = click.option("--run", "run_name", metavar="RUN", help="This run of a full backup, not the newest.")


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
    """Make a run, print it, and schedule additional ones. Ends the command if the run lacks objects, or its upkeep has
    failed."""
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
        say(f"mended {plural(run.mended_files, 'damaged file')}; the drive of the backup may be failing")
    if added.damaged_runs:
        say(f"these earlier runs cannot be restored in full: {', '.join(added.damaged_runs)}")
    if added.is_key_new:
        if not is_remote(text) and is_beside_data(config, root_folder(text)):
            say("warning: the backup shares a drive with the cluster, and would be lost with that drive")
        need = "nothing can be restored" if is_remote(text) else "keys and encrypted objects cannot be restored"
        say(f"Keep a copy of {config.shown(config.identity.cluster_key)} apart from this site and from the backup.")
        say(f"The backup does not contain it, and without it {need}.")
    if schedule:  # a cluster whose drives took no writes has not stored it yet
        set_schedule(config, added.destination, schedule)
    if added.not_removed:
        say(f"the run is saved, but {shown(added.not_removed)}")
    if run.lost.objects:
        say(f"{name_loss(run.lost)}, because no disk has served them; `trilith check` shows why")
    if run.lost.objects or added.not_removed:
        sys.exit(CommandExit.INCOMPLETE)


@contextmanager
def _interruptible() -> Iterator[None]:
    try:
        with interrupted_by_sigterm():
            yield
    except KeyboardInterrupt:
        say("The backup is not finished. The same command continues it.")
        raise


def read_runs(text: str, directory: str | None, key_file: Path | None) -> tuple[list[Run], bool]:
    """The runs of a destination, and whether those are all. Prints why others cannot be read."""
    unreadable: dict[str, Corrupt | Refused] = {}
    with open_backup(text, directory, key_file) as destination:
        runs = destination.runs(unreadable)
    for _, error in sorted(unreadable.items()):
        say(f"trilith: {error.code}: {shown(error.message)}")
    return runs, not unreadable


def print_runs(runs: list[Run]) -> None:
    rows = [["run", "state of", "content", "sent", "lost objects", "cluster"]]
    for run in runs:
        sizes = human_bytes(run.content_bytes), human_bytes(run.sent_bytes)
        lost = "damaged" if run.damage else str(run.lost.objects)
        rows.append([run.name, when(run), *sizes, lost, run.metadata.cluster_id])
    click.echo(table(rows))


def verify(
    text: str, directory: str | None, key_file: Path | None, run_name: str | None, *, read: bool, as_json: bool
) -> Verified:
    """Verify a run and print the result. Ends the command if anything is missing or damaged, or if `key_file` lacks
    the cluster key of the run."""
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
        say(f"all objects can be restored; `{again}` mends these files")
    if is_wrong_key:
        lost = "a restore with that file would lose access keys and encrypted objects"
        say(f"trilith: NoClusterKey: {shown(str(key_file))} lacks the cluster key of this run, so {lost}")
    if verdict.lost.objects or verdict.damaged or is_wrong_key:
        sys.exit(CommandExit.INCOMPLETE)
    if not as_json:
        click.echo(
            "verified: every byte" if read else "verified: the metadata; all chunks exist, and --read reads them"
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

    Without a RUN or --keep, this only frees what interrupted commands have left.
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
        say(f"To be removed for good: {', '.join(chosen)}")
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
    """Keep the status from naming a run that is gone."""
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
        what = f"{plural(len(removal.locked), 'run')} and {human_bytes(removal.locked_bytes)} that no run needs"
        say(f"the destination refuses to delete {what}, by object lock or for lack of the right")


def note_if_gone(text: str, directory: str | None) -> None:
    """Tell the cluster, if one runs here, that a destination has no run."""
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
    """An existing destination. A cluster is used if it is named, or needed for a target or for its key. With `reports`,
    the next run and the cluster learn of the damage that the block has found."""
    quiet()
    if not is_remote(text) and not root_folder(text).is_dir():
        raise Refused("NoSuchRun", f"{text} has no full backup; its drive may not be mounted", detail={"status": "404"})
    config = None
    if directory is not None or text.startswith(TARGET):
        config = config_of(directory)
    elif (needs_key or is_remote(text)) and key_file is None:
        with suppress(TrilithError, OSError):  # `open_destination` asks for the key
            config = config_of(None)
    if config is None and not is_remote(text) and os.geteuid() == 0:  # the files must stay usable for the schedule
        act_as_owner(root_folder(text))
    with (
        meter(quiet=not shows_progress) as progress,
        open_destination(text, scratch_parent(config), config, key_file, progress) as destination,
    ):
        try:
            yield destination
        finally:
            if reports and destination.damaged and not report_damage(destination, config):
                say("warning: no cluster was told about the damage; with --dir, its status shows the damage at once")
