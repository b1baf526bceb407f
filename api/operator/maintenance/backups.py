"""Makes a backup, lists it or restores from it for the operator API, in a separate process
(`api.host.backup.requested`).

* Only recorded backup destinations are read, so a caller cannot read other folders of the host.
* Only the root key can back up to a new folder. An administrator can use a target or a recorded folder.
"""

import sys
from collections.abc import Callable

import msgspec
import trio

from api.core.access.call import Call
from api.core.access.principal import access_denied_error
from api.operator.admin.action import Admin
from api.operator.admin.backup_schedules import describe_pruning, lowers_kept_runs, unconfirmed_pruning_error
from api.operator.admin.requested_work import BACKUP, POLL_S, RESTORE, BackgroundProcess, ProcessResult, StartedProcess
from api.operator.admin.schema import (
    BackupDestination,
    BackupGet,
    BackupListing,
    BackupLs,
    BackupOptions,
    BackupOutcome,
    BackupPasswordFacts,
    Extracted,
    LatestBackup,
    LatestRestore,
    SavedRuns,
)
from api.runtime.workers.tasks import ForgetDestination, ScheduleBackup, run_task_in_subprocess
from api.steward.backup_password import BackupPassword, encode_password_file
from api.steward.host_sync.items import encode_contents
from api.steward.host_sync.publishing import publish_items, update_host_files
from cluster.config import Config
from cluster.errors import UNDECODABLE, Refused, Unavailable
from cluster.host_files import BACKUP_PASSWORD
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.backups import BackupRecord, BackupSchedule, SetBackupSchedule
from metaraft.protocol.queries.backups import ListBackups
from metaraft.protocol.queries.targets import GetTarget

START_WAIT_S = 30.0
"""How long a request waits for its backup to begin. The process first checks the destination, which may hang."""

_OWN_CODES = ("BadDestination", "DeletesRuns", "InvalidBucketName", "NotInBackup")


async def start_backup(admin: Admin, request: BackupOptions, call: Call) -> LatestBackup:
    """Start a full backup on this host, and return its state once it has begun. The backup outlives the request.

    Raises Refused (AccessDenied, BadDestination) if the caller cannot use the destination, Refused (BackupRunning,
    BackupExists, DeletesRuns) if another backup is in the way, and Unavailable (BackupFailed) if the process fails.
    """
    if not request.destination.startswith(("/", "target:")):
        raise Refused("BadDestination", "the destination must be the absolute path of a folder, or target:NAME")
    record = await _find_record(admin, request.destination)
    host = record.good.host if record.good and record.good.full else ""
    if request.destination.startswith("/") and not host and call.principal.kind != "root":
        raise access_denied_error(call.principal, "back up to a new folder", "; that needs the root key")
    work, key = BackgroundProcess(admin.config, BACKUP), call.idempotency or call.trace_id

    def start() -> StartedProcess:
        is_retry = (latest := work.read_latest_record()) is not None and latest.key == key
        if request.new and (record.schedule or host) and not is_retry:
            advice = "start a run of that backup or change its schedule, or choose another destination"
            raise Refused("BackupExists", f"{request.destination} already has a backup; {advice}")
        if record.running and not is_retry:
            raise Refused("BackupRunning", f"a backup to this destination is already running on {record.running.host}")
        try:
            return work.start(request, key, _command_line(admin.config, "add", request, host))
        except BlockingIOError:
            raise Refused("BackupRunning", "another backup is running on this host; wait for it, or stop it") from None
        except OSError as error:
            raise Unavailable("BackupFailed", f"the backup cannot be started: {error}") from error

    started = await trio.to_thread.run_sync(start)
    with trio.move_on_after(START_WAIT_S):
        while (ended := await trio.to_thread.run_sync(work.read_result, started)) is None:
            if (await _find_record(admin, request.destination)).running:
                break
            await trio.sleep(POLL_S)
        else:
            return LatestBackup(request, started.began_ms, outcome=_decode_result(ended, BackupOutcome))
    return LatestBackup(request, started.began_ms, running=True)


