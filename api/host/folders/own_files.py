"""Reads and writes the configuration and key files of a host (`cluster.host_files`), and detects damage in them.

All functions that access files block. Each folder of a server stores these files twice: as plain files, which people
and commands change, and together with a checksum in `cluster.copy`, which is written last. So a plain file that differs
from `cluster.copy` was either changed or damaged.
"""

import os
import stat
from collections.abc import Container, Iterable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

import msgspec
from blake3 import blake3
from msgspec.structs import replace

from api.host.folders.node_locations import NodeLocation
from cluster.config import FILE_NAME, Config, Identity, parse_toml, validate_config
from cluster.disk import sync_directory, sync_file, write_file
from cluster.errors import UNDECODABLE, Refused
from cluster.host_files import COPY_FILE, HOST_FILES, STANDBY_FILE, WRAPPED_FILES
from cluster.identity import Credentials
from cluster.local.public import CA_CERTIFICATE, CA_KEY, CERTIFICATE
from cluster.local.restored import SET_ASIDE_PREFIX
from cluster.local.settings import SHARED_SETTINGS
from cluster.local.setup import files_referenced_by_config, is_inside_cluster_folder
from cluster.local.standby import SET_ASIDE
from cluster.master_key import find_master_key, is_wrapped, wrap_content, wrapped_cluster_key_ids, wrapping_key_id
from cluster.sealing import ClusterKeys, key_id
from cluster.text import decode_json, decode_text
from cluster.work_folder import host_file_names

type Files = dict[str, bytes]
"""File contents by relative path. A symbolic link is stored as a link, because it may keep a key off the drives on
purpose."""

KEYS = CLUSTER_KEY, ROOT_KEY = Identity().cluster_key, Identity().credentials

_REQUIRED_FILES = {one.name for one in HOST_FILES if one.is_needed}
_SYMLINK_PREFIX = b"\0link:"
_CHECKSUM_BYTES = 32


class HostFilesCopy(msgspec.Struct, frozen=True):
    """The content of the file `cluster.copy`: a versioned copy of a host's configuration and key files.

    `generation` is its version number, and `history` lists the earlier version numbers. `places` has the last known
    location of each node's data. `settled` is the last version that the folders of a majority of the members have
    stored, and `witnesses` lists the nodes in those folders. These two fields serve to detect copied folders that have
    diverged (see `forks`).
    """

    generation: int = 0
    files: Files = {}
    places: dict[str, NodeLocation] = {}
    history: tuple[int, ...] = ()
    settled: int = 0
    witnesses: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"Copy({self.generation}, [hidden])"


def read_cluster_copy_file(folder: Path) -> HostFilesCopy | None:
    """Read the `cluster.copy` file of a folder. Returns None if it is missing or damaged."""
    with suppress(OSError, *UNDECODABLE):
        data = (folder / COPY_FILE).read_bytes()
        if blake3(body := data[_CHECKSUM_BYTES:]).digest() == data[:_CHECKSUM_BYTES]:
            found = msgspec.msgpack.decode(body, type=HostFilesCopy)
            return found if all(map(is_inside_cluster_folder, found.files)) else None
    return None


def write_cluster_copy_file(folder: Path, copy: HostFilesCopy) -> None:
    body = msgspec.msgpack.encode(copy)
    write_file(folder / COPY_FILE, blake3(body).digest() + body, 0o600)


def read_host_files(folder: Path, expected: Iterable[str] = ()) -> Files:
    """Read a host's standard configuration and key files, the `expected` files, and the files that the configuration
    references.

    A file with a bad sector is returned as empty. Raises OSError if the folder or a required file cannot be accessed.
    """
    files = _read_named_files(folder, {*host_file_names(folder), *expected})
    if (config := config_from_files(files)) is not None:
        named = (
            *msgspec.structs.astuple(config.identity),
            config.metrics.token_file,
            *files_referenced_by_config(config),
        )
        files |= _read_named_files(folder, {*filter(is_inside_cluster_folder, named)} - files.keys())
    return files


