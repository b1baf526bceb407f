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

After a finished copy, this code runs again only if MinIO may have run in the meantime. It then only compares MinIO's
data with the state that was copied.

`closed_ports` holds the server's ports during a takeover. It uses a separate process, so that the copy does not delay
liveness checks. After the takeover, the server binds the ports again itself, so they briefly refuse connections, as
during any start.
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
from urllib.parse import unquote_plus

import msgspec
import trio
from msgspec.structs import replace

from api.client.endpoint import local
from api.client.http import status_of
from api.client.s3 import S3Client, path_of
from api.client.terminal import say
from api.host.folders.folder_set import FolderSet, require_rights
from api.host.run import open_folders, run
from api.host.spec import HostSpec
from api.host.waiting_port import serve_waiting
from api.migration.importing.report import Names, Report, Total, progress
from api.migration.importing.run import JOBS_MAX, Options
from api.migration.minio.drives.files import state_of_files
from api.migration.minio.drives.listed import Listings
from api.migration.minio.drives.removal import (
    Journal,
    buckets_with_files,
    close_drives,
    finish_removal,
    open_drives,
    remove_empty_buckets,
)
from api.migration.minio.drives.survey import Survey, fingerprint
from api.migration.minio.drives.volume import Volume
from api.migration.minio.drives.volume_import import Outcome, import_surveyed
from api.migration.minio.server.steps import store_targets
from api.migration.minio.takeover.child import forked
from api.migration.minio.takeover.findings import Findings, examine
from api.migration.minio.takeover.move import STOP_MINIO, Move, require_stopped
from api.migration.minio.takeover.plan import (
    TakeoverPlan,
    describe_losses,
    refuse_partial_volume,
    require_accepted,
    require_accepted_change,
    section,
    wants_move,
)
from api.migration.minio.takeover.read_back import read_back
from api.operator.minio.config.stored import write_stored
from api.runtime.server.certificates import Certificate
from api.runtime.server.sockets import bind
from cluster.config import FILE_NAME, Config, TakeoverConfig, load
from cluster.disk import write_file
from cluster.errors import OutcomeUnknown, Refused, TrilithError, Unavailable, suppress_refused
from cluster.local.endpoints import STARTING_FILE, Endpoints
from cluster.local.sections import edit_config
from cluster.local.settings import change_settings
from cluster.local.takeover import (
    COPYING_VARIABLE,
    MINIO_NAME,
    RECORD_NAME,
    REPORT_FILE,
    has_cluster,
    may_have_run,
    stamps_of,
)
from cluster.ports import join_listen
from cluster.text import counted, human_bytes, plural

_NAMES_MAX = 5  # the number of lost items that the configuration stores for `trilith status`
_LINE_S = 10.0
_RETRIES, _RETRY_S = 5, 10.0  # the pause is longer than a leader election
_AUTO_ENCRYPTION = "s3.new_bucket_encryption"

_AGAIN_S = 5


class _Copied(Refused):
    """Raised when the copy is complete, to stop the temporary host on the private ports. Any error in a startup step
    stops the host."""

    def __init__(self, outcome: Outcome) -> None:
        super().__init__("TakingOver", "all of MinIO's data has been copied")
        self.outcome = outcome