async def latest_backup(admin: Admin) -> LatestBackup:
    """Return the state of the latest backup that was requested on this host. A failure is left out once a later run has
    succeeded."""
    work = BackgroundProcess(admin.config, BACKUP)
    latest = await trio.to_thread.run_sync(_latest_state, work, LatestBackup, BackupOptions, BackupOutcome)
    good = (await _find_record(admin, latest.request.destination)).good if latest.request and latest.error else None
    return LatestBackup() if good and good.began_ms > latest.began_ms else latest


async def check_schedule_keeps_runs(admin: Admin, lock: trio.Lock, request: BackupOptions) -> None:
    """Raise Refused (DeletesRuns) if a changed schedule would delete runs that are kept so far, unless the request
    confirms that. Raises Refused (BadDestination) if the cluster has no such backup."""
    name, schedule = request.destination, (await _find_record(admin, request.destination)).schedule
    if request.delete_runs or not request.every_s or not lowers_kept_runs(schedule, request.keep, sets_schedule=True):
        return
    if schedule is None:
        await _require_recorded_backup(admin, name)
    try:
        runs = (await list_saved_runs(admin, lock, BackupDestination(name))).runs
    except (Refused, Unavailable) as error:
        doubt = f"the next run may delete older runs, which cannot be counted now: {error.message}"
        raise unconfirmed_pruning_error(doubt) from error
    if pruning := describe_pruning(name, len(runs), schedule, request.keep):
        raise unconfirmed_pruning_error(pruning)


async def change_schedule(admin: Admin, request: BackupOptions) -> None:
    """Set the schedule of a destination that has a full backup, or remove the schedule if `every_s` is None.

    Raises Refused (BadDestination, NoSuchSchedule, NoSuchTarget) if the cluster has no such backup, schedule or target.
    """
    if (await _find_record(admin, request.destination)).schedule is None:
        await _require_recorded_backup(admin, request.destination)
    if request.every_s and request.destination.startswith("target:"):
        await admin.meta.read(GetTarget(request.destination.removeprefix("target:").partition("/")[0]))
    schedule = BackupSchedule(request.every_s, request.keep) if request.every_s else None
    command = msgspec.json.encode(SetBackupSchedule(request.destination, schedule))
    await run_task_in_subprocess(admin.config, ScheduleBackup(msgspec.Raw(command)))


async def forget_backup(admin: Admin, destination: str) -> None:
    """Remove a destination and its schedule from the cluster. The files at the destination are kept.

    Raises Refused (BackupRunning) during a run, and the errors of `remove_schedule`.
    """
    if (await _find_record(admin, destination)).running:
        raise Refused("BackupRunning", "a backup to this destination is running; wait for it, or stop it")
    await run_task_in_subprocess(admin.config, ForgetDestination(destination))


def describe_password(config: Config) -> BackupPasswordFacts:
    """Return which password opens the backups. Blocks; call it in a thread."""
    password = BackupPassword.of_cluster(config)
    return BackupPasswordFacts(password.source if password else None)


async def change_password(config: Config, meta: Metadata, password: str) -> None:
    """Set the backup password on all hosts. The stewards then store the cluster keys under it in the backups.

    Raises Refused (BadSecret) if the password is not allowed, and the errors of `publish_items`.
    """
    content = await trio.to_thread.run_sync(encode_password_file, password)
    try:
        config, synced = await update_host_files(config, meta)
        await publish_items(config, meta, synced, {BACKUP_PASSWORD: encode_contents([content])})
    except OSError as error:
        raise Unavailable("NotStored", f"the backup password cannot be stored: {error}") from error


async def list_saved_runs(admin: Admin, lock: trio.Lock, request: BackupDestination) -> SavedRuns:
    """List the runs of a full backup. See `list_backup_run` for `lock` and the errors."""
    return await _read_in_process(await _backup_command(admin, "runs", request), lock, SavedRuns)


async def list_backup_run(admin: Admin, lock: trio.Lock, request: BackupLs) -> BackupListing:
    """List one page of a backup run. The lock `lock` serializes such requests, because each needs much memory.

    Raises Refused if the destination or the path is not in a backup, and Unavailable (BackupUnread) if the process
    fails.
    """
    return await _read_in_process(await _backup_command(admin, "ls", request), lock, BackupListing)