def _read_named_files(folder: Path, names: set[str]) -> Files:
    files = {}
    for name in names:
        try:
            is_link = name != FILE_NAME and (folder / name).is_symlink()
            files[name] = _SYMLINK_PREFIX + _link_target(folder / name) if is_link else (folder / name).read_bytes()
        except FileNotFoundError, IsADirectoryError, NotADirectoryError:
            continue
        except PermissionError:
            if _is_required_file(name):  # an optional file, such as the metrics token, may belong to another user
                raise
        except OSError:
            files[name] = b""
    return files


def _link_target(link: Path) -> bytes:
    """Return the absolute target of a link. If the target is itself a link, a renewal may move it, so it is not
    followed."""
    return os.fsencode(os.path.normpath(link.parent.resolve() / link.readlink()))


def write_or_delete_file(folder: Path, name: str, content: bytes | None) -> None:
    """Durably write a file, or delete it if `content` is None. Raises OSError on failure."""
    file = folder / name
    if file.parent != folder:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    if content is not None and not content.startswith(_SYMLINK_PREFIX):
        write_file(file, content, 0o644 if name.endswith(".pem") else 0o600)
        return
    file.unlink(missing_ok=True)
    if content is not None:
        file.symlink_to(os.fsdecode(content.removeprefix(_SYMLINK_PREFIX)))
    sync_directory(file.parent)


def delete_host_files(folder: Path, names: Iterable[str]) -> None:
    """Delete these configuration and key files of a folder, its `cluster.copy`, and the old copies of such files.

    The files by which a later scan finds the others are deleted last. Raises OSError.
    """
    old = (*WRAPPED_FILES, STANDBY_FILE, FILE_NAME, COPY_FILE)
    patterns = ["*.damaged", "cluster.key.*", "tls/*", *(f"{name}.new" for name in old)]
    for aside in (f"{SET_ASIDE_PREFIX}-*", SET_ASIDE):
        patterns += [f"{aside}/**/{name}" for name in (*old, "cluster.key.*", "tls/*")]
    files = {*(one for pattern in patterns for one in folder.glob(pattern)), *(folder / name for name in names)}
    # A linked subfolder, such as `tls`, may be in use elsewhere.
    own = (one for one in files if one.parent.resolve().is_relative_to(folder.resolve()))
    for file in (*sorted(own, key=lambda one: one == folder / FILE_NAME), folder / COPY_FILE):
        _overwrite_and_delete(file)
    sync_directory(folder)


def _overwrite_and_delete(file: Path) -> None:
    with suppress(FileNotFoundError, IsADirectoryError):
        facts = file.lstat()
        if stat.S_ISREG(facts.st_mode) and facts.st_nlink == 1:  # another link may be somebody's backup
            with suppress(OSError), file.open("r+b") as opened:  # a full drive may refuse this, but can still delete
                opened.write(bytes(facts.st_size))
                sync_file(opened)
        file.unlink()


def config_from_files(files: Files) -> Config | None:
    """Parse the cluster.toml among `files`, and return it, or None if it is invalid. Its `base` is not set."""
    return _parse_config(files.get(FILE_NAME, b""))


@lru_cache(maxsize=4)
def _parse_config(content: bytes) -> Config | None:
    with suppress(Refused):
        return validate_config(parse_toml(content, Path(FILE_NAME)), Path(FILE_NAME))
    return None


