"""Operator API routes for hosts, disks, checks and backups."""

import shlex
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import msgspec
import trio
from msgspec.structs import replace
from quart import Blueprint, ResponseReturnValue, jsonify

from api.core.access.call import Call
from api.core.data.nodes import Nodes
from api.operator.admin.action import Admin
from api.operator.admin.backup_schedules import list_schedules
from api.operator.admin.disks.listing import list_disks
from api.operator.admin.requested_work import BACKUP, CHECK, RESTORE, BackgroundProcess
from api.operator.admin.schema import (
    BackupDestination,
    BackupGet,
    BackupListing,
    BackupLs,
    BackupOptions,
    BackupPasswordFacts,
    CheckOutcome,
    CheckRequest,
    DiskDrain,
    DiskList,
    DiskOutcome,
    DiskRemoval,
    DiskRequest,
    DiskSetting,
    DriveChange,
    Extracted,
    LatestBackup,
    LatestCheck,
    LatestRestore,
    NewBackupPassword,
    SavedRuns,
    ScheduleList,
)
from api.operator.maintenance.slow_work import SlowRequestRunner
from api.operator.request import NO_STORE
from api.operator.schema import HostList, LateFailure, StatusFacts
from api.operator.users import begin_request, read_body
from api.runtime.openapi.operations import described
from api.runtime.workers.tasks import CancelDriveChange, RemoveServerDisk, run_task_in_subprocess
from cluster.config import Config
from metaraft.protocol.client import MetaClient
lazy from api.operator.admin.disks.requests import execute_disk_request
lazy from api.operator.admin.disks.server_state import find_removable_folder
lazy from api.operator.admin.requested_checks import latest_check, run_check
lazy from api.operator.maintenance.backups import (
    change_password,
    change_schedule,
    check_schedule_keeps_runs,
    describe_password,
    forget_backup,
    latest_backup,
    latest_restore,
    list_backup_run,
    list_saved_runs,
    run_restore,
    start_backup,
)


def maintenance_blueprint(
    config: Config, meta: MetaClient, nodes: Nodes, status: Callable[[], Awaitable[StatusFacts]]
) -> Blueprint:
    """Return the routes for hosts, disks, checks and backups."""
    blueprint, admin, slow = Blueprint("maintenance", __name__), Admin(config, meta, nodes), SlowRequestRunner()
    changes_disk = partial(described, action="trilith:ManageDisks", returns=(DiskOutcome, LateFailure))

    @blueprint.get("/hosts")
    @described(action="trilith:ReadStatus", returns=HostList)
    async def list_hosts() -> ResponseReturnValue:
        """List all hosts, with their state and the names of their disks and processes."""
        begin_request("trilith:ListHosts")
        return jsonify(HostList((await status()).hosts)), NO_STORE

    @blueprint.get("/disks")
    @described("list_disks", action="trilith:ReadStatus", returns=DiskList)
    async def get_disks() -> ResponseReturnValue:
        """List all disks in use."""
        begin_request("trilith:ListDisks")
        await nodes.polls.poll_skipped_daemons()
        return jsonify(await list_disks(meta, nodes)), NO_STORE

    @blueprint.post("/disks/<name:name>/set")
    @changes_disk(body=DiskSetting)
    async def set_disk(name: str) -> ResponseReturnValue:
        """Change the weight, the zone or the capacity of a disk."""
        return respond_to_disk_request(
            begin_request("trilith:SetDisk"), name, await read_body(DiskSetting, config.limits)
        )

    @blueprint.post("/disks/<name:name>/drain")
    @changes_disk(body=DiskDrain)
    async def drain_disk(name: str) -> ResponseReturnValue:
        """Start moving all chunks of a disk to the other disks, or cancel the drain."""
        return respond_to_disk_request(
            begin_request("trilith:DrainDisk"), name, await read_body(DiskDrain, config.limits)
        )

    @blueprint.post("/disks/<name:name>/remove")
    @changes_disk(body=DiskRemoval)
    async def remove_disk(name: str) -> ResponseReturnValue:
        """Remove a disk that is drained or lost. Its chunk daemon must then be stopped from a shell on its host. A
        `trilith server` needs neither step, and removes the disk's folder in the background."""
        return respond_to_disk_request(
            begin_request("trilith:RemoveDisk"), name, await read_body(DiskRemoval, config.limits)
        )

    @blueprint.post("/checks")
    @described(action="trilith:RunChecks", body=CheckRequest, returns=(CheckOutcome, LateFailure))
    async def check_cluster() -> ResponseReturnValue:
        """Compare the metadata with the replicas on the disks. A retry with the same Idempotency-Key joins that
        check."""
        call, body = begin_request("trilith:RunCheck"), await read_body(CheckRequest, config.limits)
        await _reauthorize_request(admin, call)
        return slow.respond(partial(run_check, config, body, call.idempotency or call.trace_id))

    @blueprint.get("/checks")
    @described(action="trilith:RunChecks", returns=LatestCheck)
    async def get_latest_check() -> ResponseReturnValue:
        """Return the latest check that was requested on this host. A check continues if its client disconnects."""
        begin_request("trilith:GetCheck")
        return jsonify(await trio.to_thread.run_sync(latest_check, config)), NO_STORE

    @blueprint.delete("/checks")
    @described(action="trilith:RunChecks")
    async def stop_running_check() -> ResponseReturnValue:
        """Stop the check that is running on this host."""
        begin_request("trilith:StopCheck")
        await trio.to_thread.run_sync(BackgroundProcess(config, CHECK).stop)
        return "", 204

    def respond_to_disk_request(call: Call, name: str, body: DiskRequest) -> ResponseReturnValue:
        async def work() -> DiskOutcome:
            if isinstance(body, DiskRemoval) and find_removable_folder(config, name):
                await _reauthorize_request(admin, call)
                output = await run_task_in_subprocess(config, RemoveServerDisk(name, body.lose_chunks, body.plan))
                return msgspec.json.decode(output, type=DiskOutcome)
            await nodes.polls.poll_skipped_daemons()
            left = (
                _remaining_manual_steps(await status(), name) if isinstance(body, DiskRemoval) and not body.plan else ()
            )
            done = await execute_disk_request(admin, name, body, lambda _plan: _reauthorize_request(admin, call))
            return replace(done, lines=done.lines + left)

        call.notes.action += "Plan" * body.plan
        return slow.respond(work)

    _add_cancel_route(blueprint, admin, slow)
    process_lock = trio.Lock()  # each process that a backup route waits for needs much memory
    _add_backup_routes(blueprint, admin, slow, process_lock)
    _add_restore_routes(blueprint, admin, slow, process_lock)
    return blueprint


