"""Cancels the addition, the removal or the replacement of a server's drives.

A command only stores its request. The supervisor then stops the task that makes the change, and the next task reverses
the change (`api.host.admin.reshape`). So only one process changes the drives, and a restart loses no request.
"""

from collections.abc import Callable
from copy import replace
from functools import partial
from pathlib import Path

from api.host.admin.layout import cancel_improvement
from api.host.admin.reshape import (
    added_folders,
    check_folder_removal,
    describe_keys_in_released_folders,
    find_server_folder,
    wait_for_drive_change,
)
from api.host.background import wait_until
from api.host.folders.folder import CANCELLED_FILE
from api.host.session import run_with_admin
from api.operator.admin.action import ActionObserver
from api.operator.admin.disks.remove import plan_removal
from api.operator.admin.schema import DiskRemoval
from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import Refused, Unavailable
from cluster.local.hints import status_command
from cluster.local.server_layout import CancelRequest, ServerLayout, change_layout, read_layout
from cluster.local.supervisor import supervisor_pid, wait_until_host_files_saved
from cluster.local.takeover import enclosing_minio_folder
from cluster.work_folder import FolderFinding, has_running_supervisor, read_folder_problems, server_folders

RELEASE_TIMEOUT_S = 60.0
"""How long the supervisor may take to stop the processes on a drive."""


def cancel_reported_change(config: Config, change: str, observer: ActionObserver, *, plan: bool) -> None:
    """Cancel a change by its name in the status, such as `remove /mnt/d4`. Does not wait for data to move back.

    Raises Refused (CannotCancel) if no such change is in progress, and the errors of that kind of cancellation.
    """
    words = change.split(" ", 1)
    match words if _find_change(config, *words) else None:
        case ["add"] if plan:
            cancel_growth(config, observer, plan=True)
        case ["add"]:
            _request_end_of_growth(config, observer, plan=False)
        case ["remove", folder]:
            cancel_removal(config, Path(folder), observer, plan=plan)
        case ["replace", folder]:
            cancel_replacement(config, folder, observer, plan=plan)
        case ["layout"] if plan:
            observer.result_line("the server would return to its previous layout")
        case ["layout"]:
            cancel_improvement(config, observer)
        case _:
            raise Refused("CannotCancel", f"the change {change!r} is not in progress")


def cancel_removal(config: Config, folder: Path, observer: ActionObserver, *, plan: bool) -> None:
    """Cancel the removal of a folder, and of any folder that is being removed together with it.

    Raises Refused (CannotCancel) if the folder is not being removed, or if its disk has already left the cluster.
    Raises Unavailable (NotRunning) if the server is not running.
    """
    _require_running_server(config)
    found, leaving = find_server_folder(config, folder), {*read_layout(config).leaving}
    if found is None or leaving.isdisjoint(found.nodes):
        raise Refused("CannotCancel", f"{folder} is not being removed from the server")
    if plan:
        observer.result_line(f"{folder} would stay in the server, and the buckets would get their previous redundancy")
        return
    _request_cancellation(config, "removal", lambda layout: bool(layout.leaving))
    wait_for_drive_change(config, observer, lambda layout: not layout.cancel)
    if read_layout(config).leaving or find_server_folder(config, folder) is None:
        raise Refused(
            "CannotCancel",
            f"the removal of {folder} is too far advanced. When it has finished, empty the folder to add it again",
        )
    observer.result_line(
        f"the removal is cancelled, and {folder} stays in the server. "
        f"{status_command(config.base)} reports ok when the data has moved back"
    )


def cancel_growth(config: Config, observer: ActionObserver, *, plan: bool) -> None:
    """Remove the folders that the server is adding, and wait until their data has moved back.

    Raises Refused: CannotCancel if the server is not growing, and the errors of `check_folder_removal`. Raises
    Unavailable (NotRunning) if the server is not running.
    """
    drives, before = _request_end_of_growth(config, observer, plan=plan), server_folders(config.base)
    if plan:
        observer.result_line("the server would release the new folders")
        return
    wait_for_drive_change(config, observer, lambda layout: not (layout.cancel or layout.leaving))
    if len(after := server_folders(config.base)) > drives:
        raise Refused("CannotCancel", "the new folders stay in the server, because their removal was cancelled")
    observer.result_line(
        "the growth is cancelled: unmount the new drives, and remove their folders from the command line. "
        + describe_keys_in_released_folders(
            config, [one for one in before if all(one.path != kept.path for kept in after)]
        )
    )