async def _read_in_process[T](command: list[str], lock: trio.Lock, shape: type[T]) -> T:
    try:
        async with lock:
            done = await trio.run_process(command, capture_stdout=True, check=False)
    except OSError as error:
        raise Unavailable("BackupUnread", f"the process that reads the backup cannot be started: {error}") from error
    return _decode_result(ProcessResult(str(done.returncode), done.stdout.decode(errors="replace")), shape)


async def run_restore(admin: Admin, request: BackupGet, key: str) -> Extracted:
    """Start a restore, and wait for its result.

    If the same restore is already running, or had this idempotency `key`, wait for that restore instead. Cancellation
    does not stop the restore. Raises Refused if the request is invalid or another restore is running, and Unavailable
    (BackupUnread) if the process fails.
    """
    work, command = BackgroundProcess(admin.config, RESTORE), await _backup_command(admin, "get", request)

    def start() -> StartedProcess:
        try:
            return work.start(request, key, command)
        except BlockingIOError:
            if (started := work.read_latest_record()) is not None and _decode_restore_request(started) == request:
                return started
            raise Refused(
                "RestoreRunning", "another restore is already running on this host; wait for it, or stop it"
            ) from None
        except OSError as error:
            raise Unavailable("BackupUnread", f"the restore cannot be started: {error}") from error

    return _decode_result(await work.wait(await trio.to_thread.run_sync(start)), Extracted)


def latest_restore(config: Config) -> LatestRestore:
    """Return the state of the latest restore that was requested on this host. Blocks; call it in a thread."""
    return _latest_state(BackgroundProcess(config, RESTORE), LatestRestore, BackupGet, Extracted)


def _latest_state[T](work: BackgroundProcess, state: Callable[..., T], options: type, outcome: type) -> T:
    if (started := work.read_latest_record()) is None:
        return state()
    request: object = msgspec.json.decode(started.request, type=options)
    ended = work.read_result(started)
    try:
        return state(request, started.began_ms, ended is None, ended and _decode_result(ended, outcome))
    except (Refused, Unavailable) as error:
        return state(request, started.began_ms, error=error.message)


def _decode_restore_request(started: StartedProcess) -> BackupGet:
    return msgspec.json.decode(started.request, type=BackupGet)


async def _find_record(admin: Admin, destination: str) -> BackupRecord:
    records = (await admin.meta.read(ListBackups())).records
    return next((one for one in records if one.destination == destination), BackupRecord(destination))


async def _require_recorded_backup(admin: Admin, destination: str) -> str:
    """Return the host that made the last full backup in a folder or a target. Raises Refused (BadDestination) if there
    is no such backup."""
    good = (await _find_record(admin, destination)).good
    if good is None or not good.full or "://" in destination:
        raise Refused("BadDestination", "the cluster has no record of a full backup in this folder or target")
    return good.host


async def _backup_command(admin: Admin, verb: str, request: BackupDestination | BackupLs | BackupGet) -> list[str]:
    return _command_line(admin.config, verb, request, await _require_recorded_backup(admin, request.destination))


def _command_line(config: Config, verb: str, request: msgspec.Struct, host: str) -> list[str]:
    arguments = config.base, verb, msgspec.json.encode(request).decode(), host
    return [sys.executable, "-P", "-X", "utf8", "-m", "api.host.backup.requested", *arguments]


def _decode_result[T](ended: ProcessResult, shape: type[T]) -> T:
    work, failure = ("backup", "BackupFailed") if shape is BackupOutcome else ("restore", "BackupUnread")
    if ended.is_replaced:
        raise Refused(failure, f"a later {work} has replaced the result of this {work}")
    if not ended.code:
        raise Refused(failure, f"the {work} was stopped before it finished; repeat it to continue")
    try:
        if ended.code == "0":
            return msgspec.json.decode(ended.report, type=shape)
        code, message = msgspec.json.decode(ended.report, type=tuple[str, str])
    except UNDECODABLE as error:
        failed = f"the process that accesses the backup exited with code {ended.code}"
        raise Unavailable(failure, ": ".join((failed, *ended.notes[-1:]))) from error
    # Replace other error codes, because they may come from another store (such as AccessDenied) and must not be
    # mistaken for errors of the operator API.
    raise Refused(code if code in _OWN_CODES else failure, message)
