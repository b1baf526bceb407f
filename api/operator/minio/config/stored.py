"""The two sources of MinIO's variables in a running cluster: `mc admin config`, and this host's environment at
startup."""

import os
from collections.abc import Mapping
from pathlib import Path

import msgspec

from api.operator.minio.config.variables import MinioVariables
from cluster.config import Config
from cluster.errors import Refused
from cluster.host_files import MINIO_CONFIG_FILE
from cluster.identity import file_version
from cluster.master_key import read_secret_file, write_secret_file
from cluster.text import decode_json

_START_VARIABLE = "TRILITH_SERVER_START"


class StartupVariables(msgspec.Struct, frozen=True):
    """The MinIO environment variables that `trilith server` read at startup. `files` maps each file of variables or
    options to a value that changes when the file is modified."""

    variables: dict[str, str] = {}
    files: dict[str, tuple[int, int] | None] = {}

    def __repr__(self) -> str:
        return "StartupVariables([hidden])"


def export_startup_variables(variables: MinioVariables) -> None:
    """Pass the startup variables, without the root credentials and the KMS key, to child processes through the
    environment."""
    keys = dict.fromkeys(("ROOT_USER", "ROOT_PASSWORD", "ACCESS_KEY", "SECRET_KEY", "KMS_SECRET_KEY"), "")
    files = {str(file.absolute()): file_version(file) for file in variables.files}
    os.environ[_START_VARIABLE] = msgspec.json.encode(
        StartupVariables(variables.variables_with_plain_secrets(keys), files)
    ).decode()


def read_startup_variables() -> StartupVariables:
    """Return the variables that `trilith server` read at startup. The result is empty if another command started this
    host."""
    return msgspec.json.decode(os.environ.get(_START_VARIABLE, "{}"), type=StartupVariables)


def read_stored_variables(config: Config) -> dict[str, str]:
    """Read the variables that were set with `mc admin config`. Blocks. Raises OSError, and Refused (BadConfig) if
    damaged."""
    try:
        return decode_json(read_secret_file(Path(config.base, MINIO_CONFIG_FILE)), dict[str, str])
    except FileNotFoundError:
        return {}
    except ValueError as error:
        raise Refused("BadConfig", f"{config.display_path(MINIO_CONFIG_FILE)} is damaged: {error}") from None


def write_stored_variables(config: Config, variables: Mapping[str, str]) -> None:
    """Replace the variables stored by `mc admin config`. Only for a stopped cluster on one machine. Raises OSError."""
    write_secret_file(Path(config.base, MINIO_CONFIG_FILE), msgspec.json.encode(variables))
