"""`trilith server`: translates the arguments and variables of `minio server`, and then runs as `trilith up` does.

Each folder has one disk, the configuration and the keys. At the creation, the first three get a member each.
"""

import os
import signal
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click

from api.cli.declarations.at_start import apply_at_start, apply_option
from api.cli.options import apis_option, copies_option
from api.cli.output import say
from api.client.endpoint import directory_of
from api.host.first_start import checked_root_key
from api.host.folders.folder_set import FolderSet
from api.host.foreground import Step
from api.host.run import run_on_folders
from api.minio.config.guards import given_parity, refuse_less_parity, refuse_unobeyed
from api.minio.config.settings import PROTECTING, given_settings
from api.minio.config.stored import hand_over, read_stored
from api.minio.config.targets import given_targets
from api.minio.config.variables import Variables, docker_secret
from api.minio.server import settings
from api.minio.server.arguments import ServerCommand, ServerFile, read_server_file
from api.minio.server.buckets import default_buckets
from api.minio.server.folders import (
    check_usable,
    cluster_folders,
    expand,
    foreign_folders,
    has_data,
    needs_takeover,
    serve_as_owner,
    server_shape,
)
from api.minio.server.steps import (
    add_named_key,
    encrypt_buckets,
    make_buckets,
    refuse_taken_root_key,
    store_targets,
)
from cluster.config import FILE_NAME, Config, load
from cluster.errors import Refused, suppress_refused
from cluster.exit_codes import CommandExit
from cluster.identity import Credentials, read_credentials
from cluster.installed import execute_again
from cluster.linux import require_linux
from cluster.local.api_processes import note_automatic
from cluster.local.create import DRAFT_NAME, create
from cluster.local.hosts import is_open_to_hosts
from cluster.local.public import KEY_PASSWORD_VARIABLE
from cluster.local.settings import change_settings, setting_value
from cluster.local.takeover import refuse_minio_data
from cluster.ports import is_loopback, parse_listen

_BLANK = Config(format=1, cluster_id="")
_BITNAMI = Path("/bitnami/minio")
"""Services that were written for Bitnami's image have no command, and mount their volume here or at `data` below."""


