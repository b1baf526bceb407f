"""Runs `trilith server`: translates the arguments and environment variables of `minio server`, and then runs the host.

Each folder contains one disk, the configuration and the keys. `cluster.planner` decides which folders store objects
and metadata. A folder that is added at a later start is taken into use while the server runs
(`api.host.admin.reshape`).

A MinIO on several hosts cannot be taken over, because each of its hosts has only shards of the objects. The server does
not watch its folders, so a new subfolder becomes a bucket only at the next start. Without `--console-address`, the
console listens on loopback, so that no port is exposed unless the owner asks for it.
"""

import os
import shlex
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from copy import replace
from functools import partial
from pathlib import Path
from typing import Any

import trio

from api.client.endpoint import cluster_directory
from api.client.terminal import print_message
from api.host.first_start import (
    WELL_KNOWN_PASSWORD,
    create_cluster_in_locked_folders,
    refuse_well_known_root_key,
    validate_root_key,
)
from api.host.folders.folder_set import FolderSet
from api.host.folders.layout_report import print_layout
from api.host.folders.unmounted import refuse_unmounted_drives
from api.host.foreground import StartupStep
from api.host.run import run_host
from api.host.spec import HostSpec
from api.host.standby.start import open_server_folders
from api.migration.minio.server import settings
from api.migration.minio.server.arguments import ServerArguments, ServerFile, read_server_file
from api.migration.minio.server.buckets import default_buckets
from api.migration.minio.server.folders import (
    any_folder_has_cluster,
    cluster_folders,
    expand_folder_arguments,
    find_metadata_folder,
    find_subfolders_not_made_by_cluster,
    is_new_server,
    needs_minio_takeover,
    switch_to_folder_owner,
)
from api.migration.minio.server.steps import (
    check_root_key_is_unique,
    create_kms_key_like_minio,
    enable_default_encryption,
    make_buckets,
    remove_targets_without_variables,
    store_notification_targets,
)
from api.operator.minio.config.guards import (
    check_redundancy_meets_parity,
    describe_unsupported_features,
    refuse_unsupported_protections,
    requested_parity,
)
from api.operator.minio.config.settings import SECURITY_SETTINGS, settings_from_variables
from api.operator.minio.config.stored import export_startup_variables, read_stored_variables
from api.operator.minio.config.targets import targets_from_variables
from api.operator.minio.config.variables import MinioVariables, read_docker_secret
from cluster.config import FILE_NAME, Config, load
from cluster.errors import Refused, suppress_refused
from cluster.exit_codes import CommandExit
from cluster.identity import Credentials, read_credentials
from cluster.installed import reexec_process
from cluster.local.create import DRAFT_NAME
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.local.public import KEY_PASSWORD_VARIABLE
from cluster.local.server_drives import measure_new_drive
from cluster.local.server_layout import (
    change_layout,
    inferred_choices,
    read_recorded_choices,
    record_choices,
)
from cluster.local.settings import change_settings, setting_value
from cluster.local.standby import is_standby
from cluster.local.takeover import enclosing_minio_folder, find_hidden_clusters, has_cluster, refuse_minio_data
from cluster.master_key import (
    MINIO_VARIABLE,
    VARIABLE,
    MasterKey,
    supplied_master_key,
    supply_keys_from_files,
    supplying,
)
from cluster.planner.model import Choices, Plan
from cluster.planner.plan import plan_first_start
from cluster.ports import StartupListenSocket, is_loopback, parse_listen_address
lazy from api.host.admin.preview import LayoutPreview, preview_start
lazy from api.host.member_dirs import move_members_to_separate_folders
lazy from api.migration.minio.takeover.child import run_in_child_process
lazy from api.migration.minio.takeover.preview import preview_takeover
lazy from api.migration.minio.takeover.steps import Takeover

_DEFAULT_CONFIG = Config(format=1, cluster_id="")
_BITNAMI_DIR = Path("/bitnami/minio")
"""The data directory of Bitnami's MinIO image. Services written for that image specify no command, and mount their
volume at this path or at its subfolder `data`."""


