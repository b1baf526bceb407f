"""Runs a host: `run` opens its folders, fits the configuration to the spec, and supervises the roles until a signal.

The supervisor stays in memory as long as the host runs. So code that only some starts need is imported where it is
used.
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
from api.client.terminal import say
from api.host import foreground
from api.host.first_start import advice_for_clients, create_locked, root_key
from api.host.folders.folder_set import FolderSet
from api.host.spec import HostSpec
from cluster.config import FILE_NAME, Config, load, role_of
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.identity import read_credentials
from cluster.installed import ProgramReplaced, restarting_if_replaced
from cluster.local.address import address_advice, apply_change
from cluster.local.api_processes import fit_apis
from cluster.local.create import STEWARD_NAME, require_shared_maps
from cluster.local.endpoints import Endpoints
from cluster.local.first_layout import note_first_layout
from cluster.local.hosts import (
    has_moved,
    is_open_to_hosts,
    local_nodes_only,
    note_location,
    own_host,
    pending_change,
    refuse_copy,
)
from cluster.local.owner import refuse_files_of_root
from cluster.local.restored import JOINING_FILE, refuse_unfinished_recovery
from cluster.local.shown_log import unblock_stderr
from cluster.local.supervisor import PID_FILE, RUN_NAME, Supervisor
from cluster.local.takeover import refuse_unchecked_takeover, refuse_unfinished_takeover
from cluster.local.waiting import refuse_waiting_host
from cluster.machine import memory_limit
from cluster.memory import STARTED_SHARE, rest_bytes, shortage
from cluster.ports import EarlyPort, join_listen, parse_listen, reserved_ports
from cluster.process import EXTRAS_VARIABLE
from cluster.tasks import leaves
from cluster.work_folder import is_work_folder


def run(
    spec: HostSpec,
    steps: Sequence[foreground.Step] = (),
    folders: FolderSet | None = None,
    early: EarlyPort | None = None,
) -> foreground.Next:
    """Run a host until a signal, and create its cluster first if there is none.

    The `steps` run as soon as the cluster takes writes. A caller that has prepared the host's files passes its open
    `folders`, and one that has opened the object port passes it as `early`. Raises Refused if the folders or the spec
    forbid the start, and Unavailable if the host cannot serve.
    """
    if spec.apply_file:
        steps = [*steps, partial(apply_at_start, spec.apply_file)]
    with open_folders(spec) if folders is None else contextlib.nullcontext(folders) as opened:
        return _run_with_restarts(spec, opened, steps, early or EarlyPort())


@contextlib.contextmanager
def open_folders(spec: HostSpec, create: Callable[[FolderSet], object] | None = None) -> Iterator[FolderSet]:
    """Lock the folders of a host, and repair their small files. If they have no cluster, `create` makes one; by default
    the spec describes it. Raises Refused if a folder must not be used, and Unavailable (DriveHangs)."""
    paths = spec.folders if spec.is_server else [spec.folder.resolve()]  # a drive of a server may hang
    with FolderSet(paths, is_server=spec.is_server, check=partial(_check_folder, spec)) as folders:
        folders.open(partial(create, folders) if create else partial(create_locked, spec, forks=True))
        yield folders


def apply_at_start(file: str, config: Config, endpoints: Endpoints) -> None:
    """Apply a file of `trilith apply` in a process of its own, because the supervisor would keep megabytes of modules.
    That process prints the outcome. Raises Refused (NotApplied) if it fails."""
    line = [sys.executable, "-P", "-m", "api.operator.declarations.file", file, config.base, endpoints.operator]
    if subprocess.run(line, stdin=subprocess.DEVNULL, check=False).returncode:  # noqa: S603 - our own module
        raise Refused("NotApplied", f"{file} could not be applied; see above")


def _check_folder(spec: HostSpec, folder: Path) -> None:
    """Refuse a folder that root, another start or a recovery has left unusable, or whose paths lead to the drives of
    the folder from which it was copied."""
    refuse_files_of_root(folder)
    refuse_waiting_host(folder)
    refuse_unfinished_recovery(folder)
    with suppress_refused("BadConfig"):
        config = load(folder / FILE_NAME)
        if not spec.is_server or is_open_to_hosts(config):  # a single server corrects its paths itself
            refuse_copy(config)
        if not spec.is_server and has_moved(config):
            message = f"{folder} is a folder of a server that was moved or copied; give all of them to `trilith server`"
            raise Refused("CopiedFolder", message)
        if not spec.is_server:
            refuse_unchecked_takeover(config)
    if spec.is_server and (folder / FILE_NAME).exists() and any(folder.glob("meta-*/store")):
        require_shared_maps(folder)


@restarting_if_replaced()
def _run_with_restarts(
    spec: HostSpec, folders: FolderSet, steps: Sequence[foreground.Step], early: EarlyPort
) -> foreground.Next:
    """Run the roles, and run them again when the host gets another address or must move to a work folder."""
    is_first = True
    try:
        while (then := _run_roles(spec, folders, steps, early, forks=is_first)) == "restart":
            is_first, spec = False, replace(spec, root_key_file=None)  # the file may have been deleted since
            folders.refresh()
            if not is_work_folder(folders.base) and not folders.can_run_in_place():
                folders.use_work_folder()
            (folders.base / RUN_NAME / PID_FILE).touch()  # commands see the restart by the time of this file
    finally:
        with contextlib.suppress(OSError, TrilithError, ProgramReplaced):
            folders.refresh(marks=True)
        with contextlib.suppress(OSError, TrilithError, ProgramReplaced):
            _stop_requested_work(folders.base)
    say("stopped")
    return then


def _stop_requested_work(folder: Path) -> None:
    """A check or a restore outlives its API process, and would keep the drive of a stopped host busy."""
    if any((folder / RUN_NAME).glob("requested-*")):
        from api.operator.admin.requested_work import KINDS, RequestedWork  # slow to import

        for kind in KINDS:
            RequestedWork(load(folder / FILE_NAME), kind).stop()


def _run_roles(
    spec: HostSpec, folders: FolderSet, steps: Sequence[foreground.Step], early: EarlyPort, *, forks: bool
) -> foreground.Next:
    """Start the roles of this host once, and supervise them. With `forks`, they start as forks of this process."""
    folder = folders.base
    if change := pending_change(stored := load(folder / FILE_NAME)):
        apply_change(stored, change)
    follows_load = spec.is_server and spec.apis is None
    whole = _config(folder, spec, follows_load=follows_load)
    config = local_nodes_only(whole)
    os.environ[EXTRAS_VARIABLE] = "1" if follows_load and len(config.api) == 1 else ""
    refuse_unfinished_takeover(whole)
    if whole.is_taking_over:  # the steward would expire objects, and a repeated copy would then miss them
        config = replace(config, steward=())
    if advice := address_advice(whole):
        say(advice)
    if warning := whole.sign_in_warning:
        say(f"warning: {warning}")
    foreground.check_startable(whole, config)
    _check_memory(config)
    if not folders.keeps_copies:  # a server uses only the folders that it is given
        note_location(whole)
    with contextlib.suppress(OSError):  # a host also starts on a full drive
        note_first_layout(whole)
    known_clusters.remember(folders.home, [one.path for one in folders.folders])
    if not config.member and not config.chunkd and not advice and not (folder / JOINING_FILE).exists():
        say("no member and no chunk daemon has an address of this host; if one was just added, start this again")
    if not whole.steward:
        say(_without_steward(whole))
    with reserved_ports(config.api, early) as ports, foreground.socket_folders(config):
        listening = tuple(replace(api, object_listen=ports[api.name][0]) for api in config.api)
        if for_clients := advice_for_clients(replace(whole, api=listening), own_host(whole)):
            say(for_clients)
        supervisor = Supervisor(config, say=say, ports=ports, early=early)
        if forks:
            supervisor.fork_children()
        unblock_stderr()  # after the forks, because it starts threads
        try:
            return trio.run(foreground.run, supervisor, whole, config, folders, change, steps)
        except* (OSError, TrilithError) as errors:
            raise next(leaves(errors)) from errors


def _check_memory(config: Config) -> None:
    """Warn of a low memory limit. Raises Refused (TooLittleMemory) if this host's processes cannot even start."""
    limit, roles = memory_limit(), [role_of(node) for node in config.nodes]
    if limit is not None and (text := shortage(limit, roles)):
        text += ", or start fewer API processes with --apis" if len(config.api) > 1 else ""
        if limit < STARTED_SHARE * rest_bytes(roles):
            raise Refused("TooLittleMemory", text)
        say(f"warning: {text}")


