"""Wraps, rewraps and unwraps all secrets of a host (`cluster.master_key`). All functions block.

* Each step can be repeated, and a start with the master key finishes an interrupted change.
* A host that has wrapped nothing waits for `WRAPPING_LEVEL`. `run/wrapping` has the id of its key until then.
* A server's supervisor copies the changed files to all its folders.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from cluster.config import FILE_NAME, Config, change_secret_settings, parse_toml
from cluster.disk import write_file
from cluster.errors import Refused, Unavailable
from cluster.host_files import COPY_FILE, MINIO_CONFIG_FILE, STANDBY_FILE, WRAPPED_FILES
from cluster.local.key_files import lock_shared_files
from cluster.local.restored import SET_ASIDE_PREFIX
from cluster.local.sections import Document, edit_config, lock_file_for_change
from cluster.local.standby import SET_ASIDE, is_standby, read_standby_record, replica_folder, write_standby_record
from cluster.master_key import (
    WRAPPING_LEVEL,
    MasterKey,
    find_master_key,
    master_key_ids_in,
    require_master_keys,
    supplied_master_key,
    unwrap_content,
    wrap_content,
    wrap_value,
    wrapping_key_id,
)
from cluster.work_folder import RUN_NAME, server_folders

WRAPPED_NOTICE = (
    "the master key now wraps the keys on this host's drives, and each start needs it from now on. Keep a copy of it"
)

_PENDING_FILE = "wrapping"
_RECIPIENT_FILE = "recipient.secret"


def master_key_id(config: Config) -> str:
    """Return the id of the master key that wraps this host's key files, or "" if they are plain."""
    files = (config.host_file(name) for name in ("cluster.key", "credentials.json"))
    return next(filter(None, (wrapping_key_id(_read_if_possible(one)) for one in files)), "")


def is_plain(file: Path) -> bool:
    """Return whether a key file exists, and no master key wraps it."""
    return os.path.isfile(file) and not wrapping_key_id(_read_if_possible(file))


def apply_master_key_at_start(config: Config) -> tuple[MasterKey | None, str]:
    """Make the supplied master key the key of a stopped host. Return the host's key, and any message for its owner.

    Raises Refused (NoMasterKey), before anything is changed, if the host needs a key that is not supplied.
    """
    needed = _needed_keys(config)
    key = supplied_master_key(accepts_minio=bool(needed)) or next(iter(needed), None)
    with suppress(OSError):
        (pending := Path(config.base, RUN_NAME, _PENDING_FILE)).unlink()
    if key is None:
        return None, ""
    # A standby has nothing that the primary lacks, and its own level does not follow the primary's.
    if needed or config.founding_level >= WRAPPING_LEVEL or is_standby(config.base):
        was_wrapped = bool(master_key_id(config))
        try:
            rewrap_host(config, key)
        except (OSError, Unavailable) as error:  # a host must also start on a full or read-only drive
            return key, f"warning: the master key cannot wrap all keys until the next start: {error}"
        changed = "the master key has changed; the previous one is no longer needed" * bool(needed - {key})
        return key, changed if was_wrapped else WRAPPED_NOTICE
    with suppress(OSError):
        pending.write_text(key.id)
    return key, ""


def is_wrapping_pending(config: Config) -> bool:
    """Return whether the running host has a master key that waits for `WRAPPING_LEVEL`."""
    return os.path.exists(Path(config.base, RUN_NAME, _PENDING_FILE))


def wrap_if_pending(config: Config) -> bool:
    """Wrap the secrets of a running host that has waited for `WRAPPING_LEVEL`, and return whether it had to. The
    errors of `rewrap_host` propagate."""
    pending = Path(config.base, RUN_NAME, _PENDING_FILE)
    if not (wanted := _read_if_possible(pending).decode()):
        return False
    rewrap_host(config, find_master_key(wanted, Path(config.base, FILE_NAME)))
    pending.unlink(missing_ok=True)
    return True


def unwrap_host(config: Config) -> bool:
    """Store this host's secrets in plain, and return whether any was wrapped. The errors of `rewrap_host` propagate."""
    needed = _needed_keys(config)
    Path(config.base, RUN_NAME, _PENDING_FILE).unlink(missing_ok=True)
    rewrap_host(config, None)
    return bool(needed)