@supplying(None)
def run_server(arguments: ServerArguments) -> LayoutPreview | None:
    """Run a server until it receives a signal. If its folders contain MinIO's data, take that data over first. With
    `plan`, only return the layout that the server would have.

    Raises Refused, before anything is written, if an argument or a variable cannot be applied.
    """
    _exit_at_sigterm()
    environment = dict(os.environ)
    variables = MinioVariables(environment | ({"MINIO_INTERFACE": arguments.interface} if arguments.interface else {}))
    os.environ.update(variables.others)
    _warn_about_comments(variables)
    yaml = _load_server_file(arguments.file, variables)
    given = expand_folder_arguments(yaml.folders or _folder_arguments(arguments.words, variables))
    spec = _host_spec_with_addresses(
        variables, yaml.address or arguments.address, yaml.console_address or arguments.console_address
    )
    key, values = (
        settings.root_key_from_environment(variables) or _root_key_from_file(yaml),
        settings_from_variables(variables),
    )
    certs_dir = Path(yaml.certs_dir) if yaml.certs_dir else arguments.certs_dir
    certs_dir = certs_dir or (Path(arguments.config_dir, "certs") if arguments.config_dir else None)
    buckets, certificate = default_buckets(variables), _find_tls_files(certs_dir, variables)
    values |= settings.ca_folder_setting(Path(certificate[0]).parent if certificate else certs_dir)
    steps, parity, paths = _build_startup_steps(variables), requested_parity(variables), cluster_folders(given)
    spec = replace(spec, folders=tuple(paths), copies=arguments.copies, apis=arguments.apis)
    for_takeover = _resolve_secret_variables(variables, key) if needs_minio_takeover(given, paths) else None
    refuse_unsupported_protections(variables)
    _check_unsupported_features(variables, given, is_takeover=for_takeover is not None)
    choices = Choices(str(spec.copies or ""), parity, find_metadata_folder(arguments.metadata_drive, paths))
    switch_to_folder_owner(paths)
    if arguments.plan:
        return _preview_layout(given, paths, choices, for_takeover)
    create, is_new = partial(_create_cluster, spec, key, choices), is_new_server(paths)
    if for_takeover is not None and arguments.standby and not any(map(os.path.exists, paths)):
        raise Refused("FolderNotEmpty", "the folders contain MinIO's data; give a standby empty folders")
    if for_takeover is not None and not arguments.standby:
        _take_over_minio_data(spec, given, for_takeover, certificate, create, choices)
    signal.signal(signal.SIGUSR2, signal.SIG_IGN)  # ignore restart requests until the host's processes run
    with (
        closing(StartupListenSocket(spec.listen or "", spec.port or 0)) as early,
        open_server_folders(
            spec, create, arguments.standby, key, choices, discard_newer=arguments.discard_newer
        ) as folders,
    ):
        config = load(folders.base / FILE_NAME)
        _check_storage_class(config, folders, parity)
        with suppress(OSError):  # a server must also start on a full drive
            _record_start_options(config, folders, choices)
        config = _apply_settings_from_environment(config, variables, values)
        _apply_root_key(config, key)
        config = settings.store_certificate_paths(config, certificate)
        working = [one.path for one in folders.used_folders if not one.problem]
        if len(working) == len(paths) >= 3 and not is_reachable_by_other_hosts(config):
            config = _move_members_to_distinct_folders(config, working)
        folders.refresh(trusts_base=True)
        empty, others = find_subfolders_not_made_by_cluster(config, working, is_new=is_new)
        _warn_about_hidden_clusters(config, working)
        _print_startup_warnings(
            config,
            [one for one in others if certs_dir is None or one != certs_dir.resolve()],
            grows=folders.needs_layout_change and folders.layout.has_automatic_redundancy(config),
        )
        steps = [
            check_root_key_is_unique,
            partial(make_buckets, buckets, empty),
            *steps,
            partial(print_layout, folders),
        ]
        if is_standby(config.base):  # its only API process runs the follower, and its metadata comes from the primary
            spec, steps, arguments = replace(spec, apis=1), [], replace(arguments, apply_file=None)
        export_startup_variables(variables)
        then = run_host(
            _restrict_plain_http_to_loopback(config, replace(spec, apply_file=arguments.apply_file)),
            steps,
            folders,
            early,
        )
    if then == "execute":
        _restart_with_environment(environment)
    return None


def _apply_root_key(config: Config, key: Credentials | None) -> None:
    for line in settings.apply_root_key(config, key) if key else ():
        print_message(line)
    refuse_well_known_root_key(config, key)


def _warn_about_comments(variables: MinioVariables) -> None:
    for name in variables.names_with_comments:
        print_message(
            f"warning: the value of {name} seems to end with a `# comment`. As in MinIO, that text is part of the "
            "value; if it is a comment, move it to a separate line"
        )


def _check_unsupported_features(variables: MinioVariables, given: Sequence[Path], *, is_takeover: bool) -> None:
    unsupported = describe_unsupported_features(variables.variables_with_plain_secrets({}))
    if unsupported and not is_takeover and not any_folder_has_cluster([*map(str, given)]):
        raise Refused("BadConfig", "\n".join(f"{one}. Remove the variable to run without it" for one in unsupported))
    for line in unsupported:
        print_message(f"warning: {line}")