def _without_steward(config: Config) -> str:
    """Advice for a configuration that has no steward, because an older release wrote it."""
    keys = f", and run `trilith process cert {STEWARD_NAME}`" if config.member[0].listen.startswith("tcp:") else ""
    return (
        f"there is no steward in {FILE_NAME}, so nothing frees disk space; "
        f'add a section [[steward]] with name = "{STEWARD_NAME}"{keys}'
    )


def _config(folder: Path, spec: HostSpec, *, follows_load: bool) -> Config:
    """Load the configuration, and apply the spec to it.

    Ports, listen addresses and the number of API processes may differ at each start, and chunk daemons may be added.
    Raises Refused (ShapeFixed) if the spec asks for any other change.
    """
    config = _with_chunkds(load(folder / FILE_NAME), spec.chunkds)
    _check_first_start(config, spec)
    if spec.member_dir:
        from api.host.member_dirs import spread_members  # the supervisor would keep megabytes of modules

        config = spread_members(config, spec.member_dir)
    members = len(config.member)
    first = len(config.first_incarnations)  # a service keeps the options of its first start
    if spec.members not in (None, members, first):
        hint = "`trilith member add` and `trilith member remove` change that"
        raise Refused("ShapeFixed", f"this cluster has --members {members}; {spec.members} was asked for; {hint}")
    made_with = "unix" if config.member[0].listen.startswith("unix:") else "tcp"
    if spec.transport not in (None, made_with):
        raise Refused("ShapeFixed", f"this cluster was made with --transport {made_with}")
    config = fit_apis(config, spec.apis, follows_load=follows_load)
    apis = tuple(
        replace(
            api,
            object_listen=_listen(api.object_listen, spec.listen, spec.port),
            operator_listen=_listen(api.operator_listen, spec.admin_listen, spec.admin_port),
            insecure_listen=api.insecure_listen or spec.insecure_listen,
        )
        for api in config.api
    )
    return replace(config, api=apis)


