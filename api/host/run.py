"""Runs a host: opens its folders, applies the start options to the configuration, and supervises the nodes until a
signal.

The supervisor stays in memory as long as the host runs. So code that only some starts need is imported where it is
used.

A start has these steps:

1. A command builds a `HostSpec`. `trilith up` and `trilith autojoin` have one folder, whereas each folder of `trilith
   server` is a disk. `autojoin` first finds the other hosts, and creates or joins their cluster.
2. The folders are locked. `api.host.folders` finds the newest copy of the configuration and the keys, and repairs the
   other copies.
3. If no folder has a cluster, `api.host.first_start` creates one. `cluster.planner` decides the layout of a server.
4. `cluster.local.supervisor` starts the other roles, and `api.host.folders.monitor` watches the drives.
"""

import contextlib
import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from copy import replace
from functools import partial
from pathlib import Path

import trio

from api.client import known_clusters
from api.client.terminal import print_message
from api.host import foreground
from api.host.first_start import (
    client_connection_instructions,
    create_cluster_in_locked_folders,
    read_root_key,
    refuse_well_known_root_key,
)
from api.host.folders.folder_set import FolderSet
from api.host.spec import HostSpec
from cluster.config import FILE_NAME, Config, load, role_of
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.identity import read_credentials
from cluster.installed import VersionReplaced, restart_on_version_change
from cluster.local.address import address_change_advice, apply_address_change
from cluster.local.api_processes import adjust_api_process_count
from cluster.local.create import STEWARD_NAME, require_shared_mmap
from cluster.local.endpoints import Endpoints
from cluster.local.first_layout import record_creating_command
from cluster.local.hosts import (
    has_server_folder_moved,
    is_reachable_by_other_hosts,
    local_nodes_only,
    own_host_address,
    pending_address_change,
    record_cluster_folder_path,
    refuse_copied_folder,
)
from cluster.local.key_files import record_given_secret
from cluster.local.key_wrapping import apply_master_key_at_start
from cluster.local.owner import refuse_root_owned_files
from cluster.local.restored import JOINING_FILE, refuse_unfinished_recovery
from cluster.local.standby import REUSED_FOLDER, TOKEN_VARIABLE, refuse_on_standby
from cluster.local.stderr_echo import make_stderr_nonblocking
from cluster.local.supervisor import PID_FILE, RUN_NAME, Supervisor
from cluster.local.takeover import refuse_start_if_minio_data_unverified, refuse_unfinished_takeover
from cluster.local.waiting import refuse_if_autojoin_waiting
from cluster.machine import memory_limit
from cluster.master_key import supplying
from cluster.memory import STARTED_SHARE, describe_memory_shortage, idle_memory_bytes
from cluster.ports import StartupListenSocket, format_listen_address, parse_listen_address, reserved_ports
from cluster.process import EXTRAS_VARIABLE
from cluster.tasks import leaf_exceptions
from cluster.work_folder import is_work_folder
lazy from api.host.member_dirs import spread_members_over_folders
lazy from api.host.new_node import add_node, plan_chunk_daemon
lazy from api.operator.admin.requested_work import KINDS, BackgroundProcess


def run_host(
    spec: HostSpec,
    steps: Sequence[foreground.StartupStep] = (),
    folders: FolderSet | None = None,
    early: StartupListenSocket | None = None,
) -> foreground.NextAction:
    """Run a host until a signal arrives, and create its cluster first if there is none.

    The `steps` run as soon as the cluster accepts writes. A caller that has prepared the host's files passes its open
    `folders`, and a caller that has opened the object port passes it as `early`. Raises Refused if the folders or the
    spec do not allow the start, and Unavailable if the host cannot serve.
    """
    if spec.apply_file:
        steps = [*steps, partial(apply_declarations_at_start, spec.apply_file)]
    with open_folders(spec) if folders is None else contextlib.nullcontext(folders) as opened:
        if not spec.is_server and (config := load(opened.base / FILE_NAME)).is_server and config.api:
            refuse_well_known_root_key(config, read_root_key(spec.root_key_file))
        with contextlib.suppress(Refused, OSError):  # only a new cluster needs the given root key
            if not spec.is_server and (key := read_root_key(spec.root_key_file)):
                record_given_secret(load(opened.base / FILE_NAME), key.secret_key)
        return _run_nodes_with_restarts(spec, opened, steps, early or StartupListenSocket())