def _warn_about_hidden_clusters(config: Config, working: Sequence[Path]) -> None:
    for hidden in (
        found for one in working if config.takeover for found in find_hidden_clusters(enclosing_minio_folder(one))
    ):
        print_message(
            f"warning: {hidden} contains a separate cluster, whose objects this server does not serve; "
            f"run `trilith server {hidden}` to serve them"
        )


def _restart_with_environment(environment: dict[str, str]) -> None:
    os.environ.clear()
    os.environ.update(environment)
    reexec_process()


def _load_server_file(option: str | None, variables: MinioVariables) -> ServerFile:
    if not (file := option or variables.get_text("CONFIG")):
        return ServerFile()
    variables.files.append(Path(file))
    return read_server_file(Path(file))


def _root_key_from_file(file: ServerFile) -> Credentials | None:
    key = Credentials(file.user, file.password)
    return validate_root_key(key, "the --config file") if file.user or file.password else None


def _folder_arguments(arguments: Sequence[str], variables: MinioVariables) -> Sequence[str]:
    """Return the arguments that specify the folders. An environment variable overrides the command line, as in MinIO,
    unless the folders on the command line already contain a cluster."""
    names = ("ARGS", "VOLUMES", "ENDPOINTS")
    if arguments and (not any(map(variables.id_suffixes, names)) or any_folder_has_cluster(arguments)):
        return arguments
    return (
        variables.get_text(*names).split() or arguments or variables.get_text("DATA_DIR").split() or [_default_folder()]
    )


def _find_tls_files(folder: Path | None, variables: MinioVariables) -> tuple[str, str] | None:
    """Return the paths of the TLS certificate and its key, or None.

    MINIO_SCHEME and MINIO_CERTS_DIR are variables of Bitnami's image. Raises Refused (BadKeys) if a required file is
    missing.
    """
    needs_tls = variables.get_text("SCHEME").lower() == "https"
    found = settings.find_certificate(folder)
    if needs_tls and not (
        found := found or settings.find_certificate(Path(variables.get_text("CERTS_DIR") or "/certs"))
    ):
        raise Refused("BadKeys", "MINIO_SCHEME is https, but public.crt and private.key are missing; see --certs-dir")
    if found and (password := variables.get_text("CERT_PASSWD")):
        os.environ[KEY_PASSWORD_VARIABLE] = password
    return found


def _build_startup_steps(variables: MinioVariables) -> list[StartupStep]:
    """Return the setup steps that the environment variables request, to run once the cluster is up. Raises Refused
    (BadConfig) for an invalid value."""
    targets = targets_from_variables(variables)
    steps: list[StartupStep] = [
        partial(remove_targets_without_variables, targets),
        partial(store_notification_targets, targets),
    ]
    if name := _supply_master_key(variables):
        steps.append(partial(create_kms_key_like_minio, name))
    if variables.get_bool("KMS_AUTO_ENCRYPTION"):
        steps.append(enable_default_encryption)
    return steps


def _supply_master_key(variables: MinioVariables) -> str:
    """Supply the master key to this process, and return the name of MinIO's key, or "" if there is none. Raises
    Refused (BadConfig) if a key is invalid.

    If Trilith's own variable has a key too, that is the master key, and MinIO's key only unwraps earlier files.
    """
    text = variables.get_secret("KMS_SECRET_KEY") or read_docker_secret("kms_master_key")
    name, is_named, _ = text.partition(":")
    if text and not is_named:
        raise Refused("BadConfig", f"{MINIO_VARIABLE} must be a name, a colon and 32 bytes in Base64")
    supply_keys_from_files()
    if text:
        key = MasterKey.parse(text, MINIO_VARIABLE)
        if supplied_master_key() is None:
            os.environ[VARIABLE] = key.text
    return name


def _preview_layout(
    given: Sequence[Path], paths: Sequence[Path], choices: Choices, for_takeover: dict[str, str] | None
) -> LayoutPreview:
    if for_takeover is None or any(map(has_cluster, paths)):
        return preview_start(paths, choices)
    return preview_takeover(given, paths, for_takeover, choices)


