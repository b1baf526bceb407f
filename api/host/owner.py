"""Lets a host that is started by root run as the owner of its folder, and still use the paths that root has
specified."""

import os
from copy import replace
from pathlib import Path

from api.host.folders.unmounted import refuse_unmounted_cluster_folder
from api.host.spec import HostSpec
from cluster.config import FILE_NAME
from cluster.local.accounts import was_command_started_as_root
from cluster.local.owner import act_as_cluster_owner
from cluster.local.waiting import refuse_if_autojoin_waiting
lazy from cluster.local.services import refuse_folder_outside_sandbox
lazy from cluster.local.sudo import drop_root_permanently, give_folder_to_owner, readable_input_path


def start_as_owner(spec: HostSpec, *, serves: bool = False) -> HostSpec:
    """Switch to the user who owns the spec's folder, and make that user the owner of the new disk and member folders.

    Returns the spec with files that the owner can read. If `serves` is set, the process drops root's privileges
    permanently. Raises Refused: NotMounted if the folder's drive is missing, WrongOwner or BadFolder if the owner
    cannot use a folder, and AlreadyRunning if `autojoin` is waiting in the folder.
    """
    if not spec.is_server:  # a server can do without some of its folders, and checks them together
        refuse_unmounted_cluster_folder(spec.folder, (*spec.disks, *spec.member_dir))
    act_as_cluster_owner(folder := spec.folder, starts=True)
    refuse_if_autojoin_waiting(folder)
    # A host that already has a cluster must start even if some of its drives are missing.
    is_repeated = serves and os.path.exists(folder / FILE_NAME)
    for named in (*(() if is_repeated else spec.disks), *spec.member_dir):
        make_folder_writable_for_cluster(folder, Path(named))
    if was_command_started_as_root():
        if public := spec.public:
            public = replace(
                public, certificate=readable_input_path(public.certificate), key=readable_input_path(public.key)
            )
        spec = replace(spec, public=public, root_key_file=readable_input_path(spec.root_key_file))
        if serves:
            drop_root_permanently()
    return spec


def make_folder_writable_for_cluster(cluster: Path, folder: Path, *, plan: bool = False) -> None:
    """Make sure that the processes of the cluster in the folder `cluster` can write to a folder that the user has
    specified.

    With `plan`, nothing is changed. Raises Refused (BadFolder, WrongOwner) or OSError if they cannot.
    """
    refuse_folder_outside_sandbox(cluster, folder)
    if not plan:
        give_folder_to_owner(folder)
