"""`standby.secret`, which marks a server as a standby, and has its credential for the primary. All functions block."""

from collections.abc import Callable
from pathlib import Path
from typing import Literal

import msgspec

from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import UNDECODABLE, Refused
from cluster.host_files import STANDBY_FILE
from cluster.master_key import master_key_for, unwrap_value_if_possible, wrap_value
lazy from cluster.local.supervisor import wait_until_host_files_saved

REUSED_FOLDER = ".becoming-standby"
"""The subfolder that has a folder's old disk while the server becomes a standby (`api.host.standby.folders`)."""

SET_ASIDE = ".before-standby"
"""The subfolder that has the metadata and keys of the cluster that a standby has replaced."""

RESTARTING_PID_FILE = "run/promoted.pid"
"""The pid file of a server that restarts for its promotion. The server releases its folders during that restart."""

TOKEN_VARIABLE = "TRILITH_STANDBY"  # noqa: S105 - the name of a variable

type StandbyStage = Literal["following", "promoting", "promoted", "done"]
"""`promoting` means that the next start turns the standby into the primary. A server that is `promoted` still has to
fence the old primary."""


class StandbyRecord(msgspec.Struct, frozen=True):
    """The `token` with which the standby was created, its own `secret`, and the id of the `primary` cluster.

    `handover` is the number of its latest attempt at a promotion. While `may_have_fenced` is set, a standby that
    follows must lift that attempt's fence. Later, the flag means that the primary has confirmed the fence.
    """

    token: str
    secret: str
    primary: str
    stage: StandbyStage = "following"
    handover: int = 0
    may_have_fenced: bool = False

    @property
    def is_standby(self) -> bool:
        return self.stage in ("following", "promoting")

    def __repr__(self) -> str:
        return f"StandbyRecord(stage={self.stage!r})"


def decode_standby_record(content: bytes | None, file: Path | None = None) -> StandbyRecord | None:
    """Parse the file's content, which is None if there is no file. Its secrets stay wrapped if this process lacks the
    master key. Raises Refused (BadConfig) if the content is invalid."""
    try:
        record = None if content is None else msgspec.json.decode(content, type=StandbyRecord)
    except UNDECODABLE:
        raise Refused("BadConfig", f"{STANDBY_FILE} is damaged; delete it to get the last valid one back") from None
    return record and _with_changed_secrets(record, lambda one: unwrap_value_if_possible(one, file))


def read_standby_record(folder: str | Path) -> StandbyRecord | None:
    """Return the record in a cluster folder, or None if the cluster has never been a standby."""
    try:
        return decode_standby_record((file := Path(folder, STANDBY_FILE)).read_bytes(), file)
    except FileNotFoundError, NotADirectoryError:
        return None


def write_standby_record(folder: str | Path, record: StandbyRecord) -> None:
    key = master_key_for(Path(folder, "credentials.json"))
    stored = _with_changed_secrets(record, lambda one: wrap_value(one, key))
    write_file(Path(folder, STANDBY_FILE), msgspec.json.encode(stored), 0o600)


def store_standby_record(folder: str | Path, record: StandbyRecord) -> None:
    """Write the record of a running server, and wait until its drives have it. Raises Unavailable (NotStored)."""
    write_standby_record(folder, record)
    wait_until_host_files_saved(Path(folder))


def _with_changed_secrets(record: StandbyRecord, change: Callable[[str], str]) -> StandbyRecord:
    return msgspec.structs.replace(record, token=change(record.token), secret=change(record.secret))


def is_standby(folder: str | Path) -> bool:
    return (record := read_standby_record(folder)) is not None and record.is_standby


def refuse_on_standby(folder: str | Path, advice: str) -> None:
    """Check that the cluster in a folder is not a standby. Raises Refused (NotPrimary) with the `advice` otherwise."""
    if is_standby(folder):
        raise Refused("NotPrimary", f"this server is a standby; {advice}")


def replica_folder(config: Config) -> Path:
    """Return the folder with a standby's copy of the primary's metadata. It is on the drive of the only member."""
    return config.path(config.member[0].directory) / "standby"