def _add_cancel_route(blueprint: Blueprint, admin: Admin, slow: SlowRequestRunner) -> None:
    lock = trio.Lock()

    @blueprint.post("/disks/cancel")
    @described(action="trilith:ManageDisks", body=DriveChange, returns=(DriveChange, DiskOutcome, LateFailure))
    async def cancel_drive_change() -> ResponseReturnValue:
        """Cancel a change of a server's drives. The status then shows how the server reverses that change."""
        call, body = begin_request("trilith:CancelDriveChange"), await read_body(DriveChange, admin.config.limits)

        async def work() -> DriveChange | DiskOutcome:
            async with lock:
                await _reauthorize_request(admin, call)
                output = await run_task_in_subprocess(admin.config, CancelDriveChange(body.change, bool(body.plan)))
            return msgspec.json.decode(output, type=DiskOutcome) if body.plan else body

        call.notes.action += "Plan" * bool(body.plan)
        return slow.respond(work)


def _add_backup_routes(blueprint: Blueprint, admin: Admin, slow: SlowRequestRunner, process_lock: trio.Lock) -> None:
    config, manages_backups = admin.config, partial(described, action="trilith:ManageBackups")

    @blueprint.get("/backups/schedules")
    @described(action="trilith:ReadStatus", returns=ScheduleList)
    async def list_backup_schedules() -> ResponseReturnValue:
        """List the schedules of full backups. The status shows the progress and the errors of their runs."""
        begin_request("trilith:ListBackupSchedules")
        return jsonify(await list_schedules(admin)), NO_STORE

    @blueprint.post("/backups/schedules")
    @manages_backups(body=BackupOptions, status=204)
    async def set_backup_schedule() -> ResponseReturnValue:
        """Set the schedule of a destination that has a full backup. Without `every_s`, remove the schedule."""
        call, body = begin_request("trilith:SetBackupSchedule"), await read_body(BackupOptions, config.limits)
        call.notes.resource = f"/backups/schedules/{body.destination}"
        await check_schedule_keeps_runs(admin, process_lock, body)
        async with process_lock:
            await _reauthorize_request(admin, call)
            await change_schedule(admin, body)
        return "", 204

    @blueprint.post("/backups/forget")
    @manages_backups(body=BackupDestination, status=204)
    async def forget_backup_destination() -> ResponseReturnValue:
        """Remove a destination and its schedule from the cluster. The runs at the destination are kept."""
        call, body = begin_request("trilith:ForgetBackup"), await read_body(BackupDestination, config.limits)
        call.notes.resource = f"/backups/forget/{body.destination}"
        async with process_lock:
            await _reauthorize_request(admin, call)
            await forget_backup(admin, body.destination)
        return "", 204

    @blueprint.get("/backups/password")
    @described(action="trilith:ReadStatus", returns=BackupPasswordFacts)
    async def get_backup_password() -> ResponseReturnValue:
        """Return which password opens the backups."""
        begin_request("trilith:GetBackupPassword")
        return jsonify(await trio.to_thread.run_sync(describe_password, config)), NO_STORE

    @blueprint.post("/backups/password")
    @described(body=NewBackupPassword, status=204)
    async def set_backup_password() -> ResponseReturnValue:
        """Set the backup password. This needs the root key, because the password reveals all keys in a backup."""
        begin_request("trilith:SetBackupPassword")
        body = await read_body(NewBackupPassword, config.limits)
        async with process_lock:
            await change_password(config, admin.meta.client, body.password)
        return "", 204

    @blueprint.post("/backups/add")
    @manages_backups(body=BackupOptions, returns=(LatestBackup, LateFailure))
    async def add_backup() -> ResponseReturnValue:
        """Start a full backup on this host, and with `every_s` schedule it. A new folder needs the root key."""
        call, body = begin_request("trilith:StartBackup"), await read_body(BackupOptions, config.limits)
        call.notes.resource = f"/backups/add/{body.destination}"
        await _reauthorize_request(admin, call)
        return slow.respond(partial(start_backup, admin, body, call))

    @blueprint.get("/backups/add")
    @manages_backups(returns=LatestBackup)
    async def get_latest_backup() -> ResponseReturnValue:
        """Return the latest backup that was requested on this host. A backup continues if its client disconnects."""
        begin_request("trilith:GetBackup")
        return jsonify(await latest_backup(admin)), NO_STORE

    @blueprint.delete("/backups/add")
    @manages_backups(status=204)
    async def stop_running_backup() -> ResponseReturnValue:
        """Stop the backup that was requested on this host. The next run reuses what this run has sent."""
        begin_request("trilith:StopBackup")
        await trio.to_thread.run_sync(BackgroundProcess(config, BACKUP).stop)
        return "", 204

    @blueprint.post("/backups/runs")
    @manages_backups(body=BackupDestination, returns=(SavedRuns, LateFailure))
    async def list_backup_runs() -> ResponseReturnValue:
        """List the runs of a full backup."""
        call, body = begin_request("trilith:ListBackupRuns"), await read_body(BackupDestination, config.limits)
        await _reauthorize_request(admin, call)
        return slow.respond(partial(list_saved_runs, admin, process_lock, body))