@contextlib.contextmanager
def open_folders(spec: HostSpec, create: Callable[[FolderSet], object] | None = None) -> Iterator[FolderSet]:
    """Lock the folders of a host, repair their configuration and key files, and supply its master key.

    If the folders contain no cluster, `create` creates one, by default from the spec. Raises Refused if a folder must
    not be used, and Unavailable (DriveHangs) if a needed drive hangs.
    """
    # The folder paths of `trilith server` are not resolved, because that would access the drives, and a drive may hang.
    paths = spec.folders if spec.is_server else [spec.folder.resolve()]
    with FolderSet(paths, is_server=spec.is_server, check=partial(_require_startable_folder, spec)) as folders:
        folders.open(
            partial(create, folders) if create else partial(create_cluster_in_locked_folders, spec, forks=True)
        )
        key, message = apply_master_key_at_start(load(folders.base / FILE_NAME))
        if message:
            folders.refresh(trusts_base=True)
            print_message(message)
        with supplying(key):
            yield folders


def apply_declarations_at_start(file: str, config: Config, endpoints: Endpoints) -> None:
    """Apply a `trilith apply` file in a child process, which prints the outcome.

    In the supervisor itself, the imports would permanently use megabytes of memory. Raises Refused (NotApplied) if the
    file cannot be applied.
    """
    line = [sys.executable, "-P", "-m", "api.operator.declarations.file", file, config.base, endpoints.operator]
    if subprocess.run(line, stdin=subprocess.DEVNULL, check=False).returncode:  # noqa: S603 - our own module
        raise Refused("NotApplied", f"{file} could not be applied; see above")


def _require_startable_folder(spec: HostSpec, folder: Path) -> None:
    """Check that a host may start from this folder.

    Raises Refused if the folder is unusable because of a run as root, another start or an unfinished recovery, or if
    the folder is a copy whose configured paths still lead to the original's drives.
    """
    refuse_root_owned_files(folder)
    refuse_if_autojoin_waiting(folder)
    refuse_unfinished_recovery(folder)
    if os.path.exists(folder / REUSED_FOLDER):
        raise Refused("NotPrimary", f"{folder} was becoming a standby; start `trilith server` with --standby to finish")
    if not spec.is_server:
        refuse_on_standby(folder, "start it with `trilith server` and all of its folders")
        if os.environ.get(TOKEN_VARIABLE) and not os.path.exists(folder / FILE_NAME):
            raise Refused("BadConfig", f"{TOKEN_VARIABLE} is set, but only `trilith server FOLDER` starts a standby")
    with suppress_refused("BadConfig"):
        config = load(folder / FILE_NAME)
        # A single-machine server skips the check for a copied folder, because it corrects the paths in its
        # configuration automatically.
        if not spec.is_server or is_reachable_by_other_hosts(config):
            refuse_copied_folder(config)
        if not spec.is_server and has_server_folder_moved(config):
            message = (
                f"{folder} is a folder of a server that was moved or copied; start it with `trilith server` and all "
                "of its folders"
            )
            raise Refused("CopiedFolder", message)
        if not spec.is_server:
            refuse_start_if_minio_data_unverified(config)
    if spec.is_server and (folder / FILE_NAME).exists() and any(folder.glob("meta-*/store")):
        require_shared_mmap(folder)


@restart_on_version_change()
def _run_nodes_with_restarts(
    spec: HostSpec, folders: FolderSet, steps: Sequence[foreground.StartupStep], early: StartupListenSocket
) -> foreground.NextAction:
    """Run the host's nodes, and restart them when the host gets another address or must switch to a work folder."""
    is_first = True
    try:
        while (then := _run_nodes_once(spec, folders, steps, early, forks=is_first)) == "restart":
            # The root key file may have been deleted since the first start.
            is_first, spec = False, replace(spec, root_key_file=None)
            folders.refresh()
            if not is_work_folder(folders.base) and not folders.can_run_without_work_folder():
                folders.use_work_folder()
            (folders.base / RUN_NAME / PID_FILE).touch()  # commands detect the restart by this file's modification time
    finally:
        with contextlib.suppress(OSError, TrilithError, VersionReplaced):
            folders.refresh(new_generation=True)
        with contextlib.suppress(OSError, TrilithError, VersionReplaced):
            _stop_background_checks_and_restores(folders.base)
    print_message("stopped")
    return then