def _check_first_start(config: Config, spec: HostSpec) -> None:
    """Raises Refused (ShapeFixed) if options of the first start ask for something that the cluster does not have. A
    service repeats these options at each start."""
    folders = {config.path(node.directory) for node in config.chunkd}
    for folder in spec.disks:
        if Path(folder).resolve() not in folders:
            raise Refused(
                "ShapeFixed", f"{folder} is no disk of this host: start without it, and `trilith disk add` it"
            )
    if spec.public is not None and not config.s3.public_listen:
        raise Refused("ShapeFixed", "this cluster was made without --public-url; `trilith certificate` opens it")
    if spec.copies not in (None, config.copies):
        say(f"--copies counts only for a new cluster; this one has {config.copies} (see `trilith settings`)")
    key = root_key(spec.root_key_file)
    if key is not None and key != read_credentials(config.path(config.identity.credentials)):
        say(f"the given root key counts only for a new cluster; this one keeps that in {config.identity.credentials}")


def _with_chunkds(config: Config, count: int | None) -> Config:
    """Add chunk daemons until there are `count`, and return the resulting configuration."""
    present = len(config.chunkd)
    if count is None or count == present:
        return config
    if count < present:
        raise Refused(
            "ShapeFixed",
            f"this cluster has {present} chunk daemons, and --chunkds {count} removes none: start it without this "
            "option; then `trilith disk drain NAME` moves the chunks of one to the others, and `trilith disk remove "
            "NAME` removes it",
        )
    if local_nodes_only(config).chunkd != config.chunkd:
        raise Refused(
            "ShapeFixed",
            "this cluster has several hosts: start it, and run `trilith disk add` on the host of each new daemon",
        )
    from api.host.new_node import add_node, plan_node  # the supervisor would keep megabytes of modules

    for _ in range(count - present):
        config, node = add_node(config, plan_node(config))
        say(f"added {node.name}")
    return config


def _listen(configured: str, host: str | None, port: int | None) -> str:
    old_host, old_port = parse_listen(configured)
    return join_listen(old_host if host is None else host, old_port if port is None else port)
