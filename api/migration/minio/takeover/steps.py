"""The steps of a takeover. They run in a child process of `trilith server`, which continues its normal startup after
the child has exited.

* Step 1: Bind the server's ports, and respond with 503.
* Step 2: Survey MinIO's folders, and print the plan. Nothing has been written if the takeover is refused up to this
  point.
* Step 3: Create the cluster with an unfinished configuration section `takeover`, and run it on private ports.
* Step 4: Copy the data. Every operation can be repeated, so the next start resumes after a crash.
* Step 5: Check that MinIO's files have not changed, because MinIO holds no lock while it runs. Record on the drives
  that the takeover is finished.

A move (`api.migration.minio.takeover.move`) performs the check of step 5 before it removes the first of MinIO's files.
From then on, each start resumes the move, whether or not TRILITH_TAKEOVER is still set.

After a finished copy, this code runs again only if MinIO may have run in the meantime. It then only compares MinIO's
data with the state that was copied.

`serve_503_on_ports` holds the server's ports during a takeover. It uses a separate process, so that the copy does not
delay liveness checks. After the takeover, the server binds the ports again itself, so they briefly refuse connections,
as during any start.
"""

import dataclasses
import math
import mmap
import os
import shlex
import shutil
import signal
import socket
import ssl
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import msgspec
import trio
from msgspec.structs import replace

from api.client.endpoint import local_root_connection_settings
from api.client.terminal import print_message
from api.host.folders.folder_set import FolderSet, require_write_permission
from api.host.run import open_folders, run_host
from api.host.spec import HostSpec
from api.host.waiting_port import serve_503_while_waiting
from api.migration.importing.report import Report, ReportedItems, SourceTotals, show_progress
from api.migration.importing.run import JOBS_MAX, Options
from api.migration.minio.drives.files import hash_file_metadata
from api.migration.minio.drives.listed import ListingCache
from api.migration.minio.drives.removal import (
    MoveJournal,
    buckets_with_files,
    lock_minio_out_of_drives,
    remove_empty_buckets,
    replay_removal_journals,
    restore_minio_access_to_drives,
)
from api.migration.minio.drives.survey import DriveScanResult, compute_minio_data_fingerprint
from api.migration.minio.drives.volume import DEFAULT_ROOT, Volume
from api.migration.minio.drives.volume_import import VolumeImportResult, import_scanned_drives
from api.migration.minio.server.steps import store_notification_targets
from api.migration.minio.takeover.child import run_in_child_process
from api.migration.minio.takeover.failed_copies import free_failed_copies
from api.migration.minio.takeover.findings import MinioDataAndSettings, read_minio_data_and_settings
from api.migration.minio.takeover.move import MinioKeyRemover, require_no_hidden_snapshots
from api.migration.minio.takeover.plan import (
    TakeoverPlan,
    accepted_loss_count,
    describe_losses,
    format_section,
    is_move_takeover_requested,
    require_losses_accepted,
    require_minio_changes_accepted,
    require_no_objects_in_other_cluster,
)
from api.migration.minio.takeover.read_back import verify_copies_are_redundant
from api.migration.minio.takeover.running_minio import STOP_MINIO_ADVICE, require_minio_stopped, wait_for_previous_pod
from api.operator.minio.config.stored import write_stored_variables
from api.runtime.server.certificates import ReloadingCertificate
from api.runtime.server.sockets import bind
from cluster.config import FILE_NAME, Config, TakeoverConfig, load
from cluster.disk import write_file
from cluster.errors import OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.local.endpoints import STARTING_FILE, Endpoints
from cluster.local.sections import edit_config
from cluster.local.server_layout import default_redundancy
from cluster.local.settings import change_settings
from cluster.local.takeover import (
    COPYING_VARIABLE,
    MINIO_NAME,
    RECORD_NAME,
    REPORT_FILE,
    has_cluster,
    minio_activity_times,
    minio_may_have_run,
)
from cluster.planner.model import Choices
from cluster.ports import format_listen_address
from cluster.text import human_bytes, plural, plural_with_commas
from trilith._client.http import http_status_of

_NAMES_MAX = 5  # how many of MinIO's items that were not imported are stored for `trilith status` to list
_PROGRESS_INTERVAL_S = 10.0
_RETRIES, _RETRY_S = 5, 10.0  # the pause between retries is longer than a leader election
_AUTO_ENCRYPTION = "s3.new_bucket_encryption"

