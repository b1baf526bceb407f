"""The two sources of MinIO's variables in a running cluster: `mc admin config`, and the start of this host."""

import os
from collections.abc import Mapping
from pathlib import Path

import msgspec

from api.operator.minio.config.variables import Variables
from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import Refused
from cluster.host_files import MINIO_CONFIG_FILE
from cluster.identity import file_version
from cluster.text import decode_json

_START_VARIABLE = "TRILITH_SERVER_START"


class Start(msgspec.Struct, frozen=True):
    """What `trilith server` has read. `files` has the versions of its files of variables and options."""

    variables: dict[str, str] = {}
    files: dict[str, tuple[int, int] | None] = {}

    def __repr__(self) -> str:
        return "Start([hidden])"


def hand_over(variables: Variables) -> None:
    """Pass the variables of this start, without the keys, to the processes that it starts."""
    keys = dict.fromkeys(("ROOT_USER", "ROOT_PASSWORD", "ACCESS_KEY", "SECRET_KEY", "KMS_SECRET_KEY"), "")
    files = {str(file.absolute()): file_version(file) for file in variables.files}
    os.environ[_START_VARIABLE] = msgspec.json.encode(Start(variables.with_secrets(keys), files)).decode()


def handed_over() -> Start:
    """It is empty on a host that another command has started."""
    return msgspec.json.decode(os.environ.get(_START_VARIABLE, "{}"), type=Start)


def read_stored(config: Config) -> dict[str, str]:
    """The variables that `mc admin config` has set. Blocking. Raises OSError, Refused (BadConfig)."""
    try:
        return decode_json(Path(config.base, MINIO_CONFIG_FILE).read_bytes(), dict[str, str])
    except FileNotFoundError:
        return {}
    except ValueError as error:
        raise Refused("BadConfig", f"{config.shown(MINIO_CONFIG_FILE)} is damaged: {error}") from None


def write_stored(config: Config, variables: Mapping[str, str]) -> None:
    """Replace these variables in a stopped cluster on one machine. Raises OSError."""
    write_file(Path(config.base, MINIO_CONFIG_FILE), msgspec.json.encode(variables), 0o600)
