"""Finds the endpoint and the keys for a command. The first of these sources that is present is used:

1. `--endpoint`, with the keys in the environment: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, else AWS_PROFILE.
2. The folder of a local cluster, `--dir`: its `endpoints.json` and root key.
3. The `trilith login` profile that `--profile` or TRILITH_PROFILE selects.
4. The folder TRILITH_DIR, or `./data` if it has a cluster.
5. AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, or `endpoint_url` of AWS_PROFILE, with the keys in the environment.
6. The default profile.
7. The only cluster that this user has started on this host, or that a systemd service runs. Its folder is printed.

The endpoint of source 5 may be another store, so the client first checks that it is Trilith. Without a default profile,
commands that use the operator port prefer source 7 to source 5.

If the endpoint of source 5 belongs to the cluster in TRILITH_DIR or `./data`, the keys in the environment replace the
root key. Whoever exported them expects to have that user's permissions, as with any S3 client. If another key is
exported without an endpoint, the command is refused, because the root key or a profile may allow more than that key.
"""

import os
import shlex
import ssl
import sys
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import click

from api.client import known_clusters, logins
from api.client.progress import escape_for_terminal
from cluster.config import FILE_NAME, Config, Identity, TcpAddress, load, parse_address
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.linux import IS_LINUX, require_linux
from cluster.local.endpoints import read_endpoints
from cluster.local.hints import start_command
from cluster.local.hosts import is_this_host, local_nodes_only
from cluster.local.takeover import cluster_folder, refuse_unfinished_takeover
from cluster.master_key import use_key_of_running_host
from cluster.work_folder import host_file_names, is_work_folder, persistent_cluster_folder, work_folder_if_running
from trilith._client.profiles import default_profile_name, profile_names, read_profile, settings_of_profile
from trilith._client.settings import (
    KEY_VARIABLES,
    ConnectionSettings,
    endpoint_from_environment,
    require_endpoint,
    settings_with_environment_keys,
    validate_keys,
)
lazy from cluster import identity
lazy from cluster.identity import file_version
lazy from cluster.local.owner import refuse_root_owned_files, wrong_user_error
lazy from cluster.local.supervisor import PID_FILE, RUN_NAME, STOPPED_SUFFIX, wait_until_host_files_saved
lazy from cluster.process import read_pid

DEFAULT_DIRECTORY = "./data"


def cluster_directory(option: str | None) -> Path:
    """Return the local cluster folder that `--dir`, TRILITH_DIR or the default specifies.

    Raises Refused (NeedsShell) if the user has selected a profile, and Refused (NeedsLinux) on other systems.
    """
    if name := logins.profile_name_from_option() if option else logins.requested_profile_name():
        raise _needs_shell_error(name)
    require_linux()
    return cluster_folder(Path(option or os.environ.get("TRILITH_DIR") or DEFAULT_DIRECTORY))


def existing_cluster_directory(option: str | None) -> Path:
    """Return the folder of an existing local cluster, for a command that needs one.

    If no folder is specified, this is the only cluster that the user has started or that a service runs, or the only
    running one among them. If `trilith server` runs the cluster from a temporary work folder, that folder is returned,
    and the command exits only once its changes are saved to the drives.

    Raises Refused with WhichCluster if there are several clusters, NeedsShell if a profile is in use, or WrongOwner.
    """
    context = click.get_current_context(silent=True)
    # Cache the chosen folder, because the command may switch to another Unix user, for whom the choice could differ.
    chosen = context.meta.setdefault("folders", {}) if context else {}
    chosen[option] = chosen.get(option) or _choose_cluster_directory(option)
    folder = work_folder_if_running(chosen[option])
    _require_cluster_files_readable(folder)
    use_key_of_running_host(folder)
    if is_work_folder(folder) and context is not None:
        context.call_on_close(partial(_wait_until_host_files_saved, folder, _host_file_versions(folder)))
    return folder


def _require_cluster_files_readable(folder: Path) -> None:
    try:
        for name in (FILE_NAME, Identity().credentials):
            (folder / name).open("rb").close()
    except PermissionError:
        refuse_root_owned_files(folder)
        raise wrong_user_error(folder) from None
    except OSError:
        return  # the command reports an unreadable file itself if it needs that file


def _host_file_versions(folder: Path) -> list[tuple[int, int] | None]:
    return [file_version(folder / name) for name in host_file_names(folder)]


def _wait_until_host_files_saved(folder: Path, before: object) -> None:
    if (
        _host_file_versions(folder) != before
        and folder.exists()
        and not isinstance(sys.exception(), TrilithError | OSError)
        # If another Unix user owns the folder, this command cannot have changed the host's files.
        and folder.stat().st_uid == os.geteuid()
    ):
        wait_until_host_files_saved(folder)


