"""Runs `trilith server`: translates the arguments and variables of `minio server`, and then runs the host.

Each folder has one disk, the configuration and the keys. In a new cluster, the first three folders get a member each.
An additional folder at a later start is taken while the server runs (`api.host.admin.reshape`).
"""

import os
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from copy import replace
from functools import partial
from pathlib import Path
from typing import Any

from api.client.endpoint import directory_of
from api.client.terminal import say
from api.host.first_start import checked_root_key, create_locked
from api.host.folders.folder_set import FolderSet
from api.host.foreground import Step
from api.host.run import open_folders, run
from api.host.spec import HostSpec
from api.migration.minio.server import settings
from api.migration.minio.server.arguments import Arguments, ServerFile, read_server_file
from api.migration.minio.server.buckets import default_buckets
from api.migration.minio.server.folders import (
    cluster_folders,
    expand,
    foreign_folders,
    has_data,
    needs_takeover,
    serve_as_owner,
)
from api.migration.minio.server.steps import (
    add_named_key,
    encrypt_buckets,
    make_buckets,
    refuse_taken_root_key,
    store_targets,
)
from api.operator.minio.config.guards import given_parity, refuse_less_parity, refuse_unobeyed
from api.operator.minio.config.settings import PROTECTING, given_settings
from api.operator.minio.config.stored import hand_over, read_stored
from api.operator.minio.config.targets import given_targets
from api.operator.minio.config.variables import Variables, docker_secret
from cluster.config import FILE_NAME, Config, load
from cluster.errors import Refused, suppress_refused
from cluster.exit_codes import CommandExit
from cluster.identity import Credentials, read_credentials
from cluster.installed import execute_again
from cluster.local.create import DRAFT_NAME
from cluster.local.hosts import is_open_to_hosts
from cluster.local.public import KEY_PASSWORD_VARIABLE
from cluster.local.server_layout import assumed_layout, change_layout, default_for
from cluster.local.settings import change_settings, setting_value
from cluster.local.takeover import hidden_clusters, outer_folder, refuse_minio_data
from cluster.ports import EarlyPort, is_loopback, parse_listen

_BLANK = Config(format=1, cluster_id="")
_BITNAMI = Path("/bitnami/minio")
"""Services that were written for Bitnami's image have no command, and mount their volume here or at `data` below."""