@click.command(cls=ServerCommand)
@click.argument(
    "words", metavar="[FOLDER]...", nargs=-1, shell_complete=click.Path().shell_complete
)  # a drive may hang
@click.option("--address", metavar="[HOST]:PORT", help="The object port (default :9000, on all addresses).")
@click.option(
    "--console-address",
    metavar="[HOST]:PORT",
    help="The operator port, with the web console (default: a free port of 127.0.0.1).",
)
@click.option(
    "--certs-dir",
    "-S",
    type=click.Path(file_okay=False, path_type=Path),
    help="Serve HTTPS if this folder has public.crt and private.key (default ~/.minio/certs).",
)
@click.option("--config", "file", metavar="FILE", help="MinIO's YAML file with the folders and these options.")
@click.option("--config-dir", "-C", hidden=True)
@click.option("--interface", hidden=True)
@apply_option
@copies_option
@apis_option
# These choose the form of MinIO's log. Trilith's logs are files of JSON lines without secrets in any case.
@click.option("--quiet", "--json", "--anonymous", is_flag=True, hidden=True, expose_value=False)
def server(
    words: tuple[str, ...],
    address: str | None,
    console_address: str | None,
    certs_dir: Path | None,
    file: str | None,
    config_dir: str | None,
    interface: str | None,
    apply_file: str | None,
    **shape: Any,
) -> None:
    """Run a cluster in place of MinIO, with its arguments and variables, until Ctrl-C.

    \b
    MINIO_ROOT_USER=shop MINIO_ROOT_PASSWORD=long-secret trilith server ./data
    trilith server '/mnt/drive{1...4}' --console-address :9001

    Each FOLDER is one disk, so a single folder keeps one copy of each object. Other commands take any of the folders
    as --dir. The start names each MINIO_ variable that it does not use.

    If the folders have the data of MinIO, the first start copies that data into FOLDER/.trilith, and clients get 503
    meanwhile. MinIO's files stay as they are.
    """
    require_linux()
    _exit_at_sigterm()
    environment = dict(os.environ)
    variables = Variables(environment | ({"MINIO_INTERFACE": interface} if interface else {}))
    os.environ.update(variables.others)
    yaml = _server_file(file, variables)
    given = expand(yaml.folders or _folder_words(words, variables))
    listeners = _listeners(variables, yaml.address or address, yaml.console_address or console_address)
    key, values = settings.given_root_key(variables) or _root_key_in(yaml), given_settings(variables)
    certs_dir = (
        Path(yaml.certs_dir) if yaml.certs_dir else certs_dir or (Path(config_dir, "certs") if config_dir else None)
    )
    buckets, certificate = default_buckets(variables), _certificate(certs_dir, variables)
    values |= settings.given_authorities(Path(certificate[0]).parent if certificate else certs_dir)
    steps, parity = _steps(variables), given_parity(variables)
    paths = cluster_folders(given)
    for_takeover = _with_secrets(variables, key) if needs_takeover(given, paths) else None
    refuse_unobeyed(variables)
    serve_as_owner(paths)
    first = shape | {"port": listeners["port"], "root_key": key or settings.WELL_KNOWN_KEY}
    create_on = partial(_create, first, **_coding(parity, len(paths), shape["copies"]))
    if for_takeover is not None:
        _take_over(given, paths, for_takeover, shape | listeners, certificate, create_on)
    signal.signal(signal.SIGUSR2, signal.SIG_IGN)  # it asks for a restart, which only running nodes need
    with FolderSet(paths, is_server=True, check=check_usable) as folders:
        folders.open(partial(create_on, folders))
        config = load(folders.base / FILE_NAME)
        refuse_less_parity(min(parity, len(paths) // 2), config.copies, config.coded)
        config = _follow_variables(config, variables, values)
        for line in settings.follow_root_key(config, key) if key else ():
            say(line)
        config = settings.store_certificate(config, certificate)
        working = [one.path for one in folders.own if not one.problem]
        if len(working) == len(paths) >= 3 and not is_open_to_hosts(config):
            config = _separate_members(config, working)
        folders.refresh(trusts_base=True)
        empty, others = foreign_folders(config, working)
        _warn(config, [one for one in others if certs_dir is None or one != certs_dir.resolve()])
        steps[:0] = refuse_taken_root_key, partial(make_buckets, buckets, empty)
        steps += [partial(apply_at_start, apply_file)] if apply_file else []
        hand_over(variables)
        then = run_on_folders(folders, shape | _behind_public_ports(config, listeners), steps)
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
    """In MinIO the variable wins over the arguments. A cluster that is on the arguments' folders stays in use."""
    names = ("ARGS", "VOLUMES", "ENDPOINTS")
    if words and (not any(map(variables.endings, names)) or has_data(words)):
        return words
    return variables.text(*names).split() or words or variables.text("DATA_DIR").split() or [_default_folder()]


def _certificate(folder: Path | None, variables: Variables) -> tuple[str, str] | None:
    """Bitnami's image has MINIO_SCHEME and MINIO_CERTS_DIR. Raises Refused (BadKeys)."""
    needs_tls = variables.text("SCHEME").lower() == "https"
    found = settings.find_certificate(folder)
    if needs_tls and not (found := found or settings.find_certificate(Path(variables.text("CERTS_DIR") or "/certs"))):
        raise Refused("BadKeys", "MINIO_SCHEME is https, but public.crt and private.key are missing; see --certs-dir")
    if found and (password := variables.text("CERT_PASSWD")):
        os.environ[KEY_PASSWORD_VARIABLE] = password
    return found


def _steps(variables: Variables) -> list[Step]:
    """Raises as `Variables`."""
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
    """The coding of a new cluster whose objects must survive more lost drives than three copies do. MinIO's sets have
    at most 16 drives, and at most half of them have parity."""
    width = min(folders, 16)
    return {"coded": f"{width - parity}+{parity}"} if 2 < parity <= width // 2 and not copies else {}


def _with_secrets(variables: Variables, key: Credentials | None) -> dict[str, str]:
    """MinIO's variables, with the contents of the files that perhaps only root can read."""
    root = key or settings.WELL_KNOWN_KEY
    secrets = {"ROOT_USER": root.access_key, "ROOT_PASSWORD": root.secret_key, "ACCESS_KEY": "", "SECRET_KEY": ""}
    return variables.with_secrets(secrets | {"KMS_SECRET_KEY": variables.secret("KMS_SECRET_KEY")})


def _take_over(given: Sequence[Path], paths: Sequence[Path], *arguments: Any) -> None:
    """Run a `Takeover` with these arguments. Exits unless it succeeds."""
    from api.minio.takeover.child import forked  # other servers would keep it in memory

    def run() -> None:
        # SQLite reads both at its import. Long listings go to the drive, because a container's /tmp may be read-only.
        os.environ.setdefault("SQLITE_TMPDIR", str(paths[0]))
        os.environ.setdefault("TMPDIR", "/tmp" if os.access("/tmp", os.W_OK) else "/dev/shm")  # noqa: S108
        from api.minio.takeover.steps import Takeover

        Takeover(given, paths, *arguments).run()

    with forked(run) as wait:
        if code := wait():
            sys.exit(CommandExit.OK if code == CommandExit.INTERRUPTED else code)


def _exit_at_sigterm() -> None:
    """The first process of a container ignores a signal without a handler, and the supervisor sets its own later."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())


def _default_folder() -> str:
    return str(_BITNAMI / "data" if _BITNAMI.is_dir() else directory_of(None))


def _listeners(variables: Variables, address: str | None, console: str | None) -> dict[str, Any]:
    """The options of `trilith up` for both ports. Raises Refused (BadAddress)."""

    def parse(text: str) -> tuple[str, int]:
        return parse_listen(f"[::]:{port}" if (port := text.removeprefix(":")).isdigit() else text)

    host, port = parse(address or variables.text("ADDRESS", "API_PORT_NUMBER") or ":9000")
    console = (
        console or variables.text("CONSOLE_ADDRESS", "CONSOLE_PORT_NUMBER") or (":9001" if _BITNAMI.is_dir() else "")
    )
    admin_host, admin_port = parse(console if variables.switch("BROWSER") is not False and console else "127.0.0.1:0")
    return {"listen": host, "port": port, "admin_listen": admin_host, "admin_port": admin_port, "insecure_listen": True}


def _behind_public_ports(config: Config, listeners: dict[str, Any]) -> dict[str, Any]:
    """Keep plain HTTP on loopback for each port that the cluster serves with its certificate, as on the other hosts."""
    if not config.s3.public_listen or any(api.tls_cert for api in config.api):
        return listeners
    ports = ("listen", "admin_listen") if config.s3.public_operator else ("listen",)
    found = listeners | {name: "127.0.0.1" for name in ports if not is_loopback(listeners[name])}
    if config.s3.public_operator and not found["admin_port"]:
        found["admin_port"] = None  # the port in cluster.toml, which the other hosts have too
    return found


def _create(given: dict[str, Any], found: FolderSet, **fields: Any) -> None:
    """Create the cluster. The addresses are not stored, so `trilith up` serves it on loopback only."""
    folders = [one.path for one in found.folders]
    if any(one.look.nodes for one in found.folders) and not (folders[0] / DRAFT_NAME).exists():
        advice = f"Mount all drives, and give all folders. If that file is lost, run {found.recovery()}"
        raise Refused("FolderNotEmpty", f"the folders have data of a cluster, but none has its {FILE_NAME}. {advice}")
    if "takeover" not in fields:  # a drive of MinIO that has responded only now
        refuse_minio_data(folders)
    fields["limits"] = settings.first_limits(len(folders))
    made = create(folders[0], shape := server_shape(given, folders), forks=True, **fields)
    if len(folders) > 1:
        note_automatic(made, None if given.get("apis") else shape.apis)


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


def _warn(config: Config, ignored: Sequence[Path]) -> None:
    if read_credentials(config.path(config.identity.credentials)).secret_key == settings.WELL_KNOWN_KEY.secret_key:
        say("warning: everybody knows the default root key; set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD")
    if config.copies == 1 and not config.coded:
        say("this cluster keeps one copy of each object, so the loss of a drive loses data")
    if ignored:
        say(
            f"these folders are not served: {', '.join(map(str, ignored))}. Only an empty folder with a valid name "
            "becomes a bucket; `trilith sync FOLDER s3://BUCKET` uploads files"
        )
