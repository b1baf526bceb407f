"""`trilith init`, `up`, `down` and `service`: create, run and stop the cluster of this host."""

import contextlib
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import IO, Any

import click
import msgspec
import trio

from api.cli.declarations.at_start import apply_at_start, apply_option
from api.cli.grammar import Renamed
from api.cli.options import copies_option, directory_argument, shape_of, shape_options, yes_option
from api.cli.output import confirm, say
from api.client import known_clusters
from api.client.endpoint import directory_of, local
from api.client.http import Client, decode
from api.host import foreground, readiness
from api.host.first_start import (
    advice_for_clients,
    disk_option,
    member_dir_option,
    public_options,
    root_key,
    root_key_option,
    take_public_access,
)
from api.host.folders.folder_set import HANG_S, FolderSet
from api.host.owner import start_as_owner
from cluster.config import FILE_NAME, Config, load, role_of
from cluster.disk import free_bytes
from cluster.errors import Refused, TrilithError, Unavailable, suppress_refused
from cluster.exit_codes import CommandExit
from cluster.identity import file_version, read_credentials
from cluster.installed import ProgramReplaced, restarting_if_replaced
from cluster.limits import MIB, Timings
from cluster.local.address import address_advice, apply_change, own_servers
from cluster.local.api_processes import fit_apis, note_automatic
from cluster.local.create import STEWARD_NAME, Shape, create
from cluster.local.endpoints import ENDPOINTS_FILE, Endpoints, read_endpoints
from cluster.local.exits import ends_within
from cluster.local.hints import program
from cluster.local.hosts import (
    has_moved,
    is_open_to_hosts,
    local_nodes_only,
    note_location,
    own_host,
    pending_change,
    read_change,
    refuse_copy,
)
from cluster.local.owner import act_as_owner, refuse_files_of_root
from cluster.local.public import advice_for, has_authority
from cluster.local.restored import JOINING_FILE, refuse_unfinished_recovery
from cluster.local.shown_log import DETACHED_VARIABLE, unblock_stderr
from cluster.local.supervisor import PID_FILE, RUN_NAME, Supervisor, already_running, locked
from cluster.local.systemd import unit
from cluster.local.takeover import refuse_minio_data, refuse_unchecked_takeover, refuse_unfinished_takeover
from cluster.local.waiting import refuse_waiting_host
from cluster.machine import memory_limit
from cluster.memory import STARTED_SHARE, rest_bytes, shortage
from cluster.ports import is_loopback, join_listen, parse_listen, require_reachable_name, reserved_ports
from cluster.process import EXTRAS_VARIABLE, find_process, leaves, read_pid
from cluster.work_folder import is_supervised, is_work_folder, live_folder

_STATUS_S = 10.0  # how long `down` waits for the status (chosen)
_NOT_KNOWN = "it is not known whether the cluster can spare this host"

address_option = click.option("--address", help="Where other hosts reach this one, if they are to join.")


@click.command()
@directory_argument()
@address_option
@click.option("--listen", "former_listen", hidden=True)
@disk_option
@member_dir_option
@root_key_option
@public_options
@copies_option
@shape_options(has_own_listen=True)
def init(directory: str | None, **shape: Any) -> None:
    """Create a cluster in DIRECTORY (default ./data) without starting it.

    With --address, it is the first host of several: see `trilith host add`. Only programs of this host reach it, unless
    you give --public-url.
    """
    folder = directory_of(directory)
    made = create_cluster(folder, start_as_owner(folder, shape))
    if own_host(made):
        where = shlex.quote(str(folder))
        say(f"start it: {program()} up {where} --detach\nthen let others join: {program()} host add --dir {where}")


def create_cluster(folder: Path, shape: dict[str, Any]) -> Config:
    """Create a cluster. `shape` has the given options of `trilith init`."""
    refuse_minio_data([folder, *shape.get("disks", ())])
    with locked(folder / RUN_NAME):
        refuse_unfinished_recovery(folder)
        made = _create(folder, shape)
    click.echo(f"made cluster {made.cluster_id} in {made.base}")
    return made


def _create(folder: Path, shape: dict[str, Any], *, forks: bool = False) -> Config:
    made = create(folder, new_shape(shape), forks=forks)
    note_automatic(made, len(made.api) if shape.get("apis") is None else None)
    return made