def _check_storage_class(config: Config, folders: FolderSet, parity: int) -> None:
    """Check that new buckets have the parity of a storage class that is new or raised, as far as the drives with
    objects allow. Raises Refused (BadConfig) otherwise.

    A recorded storage class never prevents a start, because the server has made its layout with that choice.
    """
    if parity > folders.choices.parity and not (layout := folders.layout).is_changing:
        drives = (layout.drives or folders.drive_count) - len(layout.without_objects)
        check_redundancy_meets_parity(min(parity, drives // 2), config.copies, config.coded)


def _record_start_options(config: Config, folders: FolderSet, given: Choices) -> None:
    """Record the choices of the command line and the environment. A newly named metadata drive starts a change of the
    layout."""
    layout, choices = folders.layout, folders.choices
    drives = layout.drives or folders.drive_count
    if read_recorded_choices(config) is None and choices.scheme and (layout.automatic or not layout.drives):
        choices = inferred_choices(config, drives)
    if given.metadata_drive not in ("", choices.metadata_drive) and len(folders.folders) > 1:
        change_layout(config, lambda old: replace(old, is_changing=True, target=None))
    scheme = given.scheme if given.scheme == str(config.copies) and not config.coded else choices.scheme
    parity = given.parity or (choices.parity if config.takeover else 0)  # MinIO's parity needs no variable
    record_choices(config, replace(given, scheme=scheme, parity=parity))
    if not layout.drives:
        change_layout(config, lambda old: replace(old, drives=drives))


def _resolve_secret_variables(variables: MinioVariables, key: Credentials | None) -> dict[str, str]:
    """Return MinIO's environment variables, with the secrets read from their files. Call this while the process still
    has root's permissions."""
    root = key or Credentials("", "")
    secrets = {"ROOT_USER": root.access_key, "ROOT_PASSWORD": root.secret_key, "ACCESS_KEY": "", "SECRET_KEY": ""}
    return variables.variables_with_plain_secrets(secrets | {"KMS_SECRET_KEY": variables.get_secret("KMS_SECRET_KEY")})


def _take_over_minio_data(
    spec: HostSpec,
    given: Sequence[Path],
    variables: dict[str, str],
    certificate: tuple[str, str] | None,
    create: Callable[..., None],
    choices: Choices,
) -> None:
    """Run the takeover of MinIO's data in a forked child process. Exits unless the takeover succeeds."""

    def take_over() -> None:
        # Set both variables before SQLite is imported, because it reads them only then. Long listings are stored on the
        # data drive, because a container's /tmp may be read-only.
        os.environ.setdefault("SQLITE_TMPDIR", str(spec.folder))
        os.environ.setdefault("TMPDIR", "/tmp" if os.access("/tmp", os.W_OK) else "/dev/shm")  # noqa: S108
        Takeover(spec, given, variables, certificate, create, choices).run()

    with run_in_child_process(take_over) as wait:
        if code := wait():
            sys.exit(CommandExit.OK if code == CommandExit.INTERRUPTED else code)


def _exit_at_sigterm() -> None:
    """Install a handler that exits on SIGTERM. The first process of a container ignores SIGTERM unless it has a
    handler. The supervisor later installs its own."""

    def exit_now(*_: object) -> None:
        if trio.lowlevel.in_trio_run():  # trio does not survive an exception from a signal handler
            os._exit(0)
        sys.exit()

    signal.signal(signal.SIGTERM, exit_now)


def _default_folder() -> str:
    return str(_BITNAMI_DIR / "data" if _BITNAMI_DIR.is_dir() else cluster_directory(None))


def _host_spec_with_addresses(variables: MinioVariables, address: str | None, console: str | None) -> HostSpec:
    """Return a `HostSpec` with the addresses of the object port and the operator port, but no folders yet. Raises
    Refused (BadAddress) if an address is invalid."""

    def parse(text: str) -> tuple[str, int]:
        return parse_listen_address(f"[::]:{port}" if (port := text.removeprefix(":")).isdigit() else text)

    host, port = parse(address or variables.get_text("ADDRESS", "API_PORT_NUMBER") or ":9000")
    console = (
        console
        or variables.get_text("CONSOLE_ADDRESS", "CONSOLE_PORT_NUMBER")
        or (":9001" if _BITNAMI_DIR.is_dir() else "")
    )
    admin_host, admin_port = parse(console if variables.get_bool("BROWSER") is not False and console else "127.0.0.1:0")
    spec = HostSpec(folders=(), layout="server", insecure_listen=True)
    return replace(spec, listen=host, port=port, admin_listen=admin_host, admin_port=admin_port)


def _restrict_plain_http_to_loopback(config: Config, spec: HostSpec) -> HostSpec:
    """Restrict plain HTTP to the loopback address for each port that the cluster serves publicly with its own
    certificate, as the other hosts do."""

    def loopback_address(listen: str | None) -> str:
        return listen if listen and is_loopback(listen) else "127.0.0.1"

    if not config.s3.public_listen or any(api.tls_cert for api in config.api):
        return spec
    if config.s3.public_operator:  # use the stored port, which the other hosts also use, instead of a random port
        spec = replace(spec, admin_listen=loopback_address(spec.admin_listen), admin_port=spec.admin_port or None)
    return replace(spec, listen=loopback_address(spec.listen))


def _create_cluster(
    spec: HostSpec, key: Credentials | None, choices: Choices, found: FolderSet, plan: Plan | None = None, **fields: Any
) -> None:
    """Create a new cluster in the folders. The listen addresses are not stored, so `trilith up` would serve the cluster
    only on loopback.

    Without a `key`, the root key is random. A takeover passes its `plan`, with which it has checked the space on all
    folders.
    """
    folders = [one.path for one in found.folders]
    if any(one.scan.nodes for one in found.folders) and not (folders[0] / DRAFT_NAME).exists():
        advice = f"Mount all drives, and specify all folders. If that file is lost, run {found.recovery_command()}"
        raise Refused(
            "FolderNotEmpty", f"the folders contain data of a cluster, but none of them has its {FILE_NAME}. {advice}"
        )
    if plan is None:
        refuse_minio_data(folders)  # checked again, in case a drive responded too slowly the first time
        refuse_unmounted_drives(folders, choices.metadata_drive)
        plan = plan_first_start([*map(measure_new_drive, folders)], choices)
        print_message("creating a new server, because the folders contain none")
    if spec.copies:
        with_objects = sum(one.has_objects for one in plan.after.drives)
        check_redundancy_meets_parity(min(choices.parity, with_objects // 2), spec.copies, "")
    fields["limits"] = plan.after.limits
    stored = replace(spec, listen=None, admin_listen=None, admin_port=spec.admin_port or None, insecure_listen=False)
    create_cluster_in_locked_folders(stored, key, plan, forks=True, **fields)
    if key is None:
        print_message(
            f"the root key is random, and `trilith key show-root --dir {shlex.quote(str(folders[0]))}` prints it. "
            "To choose your own, set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD"
        )


def _move_members_to_distinct_folders(config: Config, folders: Sequence[Path]) -> Config:
    try:
        return move_members_to_separate_folders(config, folders)
    except (Refused, OSError) as error:
        print_message(
            "warning: two metadata members share a folder and could not be separated, "
            f"so the server will not survive the loss of that folder: {error}"
        )
        return config


def _apply_settings_from_environment(config: Config, variables: MinioVariables, values: dict[str, Any]) -> Config:
    """Store the settings in `values`, which come from environment variables, unless other hosts share the settings.

    A variable may extend or override a setting made with `mc admin config`. The other settings made that way are
    unchanged. Raises Refused (BadConfig) if a variable is invalid or cannot be applied.
    """
    unused, stored = variables.unused_variable_names, {}
    if keys := read_stored_variables(config):
        with suppress_refused("BadConfig"):
            stored = settings_from_variables(MinioVariables(keys))
        both = dict.fromkeys(stored) | settings_from_variables(
            together := MinioVariables(variables.variables_with_plain_secrets({}), keys)
        )
        values = values | {name: value for name, value in both.items() if name in values or value != stored.get(name)}
        unused = [name for name in unused if name in together.unused_variable_names]
    if unused:
        print_message(f"these variables are not used: {', '.join(unused)}")
    if not is_reachable_by_other_hosts(config):
        return settings.store_settings(config, values, stored)
    wanted = change_settings(config, values, write=False)
    if differing := [name for name in values if setting_value(wanted, name) != setting_value(config, name)]:
        text = (
            f"all hosts share their settings, so {', '.join(differing)} can only be changed with `trilith settings set`"
        )
        if any(
            name in SECURITY_SETTINGS and setting_value(config, name) == setting_value(_DEFAULT_CONFIG, name)
            for name in differing
        ):
            raise Refused(
                "BadConfig",
                f"an environment variable cannot be applied: {text}. Start the server without the variable, "
                "and then run that command",
            )
        print_message(text)
    return config


def _print_startup_warnings(config: Config, ignored: Sequence[Path], *, grows: bool) -> None:
    if read_credentials(config.path(config.identity.credentials)).secret_key == WELL_KNOWN_PASSWORD:
        print_message("warning: you have chosen MinIO's default root password, which everybody knows")
    if config.copies == 1 and not config.coded and not grows:
        print_message("this cluster keeps one copy of each object, so the loss of a drive loses data")
    if ignored:
        print_message(
            f"the files in these folders are not served: {', '.join(map(str, ignored))}. A folder becomes a bucket "
            "only if it is empty and has a valid bucket name; to upload files, run `trilith sync FOLDER s3://BUCKET`"
        )