def _stop_background_checks_and_restores(folder: Path) -> None:
    """Stop any check, backup or restore that was started through the operator API.

    These processes outlive their API process, and would keep the drive of a stopped host busy.
    """
    if any((folder / RUN_NAME).glob("requested-*")):
        for kind in KINDS:
            BackgroundProcess(load(folder / FILE_NAME), kind).stop()


def _run_nodes_once(
    spec: HostSpec,
    folders: FolderSet,
    steps: Sequence[foreground.StartupStep],
    early: StartupListenSocket,
    *,
    forks: bool,
) -> foreground.NextAction:
    """Start the nodes of this host once, and supervise them. With `forks`, they are forked from this process."""
    folder = folders.base
    if change := pending_address_change(stored := load(folder / FILE_NAME)):
        apply_address_change(stored, change)
    follows_load = spec.is_server and spec.apis is None
    cluster_config = _load_config_for_spec(folder, spec, follows_load=follows_load)
    config = local_nodes_only(cluster_config)
    os.environ[EXTRAS_VARIABLE] = "1" if follows_load and len(config.api) == 1 else ""
    refuse_unfinished_takeover(cluster_config)
    # Start no steward while this cluster takes over MinIO's data: the steward would expire objects, and a repeated
    # import would then find them missing.
    if cluster_config.is_minio_takeover_unfinished:
        config = replace(config, steward=())
    if advice := address_change_advice(cluster_config):
        print_message(advice)
    if warning := cluster_config.insecure_sign_in_warning:
        print_message(f"warning: {warning}")
    foreground.check_host_can_start(cluster_config, config)
    _check_memory_limit(config)
    if not folders.keeps_copies:  # only for `trilith up`; a server uses just the folders that it is given
        record_cluster_folder_path(cluster_config)
    with contextlib.suppress(OSError):  # a host must also start on a full drive
        record_creating_command(cluster_config)
    known_clusters.remember_cluster(folders.home, [one.path for one in folders.folders])
    if not config.member and not config.chunkd and not advice and not (folder / JOINING_FILE).exists():
        print_message(
            "no member and no chunk daemon has an address of this host; if one was just added, start this again"
        )
    if not cluster_config.steward:
        print_message(_missing_steward_advice(cluster_config))
    with reserved_ports(config.api, early) as ports, foreground.socket_folders(config):
        listening = tuple(replace(api, object_listen=ports[api.name][0]) for api in config.api)
        if for_clients := client_connection_instructions(
            replace(cluster_config, api=listening), own_host_address(cluster_config)
        ):
            print_message(for_clients)
        supervisor = Supervisor(config, say=print_message, ports=ports, early=early)
        if forks:
            supervisor.fork_children()
        make_stderr_nonblocking()  # must run after the nodes are forked, because it starts threads
        try:
            return trio.run(foreground.run_nodes, supervisor, cluster_config, config, folders, change, steps)
        except* (OSError, TrilithError) as errors:
            raise next(leaf_exceptions(errors)) from errors


def _check_memory_limit(config: Config) -> None:
    """Warn if the memory limit is low. Raises Refused (TooLittleMemory) if it is too low for the processes to start."""
    limit, roles = memory_limit(), [role_of(node) for node in config.nodes]
    if limit is not None and (text := describe_memory_shortage(limit, roles)):
        text += ", or start fewer API processes with --apis" if len(config.api) > 1 else ""
        if limit < STARTED_SHARE * idle_memory_bytes(roles):
            raise Refused("TooLittleMemory", text)
        print_message(f"warning: {text}")