def new_shape(options: dict[str, Any]) -> Shape:
    """The shape of a new cluster. Raises UsageError, Refused (BadAddress, BadEndpoint, NoKeys)."""
    given = dict(options)
    if (former := given.pop("former_listen", None)) is not None:
        given["address" if _means_address(former, given) else "listen"] = former
    given["public"], given["root_key"] = take_public_access(given), root_key(given.pop("root_key_file", None))
    if disks := given.get("disks"):
        if given.get("chunkds") not in (None, len(disks)):
            raise click.UsageError("each --disk has one chunk daemon; leave out --chunkds")
        given["chunkds"] = len(disks)
    if given["public"] and not (given["public"].loopback or is_loopback(given.get("listen") or Shape.listen)):
        raise click.UsageError("--public-url opens the object port with TLS; leave out --s3-listen")
    if given.get("address") is None:
        return shape_of(given)
    if given.get("transport") == "unix":
        raise click.UsageError("other hosts cannot reach Unix sockets; leave out --transport")
    require_reachable_name(given["address"])
    return shape_of(given | {"transport": "tcp"}, chunkds=1)


def _means_address(host: str, given: dict[str, Any]) -> bool:
    """Whether the former option --listen HOST of `trilith init` stands for --address, and not for --s3-listen."""
    is_local = host in ("0.0.0.0", "::") or is_loopback(host)  # noqa: S104 - compared only
    return not (is_local or given.get("insecure_listen") or given.get("transport") == "unix")


def _check_first_start(config: Config, options: dict[str, Any]) -> None:
    """Raises Refused (ShapeFixed) if options of the first start ask for something that the cluster does not have. A
    service repeats these options at each start."""
    given = dict(options)
    folders = {config.path(node.directory) for node in config.chunkd}
    for folder in given.get("disks", ()):
        if Path(folder).resolve() not in folders:
            raise Refused(
                "ShapeFixed", f"{folder} is no disk of this host: start without it, and `trilith disk add` it"
            )
    if take_public_access(given) is not None and not config.s3.public_listen:
        raise Refused("ShapeFixed", "this cluster was made without --public-url; `trilith certificate` opens it")
    if given.get("copies") not in (None, config.copies):
        say(f"--copies counts only for a new cluster; this one has {config.copies} (see `trilith settings`)")
    key = root_key(given.get("root_key_file"))
    if key is not None and key != read_credentials(config.path(config.identity.credentials)):
        say(f"the given root key counts only for a new cluster; this one keeps that in {config.identity.credentials}")


def _say_advice(config: Config) -> None:
    if advice := advice_for_clients(config, own_host(config)):
        say(advice)


@click.command()
@directory_argument()
@click.option("--detach", is_flag=True, help="Run in the background; return when it is ready, or say what is missing.")
@click.option("--address", help="Where other hosts reach this one: at the first start, or after it has changed.")
@click.option(
    "--peer",
    "peers",
    metavar="ADDRESS",
    multiple=True,
    help="The new address of another host, if most have changed; repeatable.",
)
@disk_option
@member_dir_option
@root_key_option
@public_options
@copies_option
@apply_option
@shape_options()
def up(directory: str | None, detach: bool, peers: tuple[str, ...], apply_file: str | None, **shape: Any) -> None:
    """Run the cluster in DIRECTORY (default ./data; created at the first start) until Ctrl-C.

    If the cluster has several hosts, this runs the processes of this one. The first start takes the options of `trilith
    init`. With a new --address or --peer, a host that runs already restarts its processes.

    \b
    Exit codes with --detach: 0 ready, or only other hosts are missing;
    5 this host does not serve; 8 it serves, but something is missing.
    """
    folder = directory_of(directory)
    shape = start_as_owner(folder, shape, serves=True)
    if unused := sorted(name for name, value in os.environ.items() if value and name.startswith("MINIO_")):
        say(f"these variables are not used: {', '.join(unused)}; only `trilith server` reads the variables of MinIO")
    refuse_minio_data([folder, *(() if (folder / FILE_NAME).exists() else shape["disks"])])
    if shape["chunkds"] is not None:
        _refuse_if_running(folder)
    refuse_unfinished_recovery(folder)
    if (folder / FILE_NAME).exists():
        if _change_address(live_folder(folder), shape.pop("address"), peers, detach=detach):
            if apply_file:
                apply_at_start(apply_file, load(folder / FILE_NAME), read_endpoints(folder))
            sys.exit(_report_start(folder))
    elif peers:
        raise click.UsageError(f"--peer is for a host of a cluster, and {folder} has none")
    if detach:
        sys.exit(start_and_report(folder, shape | {"apply": apply_file}))
    run_in_foreground(folder, shape, [partial(apply_at_start, apply_file)] if apply_file else [])