def _request_end_of_growth(config: Config, observer: ActionObserver, *, plan: bool) -> int:
    """Check that a growth can be cancelled, and request that unless `plan` is set. Returns the previous number of
    drives."""
    _require_running_server(config)
    if _find_change(config, "add") is None:
        is_removing = bool(read_layout(config).leaving)
        advice = "it is removing a folder" if is_removing else "`trilith disk remove FOLDER` removes a drive"
        raise Refused("CannotCancel", f"the server is not adding drives; {advice}")
    drives = read_layout(config).previous_drives
    if added := added_folders(config):
        check_folder_removal(config, added, observer, DiskRemoval())
    if not plan:
        _request_cancellation(config, "growth", lambda layout: layout.previous_drives == drives and not layout.leaving)
    return drives


def cancel_replacement(config: Config, name: str, observer: ActionObserver, *, plan: bool) -> None:
    """Stop rebuilding the data on a new drive, and release the drive. `name` is its folder or its disk.

    Raises Refused: CannotCancel if the drive is not being rebuilt, or if the server cannot do without it. Raises
    Unavailable if the server is not running, or does not release the drive in time.
    """
    _require_running_server(config)
    folders = server_folders(config.base)
    found = next((one for one in folders if name in one.nodes), None) or find_server_folder(config, Path(name))
    if found is None or _find_change(config, "replace", shown := str(enclosing_minio_folder(Path(found.path)))) is None:
        raise Refused("CannotCancel", f"the server is not rebuilding the data on {name}")
    others = {node for one in folders if one.works and one != found for node in one.nodes}
    if 2 * sum(node.name in others for node in config.member) <= len(config.member):
        raise Refused("CannotCancel", f"the metadata has no quorum without {shown}; bring the other drives back first")
    for disk in (node.name for node in config.chunkd if node.name in found.nodes):
        planned = run_with_admin(config, partial(plan_removal, name=disk), quiet=True)
        if planned.serves and planned.report.missing:
            raise Refused(
                "CannotCancel",
                f"some objects can only be read with {shown}; `trilith disk remove` moves them to the other drives",
            )
    if plan:
        observer.result_line(f"the server would release {shown}, and wait for another drive")
        return
    write_file(Path(found.path, CANCELLED_FILE), b"", 0o600)
    wait_until_host_files_saved(Path(config.base))
    if not wait_until(lambda: not has_running_supervisor(Path(found.path)), RELEASE_TIMEOUT_S, pause_s=0.5):
        raise Unavailable("StillRunning", f"the server still uses {shown}; see {status_command(config.base)}")
    observer.result_line(
        f"the replacement is cancelled: unmount {shown}, and mount an empty drive in its place. "
        + describe_keys_in_released_folders(config, [found])
    )


def _require_running_server(config: Config) -> None:
    if supervisor_pid(Path(config.base)) is None:
        raise Unavailable("NotRunning", "the server is not running; start it with all its folders, and then cancel")


def _find_change(config: Config, *words: str) -> FolderFinding | None:
    """Return the supervisor's report of the change that the disk command with these `words` cancels, or None."""
    findings = read_folder_problems(config.unresolved_path(config.run))
    return next((one for one in findings if one.cancel == ("disk", *words, "--cancel")), None)


def _request_cancellation(config: Config, change: CancelRequest, is_running: Callable[[ServerLayout], bool]) -> None:
    def request(layout: ServerLayout) -> ServerLayout:
        if not is_running(layout):
            raise Refused("CannotCancel", f"the {change} has finished in the meantime")
        return replace(layout, is_changing=True, cancel=change)

    change_layout(config, request)
    wait_until_host_files_saved(Path(config.base))