def is_damaged(name: str, before: bytes | None, found: bytes | None, *, was_written: bool) -> bool:
    """Return whether a file differs from its stored copy because of damage, rather than a deliberate change.

    `was_written` is true if the file was modified later than `cluster.copy`. Does no I/O.
    """
    if before is None or (found or b"").startswith(_SYMLINK_PREFIX):
        return False
    if found is None:  # a missing optional file is not damage, because commands delete such files on purpose
        return _is_required_file(name)
    flips = [a ^ b for a, b in zip(before, found, strict=True) if a != b] if len(before) == len(found) else []
    is_flipped = len(flips) == 1 and flips[0].bit_count() == 1
    is_cut, has_zeros = before.startswith(found), b"\0\0\0\0" in found
    if name in KEYS:
        return is_flipped or not _is_valid_key_file(name, found)
    if name != FILE_NAME:
        return is_flipped or is_cut or has_zeros
    old, new = _parse_config(before), _parse_config(found)
    if old is None or new is None:
        # Any other invalid content of a configuration or key file is treated as an editing mistake, not as drive
        # damage.
        return len(flips) == 1 or is_cut or has_zeros or not was_written
    if is_cut:
        return not (was_written and found.endswith(b"\n") and new.api and new.steward == old.steward)
    return is_flipped and not (was_written and _config_without_settings(old) == _config_without_settings(new))


def is_deleted_on_purpose(name: str, files: Files, written: Container[str]) -> bool:
    """Return whether a missing file was deleted on purpose.

    That is the case for a key that the configuration has moved off the drives, and for the cluster's own CA after the
    operator has installed another certificate. `files` has the files of the same folder, and `written` lists the
    modified files.
    """
    if name in (f"tls/{CA_CERTIFICATE}", f"tls/{CA_KEY}"):
        return f"tls/{CERTIFICATE}" in written
    if name not in (*KEYS, "recipient.secret") or (config := config_from_files(files)) is None:
        return False
    moved = config.identity.credentials if name == ROOT_KEY else config.identity.cluster_key
    return os.path.isabs(moved) and os.path.exists(moved)


def drops_all_cluster_keys(before: bytes, found: bytes) -> bool:
    """Return whether a changed `cluster.key` contains none of the previous keys. Does no I/O."""
    old, new = parse_cluster_keys(before), parse_cluster_keys(found)
    return bool(old and new) and old.isdisjoint(new)


def parse_cluster_keys(content: bytes) -> set[bytes]:
    """Return the ids of the keys in the content of a `cluster.key` file, or an empty set if it is invalid. Does no
    I/O."""
    with suppress(ValueError):
        if is_wrapped(content):
            return wrapped_cluster_key_ids(content)
        return {key_id(one) for one in ClusterKeys.decode(decode_text(content)).all}
    return set()


def wrap_like_host(content: bytes, files: Files) -> bytes:
    """Return an old copy of a secret file as a host with these `files` stores it: wrapped if its root key is."""
    if (wanted := wrapping_key_id(files.get(ROOT_KEY, b""))) and not is_wrapped(content):
        with suppress(Refused):  # without the master key, the start is refused before this copy is stored
            return wrap_content(content, find_master_key(wanted))
    return content


def _is_required_file(name: str) -> bool:
    return name.startswith("tls/") or name in _REQUIRED_FILES


def _is_valid_key_file(name: str, content: bytes) -> bool:
    if is_wrapped(content):
        return (
            bool(wrapping_key_id(content))
            and content.endswith(b"\n")
            and (name != CLUSTER_KEY or bool(parse_cluster_keys(content)))
        )
    try:
        ClusterKeys.decode(decode_text(content)) if name == CLUSTER_KEY else decode_json(content, Credentials)
    except ValueError:
        return False
    return True


def _config_without_settings(config: Config) -> Config:
    """Return the configuration with its user-editable settings reset, so that the check for file damage ignores them.

    A person may change one digit of a setting, which would look like a flipped bit.
    """
    apis = tuple(replace(one, object_listen="", operator_listen="") for one in config.api)
    disks = tuple(replace(one, weight=0) for one in config.chunkd)
    blank = Config(format=0, cluster_id="")
    return replace(config, api=apis, chunkd=disks, **{name: getattr(blank, name) for name in SHARED_SETTINGS})
