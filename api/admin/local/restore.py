"""`trilith backup restore` for a full backup: verifies it, creates a cluster, starts that, and stores the content.

The same command continues after a kill. Until the content is in place, the status names that command.
"""

import shlex
import subprocess
import sys
import time
from contextlib import redirect_stdout
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import click
import msgspec

from api.admin.check.consistency import check_consistency
from api.admin.check.text import SHOWN_MAX, name_of
from api.admin.session import administer
from api.backup.destination import Destination, Run
from api.backup.fill import fill_from
from api.backup.locks import Lock
from api.backup.opening import canonical, open_destination, remove_abandoned_scratch
from api.backup.verified import check_named_keys, say_lost_keys
from api.backup.verify import verify_content
from api.cli.metadata.full_backup import fetch_verified, name_loss, say_damage, when
from api.cli.output import meter, print_json, say
from api.host.foreground import READY_S
from api.host.run import start_detached, stop_cluster
from cluster.config import FILE_NAME, Config, Identity, load
from cluster.disk import free_bytes
from cluster.errors import Corrupt, Refused, Unavailable, suppress_refused
from cluster.exit_codes import CommandExit
from cluster.identity import read_cluster_keys, write_cluster_keys
from cluster.local.api_processes import note_automatic
from cluster.local.create import Origin, Shape, create
from cluster.local.endpoints import ENDPOINTS_FILE, read_endpoints
from cluster.local.restored import Restored, Snapshot, note_restoring, restored_run, restoring_from
from cluster.local.setup import unpack_setup
from cluster.local.supervisor import RUN_NAME, live_config, locked
from cluster.local.takeover import outer_folder
from cluster.log import quiet
from cluster.text import human_bytes, plural
from cluster.work_folder import COPY_FILE, is_supervised, live_folder
from metaraft.backup.backup_file import read_setup


