"""The root key, the settings and the certificate that `trilith server` gives its cluster at each start."""

import os
from pathlib import Path
from typing import Any

from api.cli.local.first_start import checked_root_key, root_key
from api.minio_config.variables import Variables, docker_secret
from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import Refused
from cluster.identity import Credentials, read_credentials, write_credentials
from cluster.limits import MIB, Limits
from cluster.local.key_files import accepted_file
from cluster.local.sections import Document, edit_config
from cluster.local.settings import change_settings

WELL_KNOWN_KEY = Credentials("minioadmin", "minioadmin")
"""The root key of a new cluster whose variables name none. Applications that were written for MinIO rely on it."""

_APPLIED_FILE = "variables.applied"
_CERTIFICATE, _KEY = "public.crt", "private.key"


def given_root_key(variables: Variables) -> Credentials | None:
    """The root key in MinIO's variables, or else in Trilith's. Raises Refused (NoKeys).

    The secrets `access_key` and `secret_key` of Docker stand in for missing variables, as in MinIO's image.
    """
    user, password = variables.secret("ROOT_USER", "ACCESS_KEY"), variables.secret("ROOT_PASSWORD", "SECRET_KEY")
    file = os.environ.get("TRILITH_ROOT_KEY_FILE")
    if not (user or password) and (own := root_key(Path(file) if file else None)):
        return own
    key = Credentials(user or docker_secret("access_key"), password or docker_secret("secret_key"))
    source = "MINIO_ROOT_USER and MINIO_ROOT_PASSWORD" if user or password else "the secrets access_key and secret_key"
    return checked_root_key(key, source) if key.access_key or key.secret_key else None


def replace_root_key(config: Config, key: Credentials) -> None:
    """Make this the only root key of a stopped cluster on one machine. Raises Refused (BadConfig) for another name,
    which would be another account: its users could not reach the buckets, and the former users would be hidden."""
    file = config.path(config.identity.credentials)
    if key.access_key != (name := read_credentials(file).access_key):
        raise Refused(
            "BadConfig",
            f"the buckets and users of this cluster belong to the root user {name}, so only its password can change: "
            f"set MINIO_ROOT_USER={name}. `mc admin accesskey create` adds a key with another name",
        )
    accepted_file(config).unlink(missing_ok=True)
    write_credentials(file, key)


def first_limits(folders: int) -> Limits:
    """A single folder is often a small tmpfs, or on the well-filled drive of a laptop, so its reserve is small."""
    return Limits(free_bytes_min=64 * MIB, free_percent_min=1.0) if folders == 1 else Limits()


def store_settings(config: Config, values: dict[str, Any]) -> Config:
    """Store the values. A setting whose variable is gone returns to its default. Raises as `change_settings`."""
    applied = Path(config.base, _APPLIED_FILE)
    former = applied.read_text().split() if applied.exists() else []
    config = change_settings(config, dict.fromkeys(former) | values, write=True)
    if former != [*values]:
        write_file(applied, "".join(f"{key}\n" for key in values).encode())
    return config


def find_certificate(folder: Path | None) -> tuple[str, str] | None:
    """The files of the certificate and the key in a folder, by default MinIO's. Raises Refused (BadKeys)."""
    folder = (folder or Path(os.path.expanduser("~/.minio/certs"))).absolute()
    certificate, key = files = str(folder / _CERTIFICATE), str(folder / _KEY)
    if os.path.exists(certificate) != os.path.exists(key):
        raise Refused("BadKeys", f"{folder} must have both {_CERTIFICATE} and {_KEY}, or neither")
    return files if os.path.exists(key) else None


def store_certificate(config: Config, files: tuple[str, str] | None) -> Config:
    """Point the API processes to these files. None undoes that, and keeps a certificate of another origin."""

    def change(document: Document) -> None:
        for section in document.get("api", ()):
            if files or section.get("tls_cert", "").endswith(f"/{_CERTIFICATE}"):
                section["tls_cert"], section["tls_key"] = files or ("", "")

    return edit_config(config.base, change)