def run_in_foreground(folder: Path, shape: dict[str, Any], steps: Sequence[foreground.Step] = ()) -> None:
    """Run this host until a signal. `shape` has the options of `trilith up`."""
    with FolderSet([folder.resolve()], is_server=False, check=_check_folder) as folders:
        folders.open(lambda: _create(folder, shape, forks=True))
        run_on_folders(folders, shape, steps)


@restarting_if_replaced()
def run_on_folders(folders: FolderSet, shape: dict[str, Any], steps: Sequence[foreground.Step]) -> foreground.Next:
    """As `run_in_foreground`, on folders that are open."""
    is_first = True
    try:
        while (then := _run_host(folders, shape, steps, forks=is_first)) == "restart":
            is_first, shape = False, shape | {"root_key_file": None}  # that file may be gone
            folders.refresh()
            if not is_work_folder(folders.base) and not folders.can_run_in_place():
                folders.use_work_folder()
            (folders.base / RUN_NAME / PID_FILE).touch()  # its time tells when the processes have read their settings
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
        from api.admin.requested_work import KINDS, RequestedWork  # slow to import

        for kind in KINDS:
            RequestedWork(load(folder / FILE_NAME), kind).stop()


def _check_folder(folder: Path) -> None:
    """Raises Refused (RecoveryUnderWay, CopiedFolder, WrongOwner, MinioChanged) or Unavailable (TakingOver) if `up`
    must not run in the folder."""
    refuse_files_of_root(folder)
    refuse_unfinished_recovery(folder)
    with suppress_refused("BadConfig"):
        refuse_copy(config := load(folder / FILE_NAME))
        if has_moved(config):
            message = f"{folder} is a folder of a server that was moved or copied; give all of them to `trilith server`"
            raise Refused("CopiedFolder", message)
        refuse_unchecked_takeover(config)


def _run_host(
    folders: FolderSet, shape: dict[str, Any], steps: Sequence[foreground.Step], *, forks: bool
) -> foreground.Next:
    """Run the processes of this host."""
    folder = folders.base
    if change := pending_change(stored := load(folder / FILE_NAME)):
        apply_change(stored, change)
    follows_load = folders.is_server and shape["apis"] is None
    whole = _config(folder, shape, follows_load=follows_load)
    config = local_nodes_only(whole)
    os.environ[EXTRAS_VARIABLE] = "1" if follows_load and len(config.api) == 1 else ""
    refuse_unfinished_takeover(whole)
    if whole.is_taking_over:  # lifecycle rules would delete what a repeated copy then misses
        config = msgspec.structs.replace(config, steward=())
    if advice := address_advice(whole):
        say(advice)
    foreground.check_startable(whole, config)
    _check_memory(config)
    if not folders.keeps_copies:  # a server uses only the folders that it is given
        note_location(whole)
    known_clusters.remember(folders.home, [one.path for one in folders.folders])
    if not config.member and not config.chunkd and not advice and not (folder / JOINING_FILE).exists():
        say("no member and no chunk daemon has an address of this host; if one was just added, start this again")
    _say_advice(whole)
    if not whole.steward:
        say(_without_steward(whole))
    with reserved_ports(config.api) as ports, foreground.socket_folders(config):
        supervisor = Supervisor(config, say=say, ports=ports)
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