def _missing_steward_advice(config: Config) -> str:
    """Return advice for a configuration that has no steward because an older release wrote it."""
    keys = f", and run `trilith process cert {STEWARD_NAME}`" if config.member[0].listen.startswith("tcp:") else ""
    return (
        f"there is no steward in {FILE_NAME}, so nothing frees disk space; "
        f'add a section [[steward]] with name = "{STEWARD_NAME}"{keys}'
    )


def _load_config_for_spec(folder: Path, spec: HostSpec, *, follows_load: bool) -> Config:
    """Load the configuration, and apply the start options in `spec` to it.

    Ports, listen addresses and the number of API processes may differ at each start, and chunk daemons may be added.
    Raises Refused (ShapeFixed) if the spec requests any other change.
    """
    config = _add_chunk_daemons(load(folder / FILE_NAME), spec.chunkds)
    _check_creation_options(config, spec)
    if spec.member_dir:
        config = spread_members_over_folders(config, spec.member_dir)
    members = len(config.member)
    first = len(config.founding_member_incarnations)  # a system service keeps passing the --members of its first start
    if spec.members not in (None, members, first):
        hint = "use `trilith member add` or `trilith member remove` to change the number"
        raise Refused("ShapeFixed", f"this cluster has --members {members}, not the requested {spec.members}; {hint}")
    made_with = "unix" if config.member[0].listen.startswith("unix:") else "tcp"
    if spec.transport not in (None, made_with):
        raise Refused("ShapeFixed", f"this cluster was made with --transport {made_with}, which cannot be changed")
    config = adjust_api_process_count(config, spec.apis, follows_load=follows_load)
    apis = tuple(
        replace(
            api,
            object_listen=_override_listen_address(api.object_listen, spec.listen, spec.port),
            operator_listen=_override_listen_address(api.operator_listen, spec.admin_listen, spec.admin_port),
            insecure_listen=api.insecure_listen or spec.insecure_listen,
        )
        for api in config.api
    )
    return replace(config, api=apis)


def _check_creation_options(config: Config, spec: HostSpec) -> None:
    """Check that the options that only apply to a new cluster agree with the existing cluster.

    A system service repeats these options at each start. Raises Refused (ShapeFixed) if they request something that the
    cluster does not have.
    """
    folders = {config.path(node.directory) for node in config.chunkd}
    for folder in spec.disks:
        if Path(folder).resolve() not in folders:
            raise Refused(
                "ShapeFixed",
                f"{folder} is not a disk of this host: start without it, and then add it with `trilith disk add`",
            )
    if spec.public is not None and not config.s3.public_listen:
        raise Refused(
            "ShapeFixed",
            "this cluster was made without --public-url; use `trilith certificate` to open it to other machines",
        )
    if spec.copies not in (None, config.copies):
        print_message(f"--copies applies only to a new cluster; this one has {config.copies} (see `trilith settings`)")
    key = read_root_key(spec.root_key_file)
    if key is not None and key != read_credentials(config.path(config.identity.credentials)):
        print_message(
            "the given root key applies only to a new cluster; this cluster keeps the root key in "
            f"{config.identity.credentials}"
        )


def _add_chunk_daemons(config: Config, count: int | None) -> Config:
    """Add chunk daemons until there are `count`, and return the resulting configuration."""
    current = len(config.chunkd)
    if count is None or count == current:
        return config
    if count < current:
        raise Refused(
            "ShapeFixed",
            f"this cluster has {current} chunk daemons, and --chunkds {count} cannot remove any. Start it without "
            "this option, move a disk's chunks to the others with `trilith disk drain NAME`, "
            "and then run `trilith disk remove NAME`",
        )
    if local_nodes_only(config).chunkd != config.chunkd:
        raise Refused(
            "ShapeFixed",
            "this cluster has several hosts: start it, and run `trilith disk add` on the host of each new daemon",
        )
    for _ in range(count - current):
        config, node = add_node(config, plan_chunk_daemon(config))
        print_message(f"added {node.name}")
    return config


def _override_listen_address(configured: str, host: str | None, port: int | None) -> str:
    old_host, old_port = parse_listen_address(configured)
    return format_listen_address(old_host if host is None else host, old_port if port is None else port)
