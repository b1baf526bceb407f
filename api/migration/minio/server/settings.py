"""The root key, settings and TLS certificate that `trilith server` applies to its cluster at each start."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from api.client.value_warnings import has_unexpanded_variable
from api.host.first_start import read_root_key, validate_root_key
from api.migration.minio.server.effects import read_effects, record_effects
from api.operator.minio.config.variables import MinioVariables, read_docker_secret
from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import Refused
from cluster.host_files import APPLIED_VARIABLES_FILE
from cluster.identity import Credentials, read_credentials, write_credentials
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.local.key_files import accepted_secrets_file, hash_root_secret, is_retired_secret, record_given_secret
from cluster.local.sections import Document, edit_config
from cluster.local.settings import change_settings

_CERTS_DIR = "~/.minio/certs"
_CERTIFICATE, _KEY = "public.crt", "private.key"


def root_key_from_environment(variables: MinioVariables) -> Credentials | None:
    """Return the root key from MinIO's environment variables, or else from Trilith's, or None.

    As in MinIO's image, the Docker secrets `access_key` and `secret_key` are used for missing variables. Raises Refused
    (NoKeys) if the key is incomplete or invalid.
    """
    user, password = (
        variables.get_secret("ROOT_USER", "ACCESS_KEY"),
        variables.get_secret("ROOT_PASSWORD", "SECRET_KEY"),
    )
    file = os.environ.get("TRILITH_ROOT_KEY_FILE")
    if not (user or password) and (own := read_root_key(Path(file) if file else None)):
        return own
    key = Credentials(user or read_docker_secret("access_key"), password or read_docker_secret("secret_key"))
    source = (
        "MINIO_ROOT_USER and MINIO_ROOT_PASSWORD"
        if user or password
        else "the Docker secrets access_key and secret_key"
    )
    return validate_root_key(key, source) if key.access_key or key.secret_key else None


def apply_root_key(config: Config, key: Credentials) -> Iterator[str]:
    """Make `key` the only root key of a stopped single-machine cluster, and yield the messages to print.

    If the access key changes, root keeps its account. A password that `trilith key rotate-root` has replaced is not
    used again. Raises Refused (NoKeys) if the password has changed on one of several hosts, where it cannot apply.
    """
    current = read_credentials(file := config.path(config.identity.credentials))
    if has_unexpanded_variable(secret := key.secret_key):
        yield "warning: the root password looks like an unexpanded variable, so it is easy to guess"
    if secret != current.secret_key and not is_reachable_by_other_hosts(config) and is_retired_secret(config, secret):
        secret = current.secret_key
        yield (
            "warning: the given root password is not used, because `trilith key rotate-root` has replaced it. Set "
            "MINIO_ROOT_PASSWORD to the secret that `trilith key show-root` prints, or to a new password"
        )
    wanted = Credentials(key.access_key, secret, "" if key.access_key == current.account_id else current.account_id)
    if is_reachable_by_other_hosts(config):
        _refuse_new_password(config, secret, current)
    if wanted != current and is_reachable_by_other_hosts(config):
        yield (
            "the given root key is ignored, because all hosts share the same root key; to change it, "
            "run `trilith key rotate-root`"
        )
    elif wanted != current:
        accepted_secrets_file(config).unlink(missing_ok=True)
        write_credentials(file, wanted)
        yield "the root key has changed; the previous key is rejected from now on"
    if secret == key.secret_key:
        record_given_secret(config, secret)


def _refuse_new_password(config: Config, given: str, current: Credentials) -> None:
    """Check that the password is the cluster's, or the one of the last start, which a rotation may have outdated."""
    hashed = hash_root_secret(given)
    if given != current.secret_key and read_effects(config).password_hash not in ("", hashed):
        raise Refused(
            "NoKeys",
            "a variable cannot change the root password, because all hosts share it. Start with the previous password "
            "or with none, and then run `trilith key rotate-root --secret-key-file FILE --revoke`",
        )
    record_effects(config, password_hash=hashed)


def store_settings(config: Config, values: dict[str, Any], stored: dict[str, Any]) -> Config:
    """Store the settings in `values`. A setting whose variable was removed returns to its `stored` value from
    `mc admin config`, or to its default.

    Raises Refused (BadConfig) if a value is invalid, and Unavailable (ConfigInUse) while another command is editing the
    configuration.
    """
    applied = Path(config.base, APPLIED_VARIABLES_FILE)
    previous = applied.read_text().split() if applied.exists() else []
    config = change_settings(config, {key: stored.get(key) for key in previous} | values, write=True)
    if previous != [*values]:
        write_file(applied, "".join(f"{key}\n" for key in values).encode())
    return config


def find_certificate(folder: Path | None) -> tuple[str, str] | None:
    """Return the paths of the TLS certificate and key in a folder (by default MinIO's), or None. Raises Refused
    (BadKeys) if only one of the two files exists."""
    folder = (folder or Path(os.path.expanduser(_CERTS_DIR))).absolute()
    certificate, key = files = str(folder / _CERTIFICATE), str(folder / _KEY)
    if os.path.exists(certificate) != os.path.exists(key):
        raise Refused("BadKeys", f"{folder} must contain both {_CERTIFICATE} and {_KEY}, or neither")
    return files if os.path.exists(key) else None


def ca_folder_setting(folder: Path | None) -> dict[str, Any]:
    """Return the setting that trusts the CA certificates in the subfolder `CAs` of the certificate folder. The result
    is empty if that subfolder is empty."""
    ca_folder = (folder or Path(os.path.expanduser(_CERTS_DIR))).absolute() / "CAs"
    return {"outbound.ca_folder": str(ca_folder)} if any(ca_folder.glob("*")) else {}


def store_certificate_paths(config: Config, files: tuple[str, str] | None) -> Config:
    """Configure the API processes to use these certificate and key files. None removes the paths that an earlier start
    has stored, but keeps a certificate that the operator has configured."""

    def change(document: Document) -> None:
        for section in document.get("api", ()):
            if files or section.get("tls_cert", "").endswith(f"/{_CERTIFICATE}"):
                section["tls_cert"], section["tls_key"] = files or ("", "")

    return edit_config(config.base, change)
