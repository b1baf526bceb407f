"""Prepares the files and folders in the options of a command that creates or starts a host."""

import os
from pathlib import Path
from typing import Any

from cluster.config import FILE_NAME
from cluster.local.accounts import was_root
from cluster.local.owner import act_as_owner
from cluster.local.waiting import refuse_waiting_host


def start_as_owner(folder: Path, options: dict[str, Any], *, serves: bool = False) -> dict[str, Any]:
    """Act as the owner of a folder, and return the options with files that the owner can read. The owner also gets the
    new folders in `disks` and `member_dir`. A process that `serves` keeps none of root's rights.

    Raises Refused (WrongOwner, BadFolder, AlreadyRunning), OSError.
    """
    act_as_owner(folder, starts=True)
    refuse_waiting_host(folder)
    is_repeated = serves and os.path.exists(folder / FILE_NAME)  # a host starts also without some of its drives
    for named in (*(() if is_repeated else options.get("disks", ())), *options.get("member_dir", ())):
        prepare_folder(folder, Path(named))
    if was_root():
        from cluster.local.sudo import give_up_root, readable  # a supervisor would keep it in memory

        options = {name: readable(value) if isinstance(value, Path) else value for name, value in options.items()}
        if serves:
            give_up_root()
    return options


def prepare_folder(cluster: Path, folder: Path, *, plan: bool = False) -> None:
    """Make sure that the processes of the cluster in the folder `cluster` can write to a folder that the user has
    named. With `plan`, nothing is changed. Raises Refused (BadFolder, WrongOwner), OSError."""
    from cluster.local.services import refuse_outside_sandbox  # a supervisor would keep these in memory
    from cluster.local.sudo import provide_folder

    refuse_outside_sandbox(cluster, folder)
    if not plan:
        provide_folder(folder)
