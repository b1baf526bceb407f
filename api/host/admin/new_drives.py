"""Completes the recovery of a server whose lost drives were replaced, for `trilith recover --new-drive`."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from api.client.terminal import print_message
from api.host.admin.disks import change_disk
from api.host.admin.reshape import add_server_folder
from api.host.background import start_supervisor_detached, stop_cluster
from api.host.recovery.steps import RecoveryPlan
from api.host.session import run_with_admin
from api.host.spec import HostSpec
from api.operator.admin.action import ActionObserver
from api.operator.admin.check.resume import plan_cluster_resume, resume_paused_cluster
from api.operator.admin.schema import DiskRemoval
from cluster.errors import Refused
from cluster.exit_codes import CommandExit
from cluster.host_files import is_server_folder
from cluster.local.restored import MADE_FILE, RECOVERY_FOLDER
from cluster.local.supervisor import load_supervisor_config, supervisor_pid
from cluster.local.takeover import enclosing_minio_folder


def require_new_drives(folder: Path, drives: Sequence[str]) -> None:
    """Check that `folder` belongs to a `trilith server`, and that each of `drives` is another existing directory.

    Raises Refused (BadFolder) otherwise.
    """
    if drives and not is_server_folder(folder):
        raise Refused(
            "BadFolder", f"--new-drive works only for `trilith server`, and {folder} is not a directory of a server"
        )
    for one in map(Path, drives):
        if not enclosing_minio_folder(one).is_dir() or one.resolve() == folder.resolve():
            raise Refused(
                "BadFolder",
                f"--new-drive needs an existing directory other than the one being recovered, but got {one}",
            )


def finish_server_recovery(
    folder: Path, plan: RecoveryPlan, drives: Sequence[str], observer: ActionObserver
) -> CommandExit:
    """Start the recovered cluster on private ports, add the new drives, and stop the cluster again.

    If no object is missing, also remove the lost disks and resume the paused background work. The function is safe to
    repeat. Errors of the individual steps propagate.
    """
    if supervisor_pid(folder) is None:
        start_supervisor_detached(
            HostSpec(folders=(folder,), listen="127.0.0.1", port=0, admin_listen="127.0.0.1", admin_port=0)
        )
    try:
        for one in drives:
            add_server_folder(load_supervisor_config(folder), Path(one), observer)
        config = load_supervisor_config(folder)
        found = {node.disk_id for node in config.chunkd}
        for disk in plan.facts.disks if plan.has_all_objects else ():
            if disk.state != "removed" and disk.disk_id not in found:
                change_disk(config, disk.node, DiskRemoval(), observer)
        if plan.has_all_objects:
            (resumption := run_with_admin(config, partial(plan_cluster_resume, checks=True))).raise_if_risky()
            run_with_admin(config, partial(resume_paused_cluster, plan=resumption))
    finally:
        stop_cluster(folder)
    (folder / RECOVERY_FOLDER / MADE_FILE).unlink()
    if not plan.has_all_objects:
        print_message(
            "some objects are missing, so the lost disks stay listed and the cluster is paused: see `trilith status`"
        )
    observer.result_line(
        "the server is recovered. Start it with its usual command line; it then copies data to the new drives"
    )
    return CommandExit.OK if plan.has_all_objects else CommandExit.INCOMPLETE