def _choose_cluster_directory(option: str | None) -> Path:
    if option or _has_default_cluster_folder():
        return cluster_directory(option)
    if name := logins.requested_profile_name() or default_profile_name():
        raise _needs_shell_error(name)
    folder = cluster_directory(None)
    started = known_clusters.remembered_and_service_clusters()
    if len(started) > 1 and len(running := [*filter(_is_supervisor_running, started)]) == 1:
        started = running
    if len(started) > 1:
        choices = " or ".join(f"--dir {shlex.quote(str(each))}" for each in started)
        raise Refused("WhichCluster", f"you have started several clusters; add {choices}, or set TRILITH_DIR")
    if started:
        print_once(
            f"using the cluster in {escape_for_terminal(str(started[0]))} (use --dir or TRILITH_DIR to select another)"
        )
    return started[0] if started else folder


def _is_supervisor_running(folder: Path) -> bool:
    """Return whether a supervisor is running on the folder. An unreadable folder counts as running."""
    try:
        return read_pid(work_folder_if_running(folder) / RUN_NAME / PID_FILE) is not None
    except OSError, Refused:
        return True


def _has_default_cluster_folder() -> bool:
    """Return whether TRILITH_DIR is set or `./data` has a cluster.

    Outside Linux, `./data` is ignored, because it can only be a container's volume.
    """
    if os.environ.get("TRILITH_DIR"):
        return True
    # The folder is checked first, because the rest imports the modules of a host's configuration.
    default = Path(DEFAULT_DIRECTORY)
    return IS_LINUX and os.path.exists(default) and os.path.exists(cluster_folder(default) / FILE_NAME)


def _needs_shell_error(profile: str) -> Refused:
    return Refused(
        "NeedsShell",
        f"this command needs a shell on a cluster host and the cluster's folder; it cannot use the profile {profile}",
    )


def print_once(text: str) -> None:
    """Print a line on standard error, at most once per command."""
    context = click.get_current_context(silent=True)
    if context is not None and text not in (said := context.meta.setdefault(__name__, set())):
        said.add(text)
        click.echo(text, err=True)


def find_connection_settings(
    directory: str | None, endpoint: str | None, *, operator: bool = False
) -> ConnectionSettings:
    """Return the endpoint and keys that a command should use.

    This sends no request, so a URL stays as it was given; `api.client.ports` derives the operator port from it. Raises
    Refused (TwoClusters, BadEndpoint, NoKeys, ...) for bad options, and Unavailable (NotRunning) if the local cluster
    is down.
    """
    if (remote := find_remote_connection_settings(directory, endpoint, operator=operator)) is not None:
        return remote
    if not (IS_LINUX or directory or _has_default_cluster_folder()):
        raise Refused("NoProfile", "no cluster is specified; run `trilith login URL`, or use --endpoint")
    may_be_exported = not (directory or operator)
    folder = existing_cluster_directory(directory)
    try:
        endpoints = read_endpoints(folder)
    except Unavailable as error:
        with suppress(Refused, OSError):
            refuse_unfinished_takeover(load(folder / FILE_NAME))
        if error.code == "NotRunning" and (advice := _advice_if_supervisor_running(folder)):
            raise Unavailable(
                error.code, f"no cluster is ready in {persistent_cluster_folder(str(folder))}; {advice}"
            ) from None
        raise
    endpoint = endpoints.operator if operator else endpoints.object
    refuse_unfinished_takeover(config := load(folder / FILE_NAME))
    access = local_root_connection_settings(
        local_nodes_only(config) if endpoint.startswith("https:") else config, endpoint
    )
    if may_be_exported and any(os.environ.get(name) for name in (*KEY_VARIABLES, "AWS_PROFILE")):
        url, source = endpoint_from_environment(must_exist=False)
        if url and _url_refers_to_cluster(url.partition(",")[0], endpoint, config):
            access = replace(
                settings_with_environment_keys(endpoint, source), ca_file=None, certificate=access.certificate
            )
        elif not url:
            option = f"--dir {shlex.quote(persistent_cluster_folder(str(folder)))}"
            _refuse_other_exported_key(access.access_key, endpoint, f"the root key, add {option}")
    return replace(
        access,
        directory=folder,
        is_internal=False,
        advice_if_unreachable=partial(advice_for_unresponsive_cluster, folder),
    )


def find_remote_connection_settings(
    directory: str | None, endpoint: str | None, *, operator: bool = False
) -> ConnectionSettings | None:
    """Return the endpoint and keys of a remote cluster, or None if the command should use a local cluster folder."""
    options = {"--dir": directory, "--endpoint": endpoint, "--profile": logins.profile_name_from_option() or None}
    if len(given := [name for name, value in options.items() if value is not None]) > 1:
        raise Refused("TwoClusters", f"{' and '.join(given)} each select a cluster; give only one of them")
    if directory:
        return None
    if endpoint is not None:
        return settings_with_environment_keys(endpoint, "--endpoint")
    if name := profile_in_use():
        return _connection_settings_from_profile(name, operator=operator)
    if _has_default_cluster_folder() or (
        operator and known_clusters.remembered_clusters() and not default_profile_name()
    ):
        return None
    url, source = endpoint_from_environment(must_exist=not operator)
    return replace(settings_with_environment_keys(url, source), confirmed=False) if url else None


