"""Removes a disk of a `trilith server` by its name. The disk leaves with its folder, which may also have a member."""

from pathlib import Path

from api.host.admin.reshape import begin_folder_removal
from api.operator.admin.action import LineCollector
from api.operator.admin.disks.server_state import find_removable_folder
from api.operator.admin.schema import DiskOutcome, DiskRemoval
from cluster.config import Config
from cluster.errors import Refused
from cluster.local.server_layout import read_layout
from cluster.local.takeover import enclosing_minio_folder


def request_server_disk_removal(config: Config, name: str, request: DiskRemoval) -> DiskOutcome:
    """Plan or begin the removal of the folder that has the disk `name`, without waiting for its data to move.

    Raises Refused (UnknownNode) if the server has no such folder, and the errors of `begin_folder_removal`.
    """
    if (folder := find_removable_folder(config, name)) is None:
        raise Refused("UnknownNode", f"the server has no folder with the disk {name}")
    shown, plan = enclosing_minio_folder(Path(folder.path)), LineCollector()
    if name not in read_layout(config).leaving:
        begin_folder_removal(config, folder, plan, request)
        if request.plan:
            return DiskOutcome((f"{shown} would leave the server, with its data and any metadata on it", *plan.lines))
    return DiskOutcome(
        (
            f"{shown} is being removed from the server, and the status shows the progress",
            (
                "when the removal has finished, unmount the drive, and delete its folder from the server's command "
                "line. Keep its files until the status is ok"
            ),
        )
    )
