"""Lets a host that root starts run as the owner of its folder, and still use the paths that root has named."""

import os
from copy import replace
from pathlib import Path

from api.host.spec import HostSpec
from cluster.config import FILE_NAME
from cluster.local.accounts import was_root
from cluster.local.owner import act_as_owner
from cluster.local.waiting import refuse_waiting_host


def start_as_owner(spec: HostSpec, *, serves: bool = False) -> HostSpec:
    """Continue as the owner of the spec's folder, and give that owner the new folders for disks and members.

    Returns the spec with files that the owner can read. A process that `serves` keeps none of root's permissions.
    Raises Refused: WrongOwner or BadFolder if the owner cannot use a folder, and AlreadyRunning if `autojoin` waits
    there.
    """
    act_as_owner(folder := spec.folder, starts=True)
    refuse_waiting_host(folder)
    is_repeated = serves and os.path.exists(folder / FILE_NAME)  # a host starts also without some of its drives
    for named in (*(() if is_repeated else spec.disks), *spec.member_dir):
        prepare_folder(folder, Path(named))
    if was_root():
        from cluster.local.sudo import give_up_root, readable  # a supervisor would keep the module in memory

        if public := spec.public:
            public = replace(public, certificate=readable(public.certificate), key=readable(public.key))
        spec = replace(spec, public=public, root_key_file=readable(spec.root_key_file))
        if serves:
            give_up_root()
    return spec


def prepare_folder(cluster: Path, folder: Path, *, plan: bool = False) -> None:
    """Make sure that the processes of the cluster in the folder `cluster` can write to a folder that the user has
    named. With `plan`, nothing is changed. Raises Refused (BadFolder, WrongOwner), OSError."""
    from cluster.local.services import refuse_outside_sandbox  # a supervisor would keep these in memory
    from cluster.local.sudo import provide_folder

    refuse_outside_sandbox(cluster, folder)
    if not plan:
        provide_folder(folder)