def _change_address(folder: Path, new: str | None, peers: tuple[str, ...], *, detach: bool) -> bool:
    """Record new addresses, if there are any. Returns whether a supervisor runs, once it has restarted with them.
    Raises as `record_change`, and Unavailable (NotReady)."""
    if new is None and not peers:
        return False
    config, pid_file = load(folder / FILE_NAME), folder / RUN_NAME / PID_FILE
    if read_pid(pid_file) == os.getpid():  # it has executed a new version, with the options of its own start
        return False
    if not peers and new == (own_servers(config)[0] or own_host(config)) and read_change(config) is None:
        return False
    from api.host.new_address import record_change  # the supervisor would keep megabytes of modules

    started = file_version(pid_file)
    is_news = record_change(config, new, peers)
    if is_news and new and config.s3.public_listen:
        if not has_authority(tls := config.path(config.identity.tls)):
            say(f"if clients use the address {new} itself, give your certificate that name: `trilith certificate set`")
        elif advice := advice_for(tls, [new]):
            say(advice)
    deadline = time.monotonic() + foreground.READY_S
    while (is_news or detach) and read_pid(pid_file) is not None:
        if (not is_news or file_version(pid_file) != started) and (folder / ENDPOINTS_FILE).exists():
            return True
        if time.monotonic() > deadline:
            raise Unavailable("NotReady", f"this host has not restarted yet; logs are in {pid_file.parent}")
        time.sleep(0.05)
    return False


@click.command()
@directory_argument()
@click.option(
    "--run-as",
    "user",
    cls=Renamed,
    formerly="--user",
    metavar="ACCOUNT",
    default="",
    help="Run as this Unix user (default: the owner of DIRECTORY).",
)
@click.option("--edge", metavar="OPTIONS", help="Run an edge instead, with these options of `trilith edge run`.")
def service(directory: str | None, user: str, edge: str | None) -> None:
    """Print a systemd unit that runs `trilith up DIRECTORY`, or an edge.

    \b
    trilith service /srv/trilith | sudo tee /etc/systemd/system/trilith.service
    sudo systemctl enable --now trilith
    """
    folder, executable = directory_of(directory).absolute(), str(Path(sys.executable).with_name("trilith"))
    if edge is not None:
        from api.cli.edge.service import unit_of_edge

        click.echo(unit_of_edge(executable, folder, user, edge), nl=False)
        return
    if not folder.is_dir():
        raise Refused("NoSuchDirectory", f"there is no {folder}; `{program()} init {folder}` creates a cluster there")
    drives: list[Path] = []
    if os.access(folder / FILE_NAME, os.R_OK):
        config = load(folder / FILE_NAME)
        drives += [config.path(node.directory) for nodes in (config.member, config.chunkd) for node in nodes]
        drives += [config.path(node.directory).parent for node in config.member]  # a replacement writes there
        drives += [config.path(config.audit.directory)]
    else:
        say(f"{folder / FILE_NAME} cannot be read, so the unit waits for no drives but that of {folder}")
    click.echo(unit(executable, str(folder), user or folder.owner(), drives), nl=False)


def _without_steward(config: Config) -> str:
    """Advice for a configuration that has no steward, because an older release wrote it."""
    keys = f", and run `trilith process cert {STEWARD_NAME}`" if config.member[0].listen.startswith("tcp:") else ""
    return (
        f"there is no steward in {FILE_NAME}, so nothing frees disk space; "
        f'add a section [[steward]] with name = "{STEWARD_NAME}"{keys}'
    )


def _config(folder: Path, shape: dict[str, Any], *, follows_load: bool = False) -> Config:
    """Load the configuration.

    Ports, listen addresses and the number of API processes may differ at each start, and chunk daemons may be added.
    The rest of the shape is fixed.
    """
    config = _with_chunkds(load(folder / FILE_NAME), shape.get("chunkds"))
    _check_first_start(config, shape)
    if shape.get("member_dir"):
        from api.host.member_dirs import spread_members  # the supervisor would keep megabytes of modules

        config = spread_members(config, shape["member_dir"])
    members = len(config.member)
    first = len(config.first_incarnations)  # a service keeps the options of its first start
    if shape.get("members") is not None and int(shape["members"]) not in (members, first):
        hint = "`trilith member add` and `trilith member remove` change that"
        raise Refused("ShapeFixed", f"this cluster has --members {members}; {shape['members']} was asked for; {hint}")
    made_with = "unix" if config.member[0].listen.startswith("unix:") else "tcp"
    if shape.get("transport") not in (None, made_with):
        raise Refused("ShapeFixed", f"this cluster was made with --transport {made_with}")
    config = fit_apis(config, shape["apis"], follows_load=follows_load)
    apis = tuple(
        msgspec.structs.replace(
            api,
            object_listen=_listen(api.object_listen, shape["listen"], shape["port"]),
            operator_listen=_listen(api.operator_listen, shape["admin_listen"], shape["admin_port"]),
            insecure_listen=api.insecure_listen or shape["insecure_listen"],
        )
        for api in config.api
    )
    return msgspec.structs.replace(config, api=apis)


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