def rewrap_host(config: Config, key: MasterKey | None) -> None:
    """Store all secrets of this host under a master key, or in plain. Writes only the files that must change.

    Raises Refused (NoMasterKey), Unavailable (ConfigInUse, NotStored) and OSError.
    """
    wanted = {key.id} if key else set()
    if any(_rewrapped(one, key) for one in _secret_files(config)):
        with ExitStack() as locks:
            for name in ("cluster.key", "credentials.json", MINIO_CONFIG_FILE):
                if os.access((file := config.host_file(name)).parent, os.W_OK):
                    locks.enter_context(lock_file_for_change(file.with_name(f"{file.name}.lock")))
            locks.enter_context(lock_shared_files(config))
            for file in _secret_files(config):
                if content := _rewrapped(file, key):
                    write_file(file, content, 0o600)
        for file in _leftover_files(config):
            with suppress(OSError, Refused):  # nothing depends on these files, and an earlier key may wrap them
                if content := _rewrapped(file, key):
                    write_file(file, content, 0o600)
    stored = _read_if_possible(Path(config.base, STANDBY_FILE))
    if master_key_ids_in(stored) != wanted and (record := read_standby_record(config.base)):
        write_standby_record(config.base, record)
    _rewrap_settings(Path(config.base, FILE_NAME), key)


def _rewrap_settings(file: Path, key: MasterKey | None) -> None:
    def change(document: Document) -> None:
        change_secret_settings(document, lambda one: wrap_value(one, key))

    change(changed := parse_toml(content := file.read_bytes(), file))
    if changed != parse_toml(content, file):
        edit_config(str(file.parent), change)


def _needed_keys(config: Config) -> set[MasterKey]:
    """Return the master keys without which this host cannot run. Raises Refused (NoMasterKey)."""
    files = (*map(config.host_file, (*WRAPPED_FILES, FILE_NAME, STANDBY_FILE)), *recipient_files(config))
    return {key for file in files for key in require_master_keys(_read_if_possible(file), file)}


def _rewrapped(file: Path, key: MasterKey | None) -> bytes:
    """Return the new content of a file, or empty bytes if it has the wanted wrapping or cannot be changed."""
    stored = _read_if_possible(file)
    if wrapping_key_id(stored) == (key.id if key else ""):
        return b""
    with suppress(ValueError):  # a damaged file is reported by its reader
        return wrap_content(unwrap_content(stored, file), key)
    return b""


def _secret_files(config: Config) -> list[Path]:
    # A key that the owner has mounted read-only, away from the cluster's folder, stays as it is.
    files = dict.fromkeys((*map(config.host_file, WRAPPED_FILES), *recipient_files(config)))
    return [one for one in files if one.is_relative_to(config.base) or os.access(one.parent, os.W_OK)]


def recipient_files(config: Config) -> list[Path]:
    """Return the possible paths of the keys that decrypt the shared files, which contain the cluster key."""
    folders = [config.host_file("cluster.key").parent, config.path(config.identity.tls)]
    folders += [replica_folder(config)] if os.path.exists(Path(config.base, STANDBY_FILE)) else []
    return [one / _RECIPIENT_FILE for one in folders]


def _leftover_files(config: Config) -> Iterator[Path]:
    """Yield the old copies of secret files: the replaced, the damaged, and those that were set aside."""
    key = config.host_file("cluster.key")
    yield from (one for one in key.parent.glob(f"{key.name}.*") if one.suffix not in (".lock", ".new"))
    names = (*WRAPPED_FILES, "cluster.key.*", COPY_FILE)
    for folder in {Path(config.home), *(Path(one.path) for one in server_folders(config.base) if one.works)}:
        patterns = [f"{name}.damaged" for name in (*WRAPPED_FILES, FILE_NAME)]
        patterns += [f"{aside}/**/{name}" for aside in (f"{SET_ASIDE_PREFIX}-*", SET_ASIDE) for name in names]
        yield from [one for pattern in patterns for one in folder.glob(pattern) if not one.is_symlink()]


def _read_if_possible(file: Path) -> bytes:
    with suppress(OSError):
        return file.read_bytes()
    return b""
