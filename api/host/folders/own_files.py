"""Reads and writes the small files of a host (`cluster.host_files`), and recognizes damage in them. All functions
block.

Each folder of a server has them twice: as plain files, which people and commands change, and together with a checksum
in `cluster.copy`, which is written last. So a plain file that differs from the copy was either changed or damaged.
"""

import os
from collections.abc import Container, Iterable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

import msgspec
from blake3 import blake3
from msgspec.structs import replace

from api.host.folders.node_locations import NodePlace
from cluster.config import FILE_NAME, Config, Identity, checked, parse_toml
from cluster.disk import sync_directory, write_file
from cluster.errors import UNDECODABLE, Refused
from cluster.host_files import COPY_FILE, HOST_FILES
from cluster.identity import Credentials
from cluster.local.public import AUTHORITY, AUTHORITY_KEY, CERTIFICATE
from cluster.local.settings import SHARED
from cluster.local.setup import is_inside, named_files
from cluster.sealing import ClusterKeys
from cluster.text import decode_json, decode_text
from cluster.work_folder import own_names

type Files = dict[str, bytes]
"""Contents by relative path. A symbolic link stays a link, because it may keep a key off the drives on purpose."""

KEYS = CLUSTER_KEY, ROOT_KEY = Identity().cluster_key, Identity().credentials

_NEEDED = {one.name for one in HOST_FILES if one.is_needed}
_LINK = b"\0link:"
_CHECKSUM_BYTES = 32


class Copy(msgspec.Struct, frozen=True):
    """The content of `cluster.copy`. `places` says where each node was last. `history` lists the earlier generations.
    `witnesses` names the nodes whose folders have stored the generation `settled` (see `forks`)."""

    generation: int = 0
    files: Files = {}
    places: dict[str, NodePlace] = {}
    history: tuple[int, ...] = ()
    settled: int = 0
    witnesses: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"Copy({self.generation}, [hidden])"


def read_copy(folder: Path) -> Copy | None:
    """None if the file is missing or damaged."""
    with suppress(OSError, *UNDECODABLE):
        data = (folder / COPY_FILE).read_bytes()
        if blake3(body := data[_CHECKSUM_BYTES:]).digest() == data[:_CHECKSUM_BYTES]:
            found = msgspec.msgpack.decode(body, type=Copy)
            return found if all(map(is_inside, found.files)) else None
    return None


def write_copy(folder: Path, copy: Copy) -> None:
    body = msgspec.msgpack.encode(copy)
    write_file(folder / COPY_FILE, blake3(body).digest() + body, 0o600)


def read_files(folder: Path, expected: Iterable[str] = ()) -> Files:
    """The usual files, the `expected` ones, and those that the configuration names. A file with a bad sector counts as
    empty. Raises OSError."""
    files = _read(folder, {*own_names(folder), *expected})
    if (config := config_in(files)) is not None:
        named = (*msgspec.structs.astuple(config.identity), config.metrics.token_file, *named_files(config))
        files |= _read(folder, {*filter(is_inside, named)} - files.keys())
    return files


def _read(folder: Path, names: set[str]) -> Files:
    files = {}
    for name in names:
        try:
            is_link = name != FILE_NAME and (folder / name).is_symlink()
            files[name] = _LINK + os.fsencode((folder / name).resolve()) if is_link else (folder / name).read_bytes()
        except (FileNotFoundError, IsADirectoryError, NotADirectoryError):
            continue
        except PermissionError:
            if _is_needed(name):  # the file with the token for metrics may belong to the scraper
                raise
        except OSError:
            files[name] = b""
    return files


def put_file(folder: Path, name: str, content: bytes | None) -> None:
    """Write or remove a file, durably. Raises OSError."""
    file = folder / name
    if file.parent != folder:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    if content is not None and not content.startswith(_LINK):
        write_file(file, content, 0o644 if name.endswith(".pem") else 0o600)
        return
    file.unlink(missing_ok=True)
    if content is not None:
        file.symlink_to(os.fsdecode(content.removeprefix(_LINK)))
    sync_directory(file.parent)


def config_in(files: Files) -> Config | None:
    """The configuration among the files, if it is valid. It has no `base`."""
    return _parse(files.get(FILE_NAME, b""))


@lru_cache(maxsize=4)
def _parse(content: bytes) -> Config | None:
    with suppress(Refused):
        return checked(parse_toml(content, Path(FILE_NAME)), Path(FILE_NAME))
    return None


def is_damaged(name: str, before: bytes | None, found: bytes | None, *, was_written: bool) -> bool:
    """Whether a file differs from its copy by damage, and not because somebody has changed it. `was_written` says that
    the file was modified later than the copy. Pure."""
    if before is None or (found or b"").startswith(_LINK):
        return False
    if found is None:  # commands delete the other files on purpose
        return _is_needed(name)
    flips = [a ^ b for a, b in zip(before, found, strict=True) if a != b] if len(before) == len(found) else []
    is_flipped = len(flips) == 1 and flips[0].bit_count() == 1
    is_cut, has_zeros = before.startswith(found), b"\0\0\0\0" in found
    if name in KEYS:
        return is_flipped or not _is_key(name, found)
    if name != FILE_NAME:
        return is_flipped or is_cut or has_zeros
    old, new = _parse(before), _parse(found)
    if old is None or new is None:
        return len(flips) == 1 or is_cut or has_zeros or not was_written  # anything else is a person's mistake
    if is_cut:
        return not (was_written and found.endswith(b"\n") and new.api and new.steward == old.steward)
    return is_flipped and not (was_written and _without_settings(old) == _without_settings(new))


def is_superseded(name: str, files: Files, written: Container[str]) -> bool:
    """Whether a missing file was deleted on purpose. That holds for a key that the configuration has moved off the
    drives, and for the cluster's own authority after the operator has installed another certificate. `files` has the
    files of its folder, and `written` names the changed ones."""
    if name in (f"tls/{AUTHORITY}", f"tls/{AUTHORITY_KEY}"):
        return f"tls/{CERTIFICATE}" in written
    if name not in (*KEYS, "recipient.secret") or (config := config_in(files)) is None:
        return False
    moved = config.identity.credentials if name == ROOT_KEY else config.identity.cluster_key
    return os.path.isabs(moved) and os.path.exists(moved)


def drops_all_keys(before: bytes, found: bytes) -> bool:
    """Whether a changed `cluster.key` has none of the previous keys. Pure."""
    old, new = keys_in(before), keys_in(found)
    return bool(old and new) and old.isdisjoint(new)


def keys_in(content: bytes) -> set[bytes]:
    """The keys in a `cluster.key`; none if it is not valid. Pure."""
    with suppress(ValueError):
        return set(ClusterKeys.decode(decode_text(content)).all)
    return set()


def _is_needed(name: str) -> bool:
    return name.startswith("tls/") or name in _NEEDED


def _is_key(name: str, content: bytes) -> bool:
    try:
        ClusterKeys.decode(decode_text(content)) if name == CLUSTER_KEY else decode_json(content, Credentials)
    except ValueError:
        return False
    return True


def _without_settings(config: Config) -> Config:
    """The configuration without its settings. A person may change one digit of a setting, which looks like a flipped
    bit."""
    apis = tuple(replace(one, object_listen="", operator_listen="") for one in config.api)
    disks = tuple(replace(one, weight=0) for one in config.chunkd)
    blank = Config(format=0, cluster_id="")
    return replace(config, api=apis, chunkd=disks, **{name: getattr(blank, name) for name in SHARED})