def _add_restore_routes(blueprint: Blueprint, admin: Admin, slow: SlowRequestRunner, process_lock: trio.Lock) -> None:
    config = admin.config

    @blueprint.post("/backups/ls")
    @described(action="trilith:RestoreObjects", body=BackupLs, returns=(BackupListing, LateFailure))
    async def list_backup() -> ResponseReturnValue:
        """List the runs of a full backup, and the buckets or one folder of a run."""
        call, body = begin_request("trilith:ListBackup"), await read_body(BackupLs, config.limits)
        await _reauthorize_request(admin, call)
        return slow.respond(partial(list_backup_run, admin, process_lock, body))

    @blueprint.post("/backups/get")
    @described(action="trilith:RestoreObjects", body=BackupGet, returns=(Extracted, LateFailure))
    async def get_from_backup() -> ResponseReturnValue:
        """Restore a key, a prefix or a bucket from a full backup. A retry waits for the same restore."""
        call, body = begin_request("trilith:RestoreObjects"), await read_body(BackupGet, config.limits)
        await _reauthorize_request(admin, call)
        return slow.respond(partial(run_restore, admin, body, call.idempotency or call.trace_id))

    @blueprint.get("/backups/get")
    @described(action="trilith:RestoreObjects", returns=LatestRestore)
    async def get_latest_restore() -> ResponseReturnValue:
        """Return the latest restore that was requested on this host. A restore continues if its client disconnects."""
        begin_request("trilith:GetRestore")
        return jsonify(await trio.to_thread.run_sync(latest_restore, config)), NO_STORE

    @blueprint.delete("/backups/get")
    @described(action="trilith:RestoreObjects")
    async def stop_running_restore() -> ResponseReturnValue:
        """Stop the restore that is running on this host. Objects that were already restored are kept."""
        begin_request("trilith:StopRestore")
        await trio.to_thread.run_sync(BackgroundProcess(config, RESTORE).stop)
        return "", 204


async def _reauthorize_request(admin: Admin, call: Call) -> None:
    """Authorize the request again, because its permission may have been revoked during the upload or the planning."""
    call.deadline = admin.meta.deadline()
    await call.authorization.reauthorize(call)


def _remaining_manual_steps(facts: StatusFacts, name: str) -> tuple[str, ...]:
    """Return the manual steps that remain after the removal of a disk. `facts` is the status before the removal."""
    host = next((one for one in facts.hosts if name in one.disks), None)
    host_name = host.name if host and host.name else "its host"
    command = shlex.join(("trilith", "disk", "remove", name, *(("--dir", host.folder) if host and host.folder else ())))
    parents = {Path(one.folder).parent for one in facts.chunkds if one.name == name and one.folder}
    members = [
        one.name for one in facts.members if host and one.name in host.members and Path(one.folder).parent in parents
    ]
    then = (
        f". Keep the drive mounted, because it also has the metadata of {', '.join(members)}"
        if members
        else " before you unmount the drive"
    )
    return (
        f"to stop its chunk daemon, open a shell on {host_name} and run `{command}`{then}",
        "keep the disk's folder until the status is ok",
    )
