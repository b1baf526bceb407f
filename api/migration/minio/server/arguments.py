"""The arguments of `trilith server`, and the YAML file of `minio server --config`."""

from pathlib import Path

import msgspec
lazy import yaml  # type: ignore[import-untyped, unused-ignore]

from api.client.terminal import print_message
from cluster.errors import Refused
from cluster.input_files import read_text


class ServerArguments(msgspec.Struct, frozen=True):
    """The command line of `trilith server`. `words` are the folder arguments, and `file` is the YAML file given with
    `--config`."""

    words: tuple[str, ...]
    address: str | None
    console_address: str | None
    certs_dir: Path | None
    file: str | None
    config_dir: str | None
    interface: str | None
    apply_file: str | None
    copies: int | None
    apis: int | None
    metadata_drive: str | None = None
    plan: bool = False
    standby: str | None = None
    discard_newer: bool = False


class _Pool(msgspec.Struct):
    args: list[str]


class ServerFile(msgspec.Struct, rename="kebab"):
    """The YAML file of `minio server --config`, in format version 1 or 2."""

    address: str = ""
    console_address: str = ""
    certs_dir: str = ""
    user: str = msgspec.field(default="", name="rootUser")
    password: str = msgspec.field(default="", name="rootPassword")
    pools: list[list[str] | _Pool] = []
    options: dict[str, object] | str = ""

    @property
    def folders(self) -> list[str]:
        return [word for pool in self.pools for word in (pool.args if isinstance(pool, _Pool) else pool)]

    def __repr__(self) -> str:
        return "ServerFile([hidden])"


def read_server_file(file: Path) -> ServerFile:
    """Read the YAML file of `--config`. Raises Refused (BadConfig) if the file is invalid. The message never quotes the
    file, because it contains a password."""
    try:
        # YAML's BaseLoader is safe, because it creates only strings.
        found = msgspec.convert(yaml.load(read_text(file), yaml.BaseLoader), ServerFile)  # noqa: S506
    except yaml.YAMLError, RecursionError:
        raise Refused("BadConfig", f"{file} is not valid YAML") from None
    except msgspec.ValidationError as error:
        raise Refused("BadConfig", f"{file}: {error}") from None
    if not found.folders:
        raise Refused("BadConfig", f"{file} does not list any folders under `pools`")
    if found.options:
        print_message(f"the FTP and SFTP options in {file} are ignored")
    return found