def profile_in_use() -> str:
    """Return the name of the profile that a command without --dir and --endpoint uses, or the empty string."""
    if name := logins.requested_profile_name():
        return name
    name = "" if _has_default_cluster_folder() else default_profile_name()
    return name if name and not endpoint_from_environment()[0] else ""


def _connection_settings_from_profile(name: str, *, operator: bool) -> ConnectionSettings:
    profile = read_profile(name)
    if not logins.requested_profile_name():
        choice = f"the key of the profile, run `trilith --profile {name}`"
        _refuse_other_exported_key(profile.access_key, profile.endpoints[0], choice)
        if len(profile_names()) > 1 or known_clusters.remembered_clusters():
            print_once(f"using the profile {name} (use --profile or --dir to select another cluster)")
    return settings_of_profile(name, profile, operator=operator)


def _refuse_other_exported_key(access_key: str, endpoint: str, choice: str) -> None:
    """Raise Refused (TwoKeys) if a command would use `access_key` although its caller has exported another one."""
    if os.environ.get("AWS_ACCESS_KEY_ID", "") not in ("", access_key):
        raise Refused(
            "TwoKeys",
            f"AWS_ACCESS_KEY_ID is set, but no endpoint. To use that key, add --endpoint {endpoint}; to use {choice}",
        )


def advice_for_unresponsive_cluster(folder: Path) -> str:
    """Return advice for the case that the API of the cluster in `folder` does not respond."""
    return (
        _advice_if_supervisor_running(folder)
        or f"{start_command(Path(persistent_cluster_folder(str(folder))))} starts it"
    )


def _advice_if_supervisor_running(folder: Path) -> str | None:
    """Return advice if a supervisor is running in `folder`, where `trilith up` would be refused. Otherwise None."""
    if not (folder / FILE_NAME).exists():
        return None
    with suppress(OSError, Refused):
        if read_pid(folder / RUN_NAME / PID_FILE) is not None:
            config, quoted = load(folder / FILE_NAME), shlex.quote(persistent_cluster_folder(str(folder)))
            for api in config.api:
                if (config.path(config.run) / f"{api.name}{STOPPED_SUFFIX}").exists():
                    return f"{api.name} was stopped, and `trilith process start {api.name} --dir {quoted}` starts it"
            return f"its processes are starting or have failed, and `trilith status {quoted}` shows which"
    return None


def _url_refers_to_cluster(url: str, endpoint: str, config: Config) -> bool:
    """Return whether a URL refers to the local cluster at `endpoint`, through any of its hosts or domain names."""
    try:
        given = urlsplit(require_endpoint(url))
    except Refused:
        return False
    host = given.hostname or ""
    if host in config.s3.domains and not host.endswith("localhost"):
        return True
    if config.s3.public_url and _host_and_port(url) == _host_and_port(config.s3.public_url):
        return True
    members = (parse_address(member.dial or member.listen, config.base) for member in config.member)
    hosts = {*(each.host for each in members if isinstance(each, TcpAddress)), *config.s3.domains}
    return _host_and_port(url)[1] == _host_and_port(endpoint)[1] and (host in hosts or is_this_host(host))


def _host_and_port(url: str) -> tuple[str | None, int]:
    parts = urlsplit(url)
    return parts.hostname, parts.port or (443 if parts.scheme == "https" else 80)


def local_root_connection_settings(config: Config, endpoint: str) -> ConnectionSettings:
    """Return the settings for connecting to a cluster on this machine with the root key.

    Raises Refused (NoKeys) if the root key is unusable, and Refused (BadCertificate) if the TLS certificate is.
    """
    keys = identity.read_credentials(config.path(config.identity.credentials))
    certificate = None
    if endpoint.startswith("https:"):
        file = config.path(config.api[0].tls_cert)
        try:
            pem = file.read_text("ascii")
            first = pem[pem.index(ssl.PEM_HEADER) : pem.index(ssl.PEM_FOOTER)] + ssl.PEM_FOOTER
            certificate = ssl.PEM_cert_to_DER_cert(first)
        except (OSError, ValueError) as error:
            raise Refused("BadCertificate", f"{file} does not contain a certificate: {error}") from error
    return validate_keys(
        ConnectionSettings(endpoint, keys.access_key, keys.secret_key, certificate=certificate, is_internal=True),
        "the root key",
    )