def _refuse_if_running(folder: Path) -> None:
    """Raises Refused (AlreadyRunning) if the cluster runs. The message names the command that adds a chunk daemon to a
    running cluster."""
    if is_supervised(live_folder(folder)):
        error = already_running(folder)
        raise Refused(error.code, f"{error.message}; `trilith disk add` adds a chunk daemon while it runs")


def _listen(configured: str, host: str | None, port: int | None) -> str:
    old_host, old_port = parse_listen(configured)
    return join_listen(old_host if host is None else host, old_port if port is None else port)


def supervisor_command(folder: Path, shape: dict[str, Any]) -> list[str]:
    """The command line that runs `trilith up` with these options in the foreground."""
    return [sys.executable, "-P", "-m", "api.cli.main", "up", *_options(shape), "--", str(folder)]


def start_and_report(folder: Path, shape: dict[str, Any]) -> int:
    """Start this host in the background, and print the outcome. Returns the exit code. Exits if the supervisor does."""
    try:
        start_detached(folder, shape)
    except subprocess.CalledProcessError as exited:
        say(exited.output)
        sys.exit(max(exited.returncode, CommandExit.REFUSED))
    return _report_start(folder)


def _report_start(folder: Path) -> int:
    endpoints = read_endpoints(folder, needs_api=False)
    _print_outcome(folder, endpoints)
    _say_advice(load(folder / FILE_NAME))
    return readiness.exit_code(endpoints.missing)


def start_detached(folder: Path, shape: dict[str, Any]) -> None:
    """Start the supervisor in a new session, and wait for its endpoints file. Ctrl-C during the wait terminates it.

    Raises CalledProcessError with the supervisor's output if the supervisor exits. Also raises Refused (AlreadyRunning)
    and Unavailable (NotReady).
    """
    if is_supervised(live_folder(folder)):  # refuse now, before the output file of a running supervisor is overwritten
        raise already_running(folder)
    with _output_file(folder) as sink:
        process = subprocess.Popen(  # noqa: S603 - ourselves
            supervisor_command(folder, shape),
            stdin=subprocess.DEVNULL,
            stdout=sink,
            stderr=sink,
            env=os.environ | {DETACHED_VARIABLE: "1"},
            start_new_session=True,
        )
        deadline = time.monotonic() + foreground.READY_S
        try:
            while time.monotonic() < deadline and process.poll() is None:
                live = live_folder(folder)
                if read_pid(live / RUN_NAME / PID_FILE) == process.pid and (live / ENDPOINTS_FILE).exists():
                    return
                time.sleep(0.05)
        except KeyboardInterrupt:
            process.terminate()
            process.wait()
            raise
        text = os.pread(sink.fileno(), MIB, 0).decode(errors="replace").strip()
    if process.returncode is not None:
        raise subprocess.CalledProcessError(process.returncode, "up", text)
    raise Unavailable(
        "NotReady",
        f"the cluster is not ready after {foreground.READY_S:.0f} s and still starting; "
        f"`trilith down {folder}` ends it; "
        f"logs are in {folder / RUN_NAME}{': ' + text if text else ''}",
    )


def _output_file(folder: Path) -> IO[bytes]:
    """The file for the messages of a detached supervisor. On a full or read-only drive it is a temporary one."""
    with contextlib.suppress(OSError):
        (run := folder / RUN_NAME).mkdir(mode=0o700, parents=True, exist_ok=True)
        if free_bytes(run) >= MIB:
            return (run / "supervisor.out").open("w+b")
    return tempfile.TemporaryFile()