@dataclass(frozen=True)
class FullRestore:
    """The options of one restore from `source` into `folder`. The cluster of a server runs only during the restore, on
    free ports."""

    source: str
    folder: Path
    shape: Shape
    key_file: Path | None
    credentials_file: Path | None
    run_name: str | None
    read: bool
    lose_chunks: bool
    lose_encrypted: bool
    hosts_first: bool
    is_server: bool

    def run(self, *, as_json: bool) -> None:
        """Ends the command with INCOMPLETE unless every object has its content."""
        quiet()
        folder, where = self.folder, shlex.quote(str(self.folder))
        for parent in folder.parents:  # an earlier attempt began before the folder existed
            remove_abandoned_scratch(parent)
        if not (folder / FILE_NAME).exists():
            try:
                self._create()
            except KeyboardInterrupt:
                say("The restore is not finished. The same command continues it")
                raise
        run = restored_run(folder)
        if not restoring_from(folder):
            advice = f"`trilith backup check {where} --repair --from {self._source}` brings back its lost chunks"
            raise Refused(
                "ClusterExists", f"{folder} has {'a finished restore' if run else 'a cluster'} already; {advice}"
            )
        if self.run_name not in (None, run):
            raise Refused("ClusterExists", f"{folder} has an unfinished restore of the run {run}")
        # A server that runs by itself stays. Only `trilith server` writes that file.
        stops = self.is_server and not (is_supervised(live_folder(folder)) and (folder / COPY_FILE).exists())
        try:
            _start(folder, {"port": 0, "admin_port": 0} if self.is_server else {})
            if self.hosts_first:
                say(f"The cluster runs without its content. Let the other hosts join: trilith host add --dir {where}")
                sys.exit(CommandExit.INCOMPLETE)
            self._fill(live_config(folder), run, as_json=as_json)
        finally:
            if stops:
                with redirect_stdout(sys.stderr):
                    stop_cluster(folder)
            if restoring_from(live_folder(folder)):
                goal = f"--server {self._volumes}" if self.is_server else where
                say(f"The restore is not finished. This continues it: trilith backup restore {self._source} {goal}")
            elif stops:
                say(f"Start the server with its usual options and variables: trilith server {self._volumes}")
                say(f"Backups, replication, expiry and the freeing of space wait for: trilith resume --dir {where}")

    @property
    def _volumes(self) -> str:
        config = load(self.folder / FILE_NAME)
        folders = (outer_folder(config.path(node.directory).parent) for node in config.chunkd)
        return shlex.join(map(str, dict.fromkeys(folders)))

    @property
    def _source(self) -> str:
        return shlex.quote(canonical(self.source))

    def _create(self) -> None:
        with (
            meter() as progress,
            open_destination(self.source, _existing(self.folder), None, self.key_file, progress) as destination,
        ):
            run = destination.choose(self.run_name)
            self._require_room(run)
            with Lock(destination.store, exclusive=False).held(if_writable=True):
                file, key_file, found = fetch_verified(destination, run)
                check_named_keys(found, self.key_file, may_lose=self.lose_encrypted)
                self._require_content(destination, run, file)
            progress.start("creating the cluster", None)
            with locked(self.folder / RUN_NAME):
                own_file = self.folder / Identity().cluster_key
                if key_file is not None and own_file.exists() and read_cluster_keys(own_file) == destination.own_keys:
                    write_cluster_keys(own_file, read_cluster_keys(key_file))  # it gains the run's former keys
                note_restoring(self.folder, destination.name)
                facts = Restored(msgspec.convert(found.snapshot, Snapshot, from_attributes=True), (), run.name)
                origin = Origin(file, facts, key_file, self.credentials_file, unpack_setup(read_setup(file)))
                made = create(self.folder, self.shape, origin)
                if self.is_server and len(made.chunkd) > 1:
                    note_automatic(made, len(made.api))
        say_lost_keys([key for key in found.access_keys if not key.opens])
        say(f"restoring run {run.name} of cluster {run.metadata.cluster_id}, {when(run)}")

    def _require_room(self, run: Run) -> None:
        folders = [_existing(Path(disk)) for disk in self.shape.disks or (self.folder,)]
        free = sum({folder.stat().st_dev: free_bytes(folder) for folder in folders}.values())
        if free < run.content_bytes and not self.hosts_first:
            lack = f"the content has {human_bytes(run.content_bytes)}, and the disks have {human_bytes(free)} free"
            raise Refused("NoRoom", f"{lack}; give further --disk folders, or --address and --hosts-first")

    def _require_content(self, destination: Destination, run: Run, file: Path) -> None:
        verdict = verify_content(destination, run, file, read=self.read)
        say_damage(verdict)
        if verdict.lost.objects and not self.lose_chunks:
            advice = "Nothing was created. --run chooses another run, and --lose-chunks restores all other objects"
            raise Corrupt("BackupDamaged", f"{name_loss(verdict.lost)}. {advice}")

    def _fill(self, config: Config, run: str, *, as_json: bool) -> None:
        with meter() as progress:
            filled = fill_from(config, self.source, self.key_file, progress)
        report = administer(config, partial(check_consistency, repair=True))
        is_whole = not (report.objects_missing or (report.missing and report.untraced))
        if is_whole or self.lose_chunks:
            note_restoring(Path(config.base), "")
        if as_json:
            print_json({"cluster_id": config.cluster_id, "run": run, "filled": filled, "check": report})
        else:
            which = "all" if is_whole else "not all"
            click.echo(f"stored {human_bytes(filled.size)}; {which} objects have their content")
            if not self.is_server:
                click.echo(f"cluster {config.cluster_id} runs in {self.folder}: {read_endpoints(self.folder).object}")
        for one in [one for one in report.objects if one.missing][:SHOWN_MAX]:
            say(f"lost: {name_of(one)}")
        if not is_whole:
            say(f"{plural(report.objects_missing, 'object lacks', 'objects lack')} chunks; --lose-chunks accepts that")
            sys.exit(CommandExit.INCOMPLETE)
        if short := report.thin + report.under_replicated:
            say(f"{plural(short, 'chunk has', 'chunks have')} fewer disks than the bucket asks for")
        if report.thin:
            say("such a bucket takes no writes until `trilith disk add` or `trilith bucket set NAME --copies N`")
        if config.copies == 1 < len(config.chunkd) and not config.coded:
            copies = min(3, len(config.chunkd))
            commands = (
                f"`trilith settings set copies={copies}`, and `trilith bucket set NAME --copies {copies}` for each"
            )
            say(f"As in the backup, buckets keep one copy. To survive the loss of a drive, run {commands}")
        if not self.is_server:
            say(f"`trilith status {shlex.quote(str(self.folder))}` shows what the objects survive, and what is paused")


def _existing(folder: Path) -> Path:
    return next(one for one in (folder, *folder.parents) if one.is_dir())


def _start(folder: Path, ports: dict[str, int]) -> None:
    """Start the cluster unless it runs, and wait until it is ready. Raises Unavailable (NotReady)."""
    try:
        with suppress_refused("AlreadyRunning"):
            start_detached(folder, ports)
    except subprocess.CalledProcessError as exited:
        raise Unavailable("NotReady", f"the restored cluster does not start: {exited.output}") from None
    deadline = time.monotonic() + READY_S
    # A killed restore may have started it.
    while not (live_folder(folder) / ENDPOINTS_FILE).exists() and time.monotonic() < deadline:
        time.sleep(0.1)
