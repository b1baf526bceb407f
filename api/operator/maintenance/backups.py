"""Lists a backup or restores objects from it for the operator API, in a separate process (`api.host.backup.requested`).

Only recorded backup destinations are opened, so a caller cannot read other folders of the host.
"""

import sys

import msgspec
import trio

from api.operator.admin.action import Admin
from api.operator.admin.requested_work import RESTORE, BackgroundProcess, ProcessResult, StartedProcess
from api.operator.admin.schema import BackupGet, BackupListing, BackupLs, Extracted, LatestRestore
from cluster.config import Config
from cluster.errors import UNDECODABLE, Refused, Unavailable
from metaraft.protocol.queries.backups import BackupsFound, ListBackups


async def list_backup_run(admin: Admin, lock: trio.Lock, request: BackupLs) -> BackupListing:
    """List one page of a backup run. The lock `lock` serializes such requests, because each needs much memory.

    Raises Refused if the destination or the path is not in a backup, and Unavailable (BackupUnread) if the process
    fails.
    """
    command = await _backup_command(admin, "ls", request)
    try:
        async with lock:
            done = await trio.run_process(command, capture_stdout=True, check=False)
    except OSError as error:
        raise Unavailable("BackupUnread", f"the process that reads the backup cannot be started: {error}") from error
    return _decode_result(ProcessResult(str(done.returncode), done.stdout.decode(errors="replace")), BackupListing)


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
    work = BackgroundProcess(config, RESTORE)
    if (started := work.read_latest_record()) is None:
        return LatestRestore()
    request, ended = _decode_restore_request(started), work.read_result(started)
    try:
        return LatestRestore(request, started.began_ms, ended is None, ended and _decode_result(ended, Extracted))
    except (Refused, Unavailable) as error:
        return LatestRestore(request, started.began_ms, error=error.message)


def _decode_restore_request(started: StartedProcess) -> BackupGet:
    return msgspec.json.decode(started.request, type=BackupGet)


async def _backup_command(admin: Admin, verb: str, request: BackupLs | BackupGet) -> list[str]:
    records = (await admin.meta.read_or_default(ListBackups(), BackupsFound())).records
    good = next((one.good for one in records if one.destination == request.destination), None)
    if good is None or not good.full or "://" in request.destination:
        raise Refused("BadDestination", "the cluster has no record of a full backup in this folder or target")
    arguments = admin.config.base, verb, msgspec.json.encode(request).decode(), good.host
    return [sys.executable, "-P", "-X", "utf8", "-m", "api.host.backup.requested", *arguments]


def _decode_result[T](ended: ProcessResult, shape: type[T]) -> T:
    if ended.is_replaced:
        raise Refused("BackupUnread", "a later restore has replaced the result of this restore")
    if not ended.code:
        raise Refused("BackupUnread", "the restore was stopped before it finished; repeat it to continue")
    try:
        if ended.code == "0":
            return msgspec.json.decode(ended.report, type=shape)
        code, message = msgspec.json.decode(ended.report, type=tuple[str, str])
    except UNDECODABLE as error:
        failed = f"the process that reads the backup exited with code {ended.code}"
        raise Unavailable("BackupUnread", ": ".join((failed, *ended.notes[-1:]))) from error
    # Replace other error codes, because they may come from another store (such as AccessDenied) and must not be
    # mistaken for errors of the operator API.
    raise Refused(code if code in ("BadDestination", "NotInBackup") else "BackupUnread", message)
