"""Entry point of `python -m api.host.admin FOLDER TASK`, which runs one task of `api.runtime.workers.tasks`.

If the task fails, the error is printed as JSON.
"""

import sys
from pathlib import Path

import msgspec

from api.host.admin.cancel import cancel_reported_change
from api.host.admin.layout import adapt_to_replaced_drive, require_space_on_new_drive
from api.host.admin.replace_disk import replace_disk
from api.host.admin.replace_member import prepare_member, replace_member
from api.host.admin.reshape import reshape_server
from api.host.admin.server_disks import request_server_disk_removal
from api.host.session import run_with_admin
from api.operator.admin.action import LineCollector
from api.operator.admin.backup_schedules import remove_schedule
from api.operator.admin.schema import DiskOutcome, DiskRemoval
from api.runtime.workers.tasks import (
    CancelDriveChange,
    ForgetDestination,
    PrepareMember,
    RemoveServerDisk,
    Reshape,
    ScheduleBackup,
    Task,
)
from cluster.config import FILE_NAME, MemberConfig, load
from cluster.errors import Refused, TrilithError
from cluster.local.supervisor import wait_until_host_files_saved
from metaraft.protocol.commands.backups import SetBackupSchedule


def main(folder: Path, task: Task) -> None:
    output = None
    try:
        config = load(folder / FILE_NAME)
        if isinstance(task, PrepareMember):
            prepare_member(config, task.name, task.incarnation)
        elif isinstance(task, Reshape):
            reshape_server(config, [*map(Path, task.new)])
        elif isinstance(task, CancelDriveChange):
            cancel_reported_change(config, task.change, result := LineCollector(), plan=task.plan)
            output = DiskOutcome(result.lines)
        elif isinstance(task, ScheduleBackup):
            command = msgspec.json.decode(task.command, type=SetBackupSchedule)
            run_with_admin(config, lambda admin: admin.meta.commit(command), quiet=True)
        elif isinstance(task, ForgetDestination):
            run_with_admin(config, lambda admin: remove_schedule(admin, task.destination, forget=True), quiet=True)
        elif isinstance(task, RemoveServerDisk):
            output = request_server_disk_removal(config, task.name, DiskRemoval(task.lose_chunks, task.plan))
        elif isinstance(config.node_named(task.name), MemberConfig):
            require_space_on_new_drive(config, task.name)
            replace_member(config, task.name)
        else:
            replace_disk(config, task.name)
            adapt_to_replaced_drive(load(folder / FILE_NAME), task.name)
        wait_until_host_files_saved(folder)
    except (TrilithError, OSError) as error:
        failure = error if isinstance(error, TrilithError) else Refused(type(error).__name__, str(error))
        sys.stdout.buffer.write(msgspec.json.encode(failure.to_wire()))
        sys.exit(1)
    if output is not None:
        sys.stdout.buffer.write(msgspec.json.encode(output))


if __name__ == "__main__":
    main(Path(sys.argv[1]), msgspec.json.decode(sys.argv[2], type=Task))