_RETRY_AFTER_S = 5

_FULL_DRIVE_ADVICE = (
    "; free some space, delete any snapshot that was taken during the takeover, and restart the server to resume"
)


class _CopyComplete(Refused):
    """Raised when MinIO's data is completely copied, to stop the temporary host that runs on private ports during the
    takeover. An exception serves for this because any error in a startup step stops the host."""

    def __init__(self, outcome: VolumeImportResult) -> None:
        super().__init__("TakingOver", "all of MinIO's data has been copied")
        self.outcome = outcome


@dataclass
class Takeover:
    """Takes over the data in MinIO's folders, or resumes an unfinished takeover.

    `spec` describes the server, `minio_folders` lists MinIO's folders, and `variables` contains MinIO's environment
    variables. `create` creates the cluster in the opened folders, and accepts its layout and additional configuration
    fields. `choices` are those of the command line.
    """

    spec: HostSpec
    minio_folders: Sequence[Path]
    variables: dict[str, str]
    certificate: tuple[str, str] | None
    create: Callable[..., None]
    choices: Choices = dataclasses.field(default_factory=Choices)
    _checked_plan: TakeoverPlan | None = None
    _move: MinioKeyRemover | None = None

    def run(self) -> None:
        """Run the takeover, and return when the cluster may start serving. A signal exits the process. Raises
        TrilithError or OSError if the takeover fails."""
        os.environ[COPYING_VARIABLE] = "1"
        os.environ.pop("NOTIFY_SOCKET", None)  # the temporary host must not report readiness to systemd
        shape = self.spec.shape()
        listens = (
            format_listen_address(shape.listen, shape.port),
            format_listen_address(shape.admin_listen, shape.admin_port),
        )
        with serve_503_on_ports(listens, self.certificate) as self._show_percent, ListingCache() as self._listings:
            fields = {} if any(map(has_cluster, self.spec.folders)) else self._plan_new_cluster()
            with open_folders(
                self.spec, lambda empty: self.create(empty, **(fields or self._plan_new_cluster()))
            ) as folders:
                state = load(folders.base / FILE_NAME).takeover
                if state and not state.finished:
                    self._copy_or_move_data(folders, state)
                elif state:
                    self._check_minio_unchanged_since_takeover(folders, state)

    @cached_property
    def _volume(self) -> Volume:
        return Volume(self.minio_folders, self.variables)

    @cached_property
    def _findings(self) -> MinioDataAndSettings:
        wait_for_previous_pod(self.minio_folders)
        print_message(f"reading MinIO's data in {shlex.join(map(str, self.minio_folders))}")
        self._stamps, self._file_metadata_hash = (
            minio_activity_times(self.minio_folders),
            hash_file_metadata(self.minio_folders),
        )
        return read_minio_data_and_settings(self._volume, self._listings)

    @property
    def _survey(self) -> DriveScanResult:
        return self._findings.survey

    def _plan_new_cluster(self) -> dict[str, Any]:
        """Print and check the plan, and return the arguments for `create`."""
        require_no_objects_in_other_cluster(self.minio_folders)
        self._require_root_key()
        for path in self.spec.folders:
            require_write_permission(path)
        moves = bool(is_move_takeover_requested())
        planned = self._print_and_check_plan(
            TakeoverPlan.from_findings(self._findings, self.spec.folders, self.choices, moves=moves)
        )
        state = TakeoverConfig(fingerprint=self._survey.fingerprint, moves=moves)
        return {"plan": planned.plan_layout(), "takeover": state}

    def _require_root_key(self) -> None:
        """Check that the owner has named a root key, because a random one would lock out MinIO's clients. Raises
        Refused (NoKeys) otherwise."""
        if not self._volume.root_password:
            raise Refused(
                "NoKeys",
                "a takeover needs a root key, because Trilith has no default one. Set MINIO_ROOT_USER and "
                f"MINIO_ROOT_PASSWORD as for MinIO. If MinIO ran without them, keep the user {DEFAULT_ROOT}, and "
                "choose a password",
            )

    def _print_and_check_plan(self, planned: TakeoverPlan) -> TakeoverPlan:
        """Print a plan, check that it may be carried out, and return it.

        Raises the error of `TakeoverPlan.find_obstacle`, and Refused if the losses are not accepted (WouldLoseData) or
        MinIO is running (MinioChanged).
        """
        found = self._survey
        _print_sections(
            format_section(planned.title, planned.describe()),
            format_section("notes:", found.notes),
            describe_losses(found.losses),
        )
        if obstacle := planned.find_obstacle():
            raise Refused(obstacle.code, f"{obstacle.message}. MinIO's files are unchanged")
        require_minio_stopped(self._volume.layout.folders)
        require_losses_accepted(found.losses)
        self._checked_plan = planned
        return planned

    def _copy_or_move_data(self, folders: FolderSet, state: TakeoverConfig) -> None:
        self._require_root_key()
        drives, asks_move = self._volume.layout.folders, is_move_takeover_requested()
        if (earlier := replay_removal_journals(drives)) is None:
            restore_minio_access_to_drives(drives)
            self._require_same_minio_fingerprint(self._survey.fingerprint, state)
        else:
            require_minio_stopped(drives)
            lock_minio_out_of_drives(drives)
            print_message(
                f"resuming the move; {plural(earlier.versions, 'version')} ({human_bytes(earlier.bytes)}) already moved"
            )
        # The space checks need the scheme that the cluster was created with, whatever is left of MinIO's data.
        storage = default_redundancy(load(folders.base / FILE_NAME), len(self.spec.folders))
        planned = TakeoverPlan(self._findings, self.spec.folders, storage, moves=False)
        moves = earlier is not None or (state.moves if asks_move is None else asks_move)
        values = {key: value for key, value in self._findings.settings.items() if key != _AUTO_ENCRYPTION}
        # Each start checks a move again until MinIO is locked out, because a snapshot may have been taken meanwhile.
        if moves and earlier is None:
            checked = self._checked_plan or self._print_and_check_plan(planned.as_move())
            require_no_hidden_snapshots(checked)
            # The cluster may have been created for a copy, with a larger reserve than this plan has assumed.
            values |= {f"limits.{name}": value for name, value in msgspec.to_builtins(checked.limits).items()}
        # The user may switch between copying MinIO's data and moving it until the first of MinIO's files is removed.
        if moves != state.moves:
            _save_takeover_state(folders, state := replace(state, moves=moves))
        config = change_settings(load(folders.base / FILE_NAME), values, write=True)
        write_stored_variables(config, self._findings.stored)
        folders.refresh(trusts_base=True)
        self._previous_journal = earlier or MoveJournal()
        if state.moves:
            working = [one.path for one in folders.used_folders if not one.problem]
            spaces = dataclasses.replace(planned, folders=working).space_by_file_system(config.limits)
            safe = partial(self._verify_copies, folders)
            unchanged = partial(self._require_minio_unchanged, state)
            self._move = MinioKeyRemover(config, self._volume, earlier, spaces, safe, unchanged)
        outcome = self._copy_data_using_private_ports(folders)
        if self._move is None:
            self._require_minio_unchanged(state)
        self._finish_takeover(folders, replace(state, stamps=self._stamps), outcome)

    def _verify_copies(self, folders: FolderSet, bucket: str, keys: Sequence[str]) -> None:
        working = [one in folders.used_folders and not one.problem for one in folders.folders]
        verify_copies_are_redundant(load(folders.base / FILE_NAME), bucket, keys, working)

    def _require_minio_unchanged(self, state: TakeoverConfig) -> None:
        """Check that MinIO has not changed its data since the takeover scanned it, and is not running. Raises Refused
        (MinioChanged) otherwise."""
        print_message("checking that MinIO's data has not changed during the takeover")
        if self._file_metadata_hash is None or hash_file_metadata(self.minio_folders) != self._file_metadata_hash:
            self._require_same_minio_fingerprint(
                compute_minio_data_fingerprint(Volume(self.minio_folders, self.variables)), state
            )
        if not {*minio_activity_times(self.minio_folders)} <= {*self._stamps}:
            raise Refused("MinioChanged", f"MinIO is still running on these folders. {STOP_MINIO_ADVICE}")
        require_minio_stopped(self._volume.layout.folders)

    def _copy_data_using_private_ports(self, folders: FolderSet) -> VolumeImportResult:
        private = replace(self.spec, listen="127.0.0.1", port=0, admin_listen="127.0.0.1", admin_port=0)
        try:
            run_host(private, [self._copy_data_with_retries], folders)
        except _CopyComplete as copied:
            return copied.outcome
        sys.exit()  # a signal has stopped the host

    def _require_same_minio_fingerprint(self, found: str, state: TakeoverConfig) -> None:
        if found != state.fingerprint:
            raise Refused(
                "MinioChanged",
                "MinIO's data has changed since the copy began. Stop MinIO if it is running. To start over, move "
                f"away the unfinished copy, to which no client has written: {shlex.join(map(str, self.spec.folders))}",
            )

    def _copy_data_with_retries(self, config: Config, endpoints: Endpoints) -> None:
        """Copy the data, and raise `_CopyComplete` when it is complete. A failed attempt is retried, because a drive or
        a process may fail briefly during hours of copying. Only a move retries on a full drive, because each of its
        attempts first frees the space of failed copies."""
        failures = moved = 0
        while True:
            try:
                raise _CopyComplete(self._attempt_data_copy(config, endpoints))
            except (Unavailable, OutcomeUnknown) as error:
                before, moved = moved, self._move.journal.versions if self._move and self._move.journal else 0
                failures, is_full = 1 if moved > before else failures + 1, http_status_of(error) == "507"
                if failures > _RETRIES or (is_full and not self._move):
                    error.message += _FULL_DRIVE_ADVICE if is_full else ""
                    raise
                time.sleep(_RETRY_S)
                print_message(f"retrying after an error: {error.message}")

    def _attempt_data_copy(self, config: Config, endpoints: Endpoints) -> VolumeImportResult:
        found, report, said_at = self._survey, Report(), -math.inf

        def show(line: str) -> None:
            nonlocal said_at
            objects, size = report.copied + report.equal, report.copied_bytes + report.equal_bytes
            self._show_percent(min(99, 50 * objects // (found.objects or 1) + 50 * size // (found.bytes or 1)))
            with suppress(OSError):
                (config.path(config.run) / STARTING_FILE).write_text(line)
                if time.monotonic() >= said_at + _PROGRESS_INTERVAL_S:
                    said_at = time.monotonic()
                    print_message(f"{'moving' if self._move else 'copying'}: {line}")

        show(f"0 of {plural_with_commas(found.objects, 'object')}")
        if self._move:
            self._move.free_failed_copies()
        else:  # a copy has enough space to resume its multipart uploads
            free_failed_copies(config, aborts_uploads=False)
        store_notification_targets(self._findings.targets, config, endpoints)
        access, operator = (
            local_root_connection_settings(config, endpoints.object),
            local_root_connection_settings(config, endpoints.operator),
        )
        options = Options(
            record=Path(config.home, RECORD_NAME),
            small_jobs=JOBS_MAX,
            mover=self._move,
            # A skipped version cannot always be added later, so the user first gets the chance to repair it.
            skips_damaged=accepted_loss_count() > 0,
        )
        with show_progress(report, SourceTotals(found.objects, found.bytes, is_known=True), show, 1.0):
            outcome = import_scanned_drives(
                self._volume,
                found,
                access,
                operator,
                options,
                report,
                root=access.access_key,
                before_objects=self._require_consent_before_move,
                before_read=self._move.make_space_for_copy if self._move else None,
            )
        free_failed_copies(config, aborts_uploads=True)
        return outcome

    def _require_consent_before_move(self, losses: ReportedItems) -> None:
        """Check that the user has accepted all items that are known not to be importable, before any of MinIO's files
        is removed. Raises Refused (WouldLoseData) otherwise."""
        if self._move and self._move.journal is None and losses.count > self._survey.losses.count:
            _print_sections(describe_losses(losses))
            require_losses_accepted(losses)

    def _finish_takeover(self, folders: FolderSet, state: TakeoverConfig, outcome: VolumeImportResult) -> None:
        losses, notes = outcome.losses, [*dict.fromkeys((*self._survey.notes, *outcome.notes))]
        notes += [
            f"{what} ({plural_with_commas(count, 'object')} moved during an earlier start)"
            for what, count in self._previous_journal.lost.items()
        ]
        if outcome.unverified:
            notes.append(
                f"the content of {plural(outcome.unverified, 'version')} could not be fully verified, "
                "because there is no usable ETag or checksum"
            )
        text = _print_sections(format_section("notes:", notes), describe_losses(losses))
        require_losses_accepted(losses, is_moved=bool(self._move and self._move.journal))
        if self._move:
            self._move.begin()  # lock MinIO out even if there were no objects to move
        for one in (one for one in folders.used_folders if text and not one.problem):
            write_file(one.path / REPORT_FILE, f"{text}\n".encode(), 0o600)
        names = tuple(name.encode(errors="replace").decode() for name in [*losses.first][:_NAMES_MAX])
        layout, surveyed = self._volume.layout, [one.name for one in self._survey.buckets]
        buckets = buckets_with_files(layout, surveyed) if state.moves else surveyed
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        state = replace(
            state,
            losses=losses.count,
            notes=len(notes),
            first_losses=names,
            first_buckets=tuple(buckets[: _NAMES_MAX + 1]),
        )
        _save_takeover_state(folders, replace(state, finished=now))
        for one in (one for one in folders.used_folders if not one.problem):
            shutil.rmtree(one.path / RECORD_NAME, ignore_errors=True)
        left = "MinIO's files are unchanged, and `trilith status` shows where they are"
        if state.moves:
            remove_empty_buckets(layout.folders, {*surveyed} - {*buckets})
            left = f"the files that were not moved remain in {', '.join([MINIO_NAME, *buckets])}"
        print_message(f"the takeover is finished; {left}")

    def _check_minio_unchanged_since_takeover(self, folders: FolderSet, state: TakeoverConfig) -> None:
        given = [outer for outer, one in zip(self.minio_folders, folders.folders, strict=True) if not one.hangs]
        if not minio_may_have_run(state, given):
            return
        print_message(
            "MinIO has run since the takeover, or the volume was copied; checking that MinIO's data has not changed"
        )
        stamps, found = minio_activity_times(given), state.fingerprint
        try:
            if (volume := Volume(given, self.variables)).buckets():
                found = compute_minio_data_fingerprint(volume)
        except (TrilithError, OSError) as error:
            print_message(f"MinIO's data cannot be read, so it is treated as changed: {error}")
            found = f"{sum(stamps) % 2**32:08x}"
        if found != state.fingerprint:
            require_minio_changes_accepted(found, self.spec.folders)
        with suppress(Unavailable, OSError):  # the server must also start on read-only drives
            _save_takeover_state(folders, replace(state, fingerprint=found, stamps=stamps))


def _save_takeover_state(folders: FolderSet, state: TakeoverConfig) -> None:
    """Durably write the configuration section `takeover` to each working folder. Raises Unavailable (NotStored) if no
    drive accepts it."""
    edit_config(
        str(folders.base), lambda document: document.update(takeover=msgspec.json.decode(msgspec.json.encode(state)))
    )
    if cause := folders.refresh(trusts_base=True):
        raise Unavailable("NotStored", f"the state of the takeover could not be saved on any drive: {cause}")


def _print_sections(*texts: str) -> str:
    if text := "\n".join(filter(None, texts)):
        print_message(text)
    return text


@contextmanager
def serve_503_on_ports(listens: Iterable[str], certificate: tuple[str, str] | None) -> Iterator[Callable[[int], None]]:
    """Respond with 503 on the server's ports during the `with` block, and yield a function that sets the progress
    percentage in the responses.

    Raises Refused (CannotListen) if a port cannot be bound, and Refused (BadKeys) if the certificate is invalid.
    """
    tls = ReloadingCertificate(*certificate).context if certificate else None
    with mmap.mmap(-1, 1) as percent, ExitStack() as running:
        with ExitStack() as bound:
            sockets = [bound.enter_context(bind(listen, shared=False)) for listen in listens]
            running.enter_context(run_in_child_process(partial(_serve_503_until_signal, sockets, tls, percent)))
        yield partial(percent.__setitem__, 0)


def _serve_503_until_signal(sockets: list[socket.socket], tls: ssl.SSLContext | None, percent: mmap.mmap) -> None:
    for number in (signal.SIGINT, signal.SIGTERM):  # the inherited signal handlers would raise inside trio
        signal.signal(number, signal.SIG_DFL)
    trio.run(_serve_503_responses, sockets, tls, percent)


async def _serve_503_responses(sockets: list[socket.socket], tls: ssl.SSLContext | None, percent: mmap.mmap) -> None:
    def reason() -> str:
        return f"Trilith is taking over MinIO's data, and will serve requests afterwards; {percent[0]} % copied"

    async with trio.open_nursery() as nursery:
        for one in sockets:
            nursery.start_soon(serve_503_while_waiting, one, reason, _RETRY_AFTER_S, tls)