@dataclass
class Takeover:
    """Takes over the data in MinIO's folders, or resumes an unfinished takeover.

    `spec` describes the server, `given` lists MinIO's folders, and `variables` contains MinIO's environment variables.
    `create` creates the cluster in the opened folders, and accepts additional configuration fields.
    """

    spec: HostSpec
    given: Sequence[Path]
    variables: dict[str, str]
    certificate: tuple[str, str] | None
    create: Callable[..., None]

    def run(self) -> None:
        """Run the takeover, and return when the cluster may start serving. A signal exits the process. Raises
        TrilithError or OSError if the takeover fails."""
        os.environ[COPYING_VARIABLE] = "1"
        os.environ.pop("NOTIFY_SOCKET", None)  # the temporary host must not report readiness to systemd
        shape = self.spec.shape()
        listens = join_listen(shape.listen, shape.port), join_listen(shape.admin_listen, shape.admin_port)
        with closed_ports(listens, self.certificate) as self._show_percent, Listings() as self._listings:
            fields = {} if any(map(has_cluster, self.spec.folders)) else self._plan()
            with open_folders(self.spec, lambda empty: self.create(empty, **(fields or self._plan()))) as folders:
                state = load(folders.base / FILE_NAME).takeover
                if state and not state.finished:
                    self._fill(folders, state)
                elif state:
                    self._compare(folders, state)

    @cached_property
    def _volume(self) -> Volume:
        return Volume(self.given, self.variables)

    @cached_property
    def _findings(self) -> Findings:
        say(f"reading MinIO's data in {shlex.join(map(str, self.given))}")
        self._stamps, self._files = stamps_of(self.given), state_of_files(self.given)
        return examine(self._volume, self._listings)

    @property
    def _survey(self) -> Survey:
        return self._findings.survey

    def _plan(self) -> dict[str, Any]:
        """Print and check the plan, and return the configuration fields for the new cluster."""
        refuse_partial_volume(self.given)
        for path in self.spec.folders:
            require_rights(path)
        moves = bool(wants_move())
        planned = self._approved(TakeoverPlan.of(self._findings, self.spec.folders, self.spec.copies, moves=moves))
        state = TakeoverConfig(fingerprint=self._survey.fingerprint, moves=moves)
        return {"coded": planned.storage.coded, "limits": planned.limits, "takeover": state}

    def _approved(self, planned: TakeoverPlan) -> TakeoverPlan:
        """Print a plan, check that it may be carried out, and return it.

        Raises Refused if the data does not fit (NoRoom), the losses are not accepted (WouldLoseData), or MinIO is
        running (MinioChanged).
        """
        found = self._survey
        _say_all(
            section(planned.title, planned.describe()), section("notes:", found.notes), describe_losses(found.losses)
        )
        planned.require_space()
        require_accepted(found.losses)
        if planned.moves:
            require_stopped(self._volume.layout.folders)
        return planned

    def _fill(self, folders: FolderSet, state: TakeoverConfig) -> None:
        drives, asks_move = self._volume.layout.folders, wants_move()
        if (earlier := finish_removal(drives)) is None:
            open_drives(drives)
            self._require_same(self._survey.fingerprint, state)
        else:
            require_stopped(drives)
            close_drives(drives)
            say(
                f"resuming the move; {plural(earlier.versions, 'version')} ({human_bytes(earlier.bytes)}) already moved"
            )
        planned = TakeoverPlan.of(self._findings, self.spec.folders, self.spec.copies, moves=True)
        moves = earlier is not None or (state.moves if asks_move is None else asks_move)
        if moves != state.moves:  # the user may switch between copy and move until the first removal
            if moves and earlier is None:
                self._approved(dataclasses.replace(planned, has_copies=True))
            _record(folders, state := replace(state, moves=moves))
        values = {key: value for key, value in self._findings.settings.items() if key != _AUTO_ENCRYPTION}
        config = change_settings(load(folders.base / FILE_NAME), values, write=True)
        write_stored(config, self._findings.stored)
        folders.refresh(trusts_base=True)
        self._earlier, self._move = earlier or Journal(), None
        if state.moves:
            working = [one.path for one in folders.own if not one.problem]
            spaces = dataclasses.replace(planned, folders=working).spaces(config.limits)
            safe = partial(self._read_back, folders)
            unchanged = partial(self._require_unchanged, state)
            self._move = Move(self._volume, earlier, spaces, self._survey.bytes, safe, unchanged)
        outcome = self._run_privately(folders)
        if self._move is None:
            self._require_unchanged(state)
        self._finish(folders, replace(state, stamps=self._stamps), outcome)

    def _read_back(self, folders: FolderSet, bucket: str, keys: Sequence[str]) -> None:
        working = [one in folders.own and not one.problem for one in folders.folders]
        read_back(load(folders.base / FILE_NAME), bucket, keys, working)

    def _require_unchanged(self, state: TakeoverConfig) -> None:
        """Check that MinIO has not changed its data since the survey and is not running. Raises Refused (MinioChanged)
        otherwise."""
        say("checking that MinIO's data has not changed during the takeover")
        if state_of_files(self.given) != self._files:
            self._require_same(fingerprint(Volume(self.given, self.variables)), state)
        if not {*stamps_of(self.given)} <= {*self._stamps}:
            raise Refused("MinioChanged", f"MinIO is still running on these folders. {STOP_MINIO}")
        if state.moves:
            require_stopped(self._volume.layout.folders)

    def _run_privately(self, folders: FolderSet) -> Outcome:
        private = replace(self.spec, listen="127.0.0.1", port=0, admin_listen="127.0.0.1", admin_port=0)
        try:
            run(private, [self._copy], folders)
        except _Copied as copied:
            return copied.outcome
        sys.exit()  # a signal has stopped the host

    def _require_same(self, found: str, state: TakeoverConfig) -> None:
        if found != state.fingerprint:
            raise Refused(
                "MinioChanged",
                "MinIO's data has changed since the copy began. Stop MinIO if it is running. To start over, move "
                f"away the unfinished copy, to which no client has written: {shlex.join(map(str, self.spec.folders))}",
            )

    def _copy(self, config: Config, endpoints: Endpoints) -> None:
        """Copy the data, and raise `_Copied` when it is complete. A failed attempt is retried, because a drive or a
        process may fail briefly during hours of copying."""
        for _ in range(_RETRIES):
            try:
                raise _Copied(self._copy_once(config, endpoints))
            except (Unavailable, OutcomeUnknown) as error:
                if status_of(error) == "507":
                    error.message += "; free some space and restart the server to resume the copy"
                    raise
                time.sleep(_RETRY_S)
                say(f"retrying after an error: {error.message}")
        raise _Copied(self._copy_once(config, endpoints))

    def _copy_once(self, config: Config, endpoints: Endpoints) -> Outcome:
        found, report, said_at = self._survey, Report(), -math.inf

        def show(line: str) -> None:
            nonlocal said_at
            objects, size = report.copied + report.equal, report.copied_bytes + report.equal_bytes
            self._show_percent(min(99, 50 * objects // (found.objects or 1) + 50 * size // (found.bytes or 1)))
            with suppress(OSError):
                (config.path(config.run) / STARTING_FILE).write_text(line)
                if time.monotonic() >= said_at + _LINE_S:
                    said_at = time.monotonic()
                    say(f"{'moving' if self._move else 'copying'}: {line}")

        show(f"0 of {counted(found.objects, 'object')}")
        store_targets(self._findings.targets, config, endpoints)
        access, operator = local(config, endpoints.object), local(config, endpoints.operator)
        options = Options(record=Path(config.home, RECORD_NAME), small_jobs=JOBS_MAX, mover=self._move)
        with progress(report, Total(found.objects, found.bytes, is_known=True), show, 1.0):
            outcome = import_surveyed(
                self._volume,
                found,
                access,
                operator,
                options,
                report,
                root=access.access_key,
                before_objects=self._before_objects,
            )
        with S3Client(access) as client:
            for bucket in found.buckets:
                with suppress_refused("NoSuchBucket", "InvalidBucketName"):  # such a bucket is already reported as lost
                    _abort_uploads(client, bucket.name)
        return outcome

    def _before_objects(self, losses: Names) -> None:
        """Check that the user has accepted all known losses before a move removes anything. Raises Refused
        (WouldLoseData) otherwise."""
        if self._move and self._move.journal is None and losses.count > self._survey.losses.count:
            _say_all(describe_losses(losses))
            require_accepted(losses)

    def _finish(self, folders: FolderSet, state: TakeoverConfig, outcome: Outcome) -> None:
        losses, notes = outcome.losses, [*dict.fromkeys((*self._survey.notes, *outcome.notes))]
        notes += [
            f"{what} ({counted(count, 'object')} moved during an earlier start)"
            for what, count in self._earlier.lost.items()
        ]
        if outcome.unverified:
            notes.append(
                f"the content of {plural(outcome.unverified, 'version')} could not be fully verified, "
                "because there is no usable ETag or checksum"
            )
        text = _say_all(section("notes:", notes), describe_losses(losses))
        require_accepted(losses, is_moved=bool(self._move and self._move.journal))
        if self._move:
            self._move.begin()  # lock MinIO out even if there were no objects to move
        for one in (one for one in folders.own if text and not one.problem):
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
        _record(folders, replace(state, finished=now))
        for one in (one for one in folders.own if not one.problem):
            shutil.rmtree(one.path / RECORD_NAME, ignore_errors=True)
        left = "MinIO's files are unchanged, and `trilith status` shows where they are"
        if state.moves:
            remove_empty_buckets(layout.folders, {*surveyed} - {*buckets})
            left = f"the files that were not moved remain in {', '.join([MINIO_NAME, *buckets])}"
        say(f"the takeover is finished; {left}")

    def _compare(self, folders: FolderSet, state: TakeoverConfig) -> None:
        given = [outer for outer, one in zip(self.given, folders.folders, strict=True) if not one.hangs]
        if not may_have_run(state, given):
            return
        say("MinIO has run since the takeover, or the volume was copied; checking that MinIO's data has not changed")
        stamps, found = stamps_of(given), state.fingerprint
        try:
            if (volume := Volume(given, self.variables)).buckets():
                found = fingerprint(volume)
        except (TrilithError, OSError) as error:
            say(f"MinIO's data cannot be read, so it is treated as changed: {error}")
            found = f"{sum(stamps) % 2**32:08x}"
        if found != state.fingerprint:
            require_accepted_change(found, self.spec.folders)
        with suppress(Unavailable, OSError):  # the server must also start on read-only drives
            _record(folders, replace(state, fingerprint=found, stamps=stamps))


def _record(folders: FolderSet, state: TakeoverConfig) -> None:
    """Durably write the configuration section `takeover` to each working folder. Raises Unavailable (NotStored) if no
    drive accepts it."""
    edit_config(
        str(folders.base), lambda document: document.update(takeover=msgspec.json.decode(msgspec.json.encode(state)))
    )
    if cause := folders.refresh(trusts_base=True):
        raise Unavailable("NotStored", f"the state of the takeover could not be saved on any drive: {cause}")


def _say_all(*texts: str) -> str:
    if text := "\n".join(filter(None, texts)):
        say(text)
    return text


def _abort_uploads(client: S3Client, bucket: str) -> None:
    """Abort all unfinished multipart uploads in a bucket. An interrupted run may have started uploads that are missing
    from the import record."""
    while uploads := [*client.document(path_of(bucket), {"uploads": "", "encoding-type": "url"}).all("Upload")]:
        for one in uploads:
            path = path_of(bucket, unquote_plus(one.value("Key") or ""))
            client.call("DELETE", path, query={"uploadId": one.value("UploadId") or ""}).body()


@contextmanager
def closed_ports(listens: Iterable[str], certificate: tuple[str, str] | None) -> Iterator[Callable[[int], None]]:
    """Respond with 503 on the server's ports during the `with` block, and yield a function that sets the progress
    percentage in the responses.

    Raises Refused (CannotListen) if a port cannot be bound, and Refused (BadKeys) if the certificate is invalid.
    """
    tls = Certificate(*certificate).context if certificate else None
    with mmap.mmap(-1, 1) as percent, ExitStack() as running:
        with ExitStack() as bound:
            sockets = [bound.enter_context(bind(listen, shared=False)) for listen in listens]
            running.enter_context(forked(partial(_serve_until_signal, sockets, tls, percent)))
        yield partial(percent.__setitem__, 0)


def _serve_until_signal(sockets: list[socket.socket], tls: ssl.SSLContext | None, percent: mmap.mmap) -> None:
    for number in (signal.SIGINT, signal.SIGTERM):  # the inherited signal handlers would raise inside trio
        signal.signal(number, signal.SIG_DFL)
    trio.run(_serve, sockets, tls, percent)


async def _serve(sockets: list[socket.socket], tls: ssl.SSLContext | None, percent: mmap.mmap) -> None:
    def reason() -> str:
        return f"Trilith is taking over MinIO's data, and will serve requests afterwards; {percent[0]} % copied"

    async with trio.open_nursery() as nursery:
        for one in sockets:
            nursery.start_soon(serve_waiting, one, reason, _AGAIN_S, tls)
