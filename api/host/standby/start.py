"""The steps of a server's start that concern a standby. Their code is imported lazily, to save the supervisor's
memory."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path

from api.host.folders.folder import HostFolder
from api.host.folders.folder_set import HANG_TIMEOUT_S, SPIN_UP_TIMEOUT_S, FolderSet
from api.host.run import open_folders
from api.host.spec import HostSpec
from cluster.errors import Refused
from cluster.host_files import STANDBY_FILE
from cluster.identity import Credentials
from cluster.local.standby import REUSED_FOLDER, decode_standby_record, read_standby_record
from cluster.master_key import require_master_keys
from cluster.planner.model import Choices
lazy from api.host.standby.folders import prepare_standby_folders
lazy from api.host.standby.promotion import finish_promotion


@contextmanager
def open_server_folders(
    spec: HostSpec,
    create: Callable[[FolderSet], object],
    token: str | None,
    key: Credentials | None,
    choices: Choices,
    *,
    discard_newer: bool,
) -> Iterator[FolderSet]:
    """Open a server's folders like `open_folders`, and finish any promotion.

    A `token` that the folders do not have yet makes them a standby. So a promoted server can keep its command line.
    """
    after_opening = None
    if (token := (token or "").strip()) and not _has_token(spec.folders, token):
        after_opening = prepare_standby_folders(spec, token, key, choices, discard_newer=discard_newer)
    with open_folders(spec, create) as folders:
        if after_opening is not None:
            after_opening(folders)
        if (record := read_standby_record(folders.base)) and record.stage == "promoting":
            finish_promotion(folders, record)
        yield folders


def _has_token(paths: tuple[Path, ...], token: str) -> bool:
    """Return whether the folders have become a standby with this token. Tolerates a damaged file or a hanging drive.

    Raises Refused (NoMasterKey) if their token cannot be unwrapped.
    """
    scans = [(one, one.reading.start(one.scan_without_lock)) for one in map(HostFolder, paths)]
    for seconds, (one, scanning) in product((HANG_TIMEOUT_S, SPIN_UP_TIMEOUT_S), scans):
        scanning.wait(seconds)
        for files in (one.scan.files, one.scan.copy.files if one.scan.copy else {}):
            require_master_keys(files.get(STANDBY_FILE, b""), one.path / STANDBY_FILE)
            with suppress(Refused):
                if (record := decode_standby_record(files.get(STANDBY_FILE))) and record.token == token:
                    return not (one.path / REUSED_FOLDER).exists()
    return False