def _print_outcome(folder: Path, endpoints: Endpoints) -> None:
    if endpoints.missing is not None:
        say(readiness.describe(endpoints.missing))
    elif endpoints.operator:
        config = load(folder / FILE_NAME)
        objects = foreground.objects_shown(config, endpoints.object)
        operator = foreground.operator_shown(config, endpoints.operator)
        click.echo(f"Trilith is ready: objects {objects}, operator {operator}\nkeys {folder / 'credentials.json'}")
    else:
        names = ", ".join(node.name for node in local_nodes_only(load(folder / FILE_NAME)).nodes)
        click.echo(f"this host's nodes run: {names}")


def _options(shape: dict[str, Any]) -> list[str]:
    """The command line options of a shape."""
    options: list[str] = []
    for name, value in shape.items():
        option = "--disk" if name == "disks" else "--" + name.replace("_", "-")
        if value is True:
            options.append(option)
        elif isinstance(value, tuple):
            options += [f"{option}={each}" for each in value]
        elif value is not None and value is not False:
            options += [option, str(value)]
    return options


@click.command()
@directory_argument()
@yes_option
def down(directory: str | None, yes: bool) -> None:
    """Stop the cluster in DIRECTORY (default ./data).

    If the cluster has several hosts, this stops only this one. If the others need this host, it warns, and on a
    terminal it asks first.
    """
    folder = directory_of(directory)
    act_as_owner(folder)
    refuse_waiting_host(folder)
    if _is_for_hosts(folder) and (warning := _warning_before_stop(folder)):
        say(f"warning: {warning}")
        if not yes and os.isatty(0) and os.isatty(2):
            confirm("nothing was stopped")
    stop_cluster(folder)
    if directory is None and not (folder / FILE_NAME).exists():  # stopping is too drastic for a guess
        for other in known_clusters.with_services():
            say(f"`{program()} down {shlex.quote(str(other))}` stops the one that you have started there")


def _warning_before_stop(folder: Path) -> str:
    """What speaks against a stop of this host. A cluster without a leader has nothing left to lose."""
    from api.operator.schema import StatusFacts  # the supervisor would keep the module

    try:
        with Client(local(load(folder / FILE_NAME), read_endpoints(folder).operator), timeout_s=_STATUS_S) as client:
            facts = decode(client.call("GET", "/status", repeatable=False), StatusFacts)
    except (TrilithError, OSError):
        return _NOT_KNOWN if is_supervised(live_folder(folder)) else ""
    if len(facts.hosts) == 1 or facts.leader is None:
        return ""
    if (host := facts.own_host) is None or host.needed is None:
        return _NOT_KNOWN
    return host.needed and f"the cluster needs this host: {host.needed}"


def stop_cluster(folder: Path) -> None:
    """End the supervisor of a folder, if one runs, and wait for it. Raises Unavailable (StillRunning)."""
    if (supervisor := find_process(_awaited_pid_file(folder))) is None:
        say(f"no cluster runs in {folder}")
        return
    timeout_s = 3 * _shutdown_s(folder) + 10
    supervisor.send_signal(signal.SIGTERM)
    if not trio.run(ends_within, supervisor, timeout_s):
        raise Unavailable(
            "StillRunning", f"the supervisor has not ended after {timeout_s:.0f} s; see {folder / RUN_NAME}"
        )
    if _is_for_hosts(folder):
        click.echo(f"the nodes of this host in {folder} have ended; other hosts are not stopped")
    else:
        click.echo(f"the cluster in {folder} has ended")


def _awaited_pid_file(folder: Path) -> Path:
    """A supervisor locks its folder a moment before it writes its pid file. Raises Unavailable (StillRunning)."""
    deadline = time.monotonic() + 2 * HANG_S
    while is_supervised(live := live_folder(folder)) and read_pid(live / RUN_NAME / PID_FILE) is None:
        if time.monotonic() > deadline:
            cause = "it runs in another container or on another host, or its start waits for a drive"
            raise Unavailable("StillRunning", f"a process uses {folder}, and cannot be stopped from here: {cause}")
        time.sleep(0.05)
    return live / RUN_NAME / PID_FILE


def _is_for_hosts(folder: Path) -> bool:
    try:
        return is_open_to_hosts(load(folder / FILE_NAME))
    except Refused:
        return False


def _shutdown_s(folder: Path) -> float:
    """The configured `shutdown_s`. If the configuration is invalid, return the default, so that the cluster can still
    be stopped."""
    try:
        return load(folder / FILE_NAME).timings.shutdown_s
    except Refused:
        return Timings().shutdown_s