def run_server(arguments: Arguments) -> None:
    """Run a server until a signal. If its folders have the data of MinIO, take that data over first. Raises Refused
    before anything is written if an argument or a variable cannot be obeyed."""
    _exit_at_sigterm()
    environment = dict(os.environ)
    variables = Variables(environment | ({"MINIO_INTERFACE": arguments.interface} if arguments.interface else {}))
    os.environ.update(variables.others)
    yaml = _server_file(arguments.file, variables)
    given = expand(yaml.folders or _folder_words(arguments.words, variables))
    spec = _with_ports(variables, yaml.address or arguments.address, yaml.console_address or arguments.console_address)
    key, values = settings.given_root_key(variables) or _root_key_in(yaml), given_settings(variables)
    certs_dir = Path(yaml.certs_dir) if yaml.certs_dir else arguments.certs_dir
    certs_dir = certs_dir or (Path(arguments.config_dir, "certs") if arguments.config_dir else None)
    buckets, certificate = default_buckets(variables), _certificate(certs_dir, variables)
    values |= settings.given_authorities(Path(certificate[0]).parent if certificate else certs_dir)
    steps, parity, paths = _steps(variables), given_parity(variables), cluster_folders(given)
    spec = replace(spec, folders=tuple(paths), copies=arguments.copies, apis=arguments.apis)
    for_takeover = _with_secrets(variables, key) if needs_takeover(given, paths) else None
    refuse_unobeyed(variables)
    serve_as_owner(paths)
    create = partial(_create, spec, key or settings.WELL_KNOWN_KEY, **_coding(parity, len(paths), spec.copies))
    if for_takeover is not None:
        _take_over(spec, given, for_takeover, certificate, create)
    signal.signal(signal.SIGUSR2, signal.SIG_IGN)  # this signal asks for a restart, and no role runs yet
    with closing(EarlyPort(spec.listen or "", spec.port or 0)) as early, open_folders(spec, create) as folders:
        config = load(folders.base / FILE_NAME)
        refuse_less_parity(min(parity, folders.drives // 2), config.copies, config.coded)
        _note_layout(config, folders, spec.copies)
        config = _follow_variables(config, variables, values)
        for line in settings.follow_root_key(config, key) if key else ():
            say(line)
        config = settings.store_certificate(config, certificate)
        working = [one.path for one in folders.own if not one.problem]
        if len(working) == len(paths) >= 3 and not is_open_to_hosts(config):
            config = _separate_members(config, working)
        folders.refresh(trusts_base=True)
        empty, others = foreign_folders(config, working)
        for hidden in (found for one in working if config.takeover for found in hidden_clusters(outer_folder(one))):
            say(
                f"warning: the objects of the cluster in {hidden} are not served; `trilith server {hidden}` serves them"
            )
        others = [one for one in others if certs_dir is None or one != certs_dir.resolve()]
        _warn(config, others, grows=folders.needs_reshape and folders.layout.follows(config))
        steps[:0] = refuse_taken_root_key, partial(make_buckets, buckets, empty)
        hand_over(variables)
        then = run(_behind_public_ports(config, replace(spec, apply_file=arguments.apply_file)), steps, folders, early)
    if then == "execute":
        os.environ.clear()
        os.environ.update(environment)
        execute_again()


def _server_file(option: str | None, variables: Variables) -> ServerFile:
    if not (file := option or variables.text("CONFIG")):
        return ServerFile()
    variables.files.append(Path(file))
    return read_server_file(Path(file))


def _root_key_in(file: ServerFile) -> Credentials | None:
    key = Credentials(file.user, file.password)
    return checked_root_key(key, "the file of --config") if file.user or file.password else None


def _folder_words(words: Sequence[str], variables: Variables) -> Sequence[str]:
    """The words that name the folders. A variable wins over the arguments, as in MinIO, unless the folders in the
    arguments have a cluster already."""
    names = ("ARGS", "VOLUMES", "ENDPOINTS")
    if words and (not any(map(variables.endings, names)) or has_data(words)):
        return words
    return variables.text(*names).split() or words or variables.text("DATA_DIR").split() or [_default_folder()]


def _certificate(folder: Path | None, variables: Variables) -> tuple[str, str] | None:
    """The files of the certificate and its key, if any. MINIO_SCHEME and MINIO_CERTS_DIR come from Bitnami's image.
    Raises Refused (BadKeys) if a needed file is missing."""
    needs_tls = variables.text("SCHEME").lower() == "https"
    found = settings.find_certificate(folder)
    if needs_tls and not (found := found or settings.find_certificate(Path(variables.text("CERTS_DIR") or "/certs"))):
        raise Refused("BadKeys", "MINIO_SCHEME is https, but public.crt and private.key are missing; see --certs-dir")
    if found and (password := variables.text("CERT_PASSWD")):
        os.environ[KEY_PASSWORD_VARIABLE] = password
    return found


def _steps(variables: Variables) -> list[Step]:
    """The work that the variables ask for once the cluster runs. Raises Refused (BadConfig) for an invalid value."""
    steps: list[Step] = [partial(store_targets, given_targets(variables))]
    if master_key := variables.secret("KMS_SECRET_KEY") or docker_secret("kms_master_key"):
        name, is_named, _ = master_key.partition(":")
        if not is_named:
            raise Refused("BadConfig", "MINIO_KMS_SECRET_KEY must be a name, a colon and 32 bytes in Base64")
        steps.append(partial(add_named_key, name))
    if variables.switch("KMS_AUTO_ENCRYPTION"):
        steps.append(encrypt_buckets)
    return steps


def _coding(parity: int, folders: int, copies: int | None) -> dict[str, Any]:
    """The coding of a new cluster, unless it is too small for one or the owner has asked for copies."""
    default = default_for(folders, parity)
    return {"coded": default} if "+" in default and not copies else {}


def _note_layout(config: Config, folders: FolderSet, copies: int | None) -> None:
    """Store the size of a server that has no layout yet, and that the owner has chosen `copies`."""
    layout = folders.layout if folders.layout.drives else assumed_layout(config, folders.drives)
    if (layout := replace(layout, automatic=()) if copies == config.copies else layout) != folders.layout:
        with suppress(OSError):  # a server must also start on a full drive
            change_layout(config, lambda _: layout)


def _with_secrets(variables: Variables, key: Credentials | None) -> dict[str, str]:
    """MinIO's variables with the contents of their secret files. Call this while the process still has root's
    permissions."""
    root = key or settings.WELL_KNOWN_KEY
    secrets = {"ROOT_USER": root.access_key, "ROOT_PASSWORD": root.secret_key, "ACCESS_KEY": "", "SECRET_KEY": ""}
    return variables.with_secrets(secrets | {"KMS_SECRET_KEY": variables.secret("KMS_SECRET_KEY")})


def _take_over(
    spec: HostSpec,
    given: Sequence[Path],
    variables: dict[str, str],
    certificate: tuple[str, str] | None,
    create: Callable[..., None],
) -> None:
    """Run a `Takeover` in a fork. Exits unless it succeeds."""
    from api.migration.minio.takeover.child import forked  # other servers would keep it in memory

    def take_over() -> None:
        # SQLite reads both variables at its import.
        # Long listings go to the drive, because a container's /tmp may be read-only.
        os.environ.setdefault("SQLITE_TMPDIR", str(spec.folder))
        os.environ.setdefault("TMPDIR", "/tmp" if os.access("/tmp", os.W_OK) else "/dev/shm")  # noqa: S108
        from api.migration.minio.takeover.steps import Takeover

        Takeover(spec, given, variables, certificate, create).run()

    with forked(take_over) as wait:
        if code := wait():
            sys.exit(CommandExit.OK if code == CommandExit.INTERRUPTED else code)


def _exit_at_sigterm() -> None:
    """The first process of a container ignores SIGTERM unless it has a handler. The supervisor sets its own later."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())


def _default_folder() -> str:
    return str(_BITNAMI / "data" if _BITNAMI.is_dir() else directory_of(None))


def _with_ports(variables: Variables, address: str | None, console: str | None) -> HostSpec:
    """A spec that has both ports, and no folders yet. Raises Refused (BadAddress) if an address is not valid."""

    def parse(text: str) -> tuple[str, int]:
        return parse_listen(f"[::]:{port}" if (port := text.removeprefix(":")).isdigit() else text)

    host, port = parse(address or variables.text("ADDRESS", "API_PORT_NUMBER") or ":9000")
    console = (
        console or variables.text("CONSOLE_ADDRESS", "CONSOLE_PORT_NUMBER") or (":9001" if _BITNAMI.is_dir() else "")
    )
    admin_host, admin_port = parse(console if variables.switch("BROWSER") is not False and console else "127.0.0.1:0")
    spec = HostSpec(folders=(), layout="server", insecure_listen=True)
    return replace(spec, listen=host, port=port, admin_listen=admin_host, admin_port=admin_port)


def _behind_public_ports(config: Config, spec: HostSpec) -> HostSpec:
    """Keep plain HTTP on loopback for each port that the cluster serves with its certificate, as on the other hosts."""

    def private(listen: str | None) -> str:
        return listen if listen and is_loopback(listen) else "127.0.0.1"

    if not config.s3.public_listen or any(api.tls_cert for api in config.api):
        return spec
    if config.s3.public_operator:  # in place of a free port, use the stored one, which the other hosts have too
        spec = replace(spec, admin_listen=private(spec.admin_listen), admin_port=spec.admin_port or None)
    return replace(spec, listen=private(spec.listen))


def _create(spec: HostSpec, key: Credentials, found: FolderSet, **fields: Any) -> None:
    """Create the cluster. The addresses are not stored, so `trilith up` serves it on loopback only."""
    folders = [one.path for one in found.folders]
    if any(one.scan.nodes for one in found.folders) and not (folders[0] / DRAFT_NAME).exists():
        advice = f"Mount all drives, and give all folders. If that file is lost, run {found.recovery()}"
        raise Refused("FolderNotEmpty", f"the folders have data of a cluster, but none has its {FILE_NAME}. {advice}")
    if "takeover" not in fields:  # a drive of MinIO may have been too slow for the check for a takeover
        refuse_minio_data(folders)
    fields.setdefault("limits", settings.first_limits(len(folders)))
    stored = replace(spec, listen=None, admin_listen=None, admin_port=spec.admin_port or None, insecure_listen=False)
    create_locked(stored, key, forks=True, **fields)


def _separate_members(config: Config, folders: Sequence[Path]) -> Config:
    from api.host.member_dirs import separate_members  # a server with one folder would keep it in memory

    try:
        return separate_members(config, folders)
    except (Refused, OSError) as error:
        say(f"warning: two members share a folder, so the server cannot do without that one: {error}")
        return config


def _follow_variables(config: Config, variables: Variables, values: dict[str, Any]) -> Config:
    """Store the `values` of the variables, unless other hosts share the settings. Raises Refused (BadConfig).

    A variable may complete or override the keys of `mc admin config`. Their other settings stay as they are.
    """
    unused, stored = variables.unused, {}
    if keys := read_stored(config):
        with suppress_refused("BadConfig"):
            stored = given_settings(Variables(keys))
        both = dict.fromkeys(stored) | given_settings(together := Variables(variables.with_secrets({}), keys))
        values = values | {name: value for name, value in both.items() if name in values or value != stored.get(name)}
        unused = [name for name in unused if name in together.unused]
    if unused:
        say(f"these variables are not used: {', '.join(unused)}")
    if not is_open_to_hosts(config):
        return settings.store_settings(config, values, stored)
    wanted = change_settings(config, values, write=False)
    if differing := [name for name in values if setting_value(wanted, name) != setting_value(config, name)]:
        text = f"all hosts share their settings, so only `trilith settings set` changes {', '.join(differing)}"
        if any(name in PROTECTING and setting_value(config, name) == setting_value(_BLANK, name) for name in differing):
            raise Refused("BadConfig", f"a variable cannot be obeyed: {text}. Start without the variable to run that")
        say(text)
    return config


def _warn(config: Config, ignored: Sequence[Path], *, grows: bool) -> None:
    if read_credentials(config.path(config.identity.credentials)).secret_key == settings.WELL_KNOWN_KEY.secret_key:
        say("warning: everybody knows the default root key; set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD")
    if config.copies == 1 and not config.coded and not grows:
        say("this cluster keeps one copy of each object, so the loss of a drive loses data")
    if ignored:
        say(
            f"these folders are not served: {', '.join(map(str, ignored))}. Only an empty folder with a valid name "
            "becomes a bucket; `trilith sync FOLDER s3://BUCKET` uploads files"
        )
