"""The master key, which an owner supplies at each start, and which wraps (encrypts) a host's secrets on its drives.

* The key is never written to a file. A host's processes inherit it in `VARIABLE`. A command that lacks the variable
  gets the key from the running supervisor, through a socket in its private folder.
* Each host has its own master key, or none. So secrets are unwrapped before they go to another host or into a backup,
  which encrypt them in their own way.
* A file that is replaced keeps its wrapping, and a new file is wrapped like the key files next to it.
* The cipher is AES-SIV (RFC 5297). It is deterministic, so an unchanged secret leaves its file unchanged.

A wrapped secret is one word, so that it also fits into a URL:

    wrapped.ID_OF_THE_MASTER_KEY.BASE64URL(checksum (4 bytes) | synthetic IV (16) | ciphertext)

The checksum tells damage from a wrong key. All functions block, except `offer_master_key`.
"""

import base64
import os
import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Literal, Self

from blake3 import blake3
lazy import trio
lazy from cryptography import exceptions
lazy from cryptography.hazmat.primitives.ciphers import aead

from cluster.errors import Refused
from cluster.input_files import read_secret
from cluster.sealing import ClusterKeys, key_id
from cluster.work_folder import RUN_NAME, work_folder_if_running
lazy from cluster.disk import write_file

VARIABLE = "TRILITH_MASTER_KEY"
OLD_VARIABLE = "TRILITH_OLD_MASTER_KEY"
MINIO_VARIABLE = "MINIO_KMS_SECRET_KEY"

WRAPPING_LEVEL = 8
"""The feature level from which an existing host wraps its secrets. Below it, the previous release must read them."""

type Purpose = Literal["file", "setting"]
"""The associated data of a wrapped secret. It keeps a key file from being unwrapped as the value of a setting."""

_KEY_BYTES = 32
_CHECKSUM_BYTES = 4
_PREFIX = "wrapped."
_WRAPPED = re.compile(r"wrapped\.([0-9a-f]{8})\.([A-Za-z0-9_-]{28,})")
_KEY_IDS_LABEL = b"cluster keys:"
_DOCKER_SECRETS = Path("/run/secrets")
_SOCKET_NAME = "master-key.sock"
_SOCKET_TIMEOUT_S = 30.0

_running_hosts: dict[Path, MasterKey | None] = {}
"""The folders whose supervisor this process may ask, with the keys that it has received."""


@dataclass(frozen=True)
class MasterKey:
    secret: bytes = field(repr=False)

    @classmethod
    def parse(cls, text: str, source: str) -> Self:
        """Parse `BASE64`, or `NAME:BASE64` as for MinIO. Raises Refused (BadConfig), which never quotes the text."""
        with suppress(ValueError):
            if len(secret := base64.b64decode(text.rpartition(":")[2].strip(), validate=True)) == _KEY_BYTES:
                return cls(secret)
        raise Refused(
            "BadConfig", f"{source} must have {_KEY_BYTES} bytes in Base64, as `openssl rand -base64 32` prints them"
        )

    @property
    def id(self) -> str:
        return blake3(self.secret, derive_key_context="trilith 2027 master key id v1").hexdigest(4)

    @property
    def text(self) -> str:
        return base64.b64encode(self.secret).decode()

    def wrap(self, plain: bytes, purpose: Purpose) -> str:
        sealed = self._cipher().encrypt(plain, [purpose.encode()])
        return (
            f"{_PREFIX}{self.id}.{base64.urlsafe_b64encode(_checksum(self.id, sealed) + sealed).decode().rstrip('=')}"
        )

    def unwrap(self, word: str, purpose: Purpose) -> bytes:
        """Decrypt the result of `wrap`. Raises ValueError if it is damaged."""
        try:
            return self._cipher().decrypt(_split(word)[1], [purpose.encode()])
        except exceptions.InvalidTag:
            raise ValueError("the wrapped secret is damaged") from None

    def _cipher(self) -> aead.AESSIV:
        return aead.AESSIV(blake3(self.secret, derive_key_context="trilith 2027 master key v1").digest(64))


# ---- where a process gets the key


def supplied_master_key(*, accepts_minio: bool = False) -> MasterKey | None:
    """Return the master key in this process's environment, which wraps the secrets of a new host.

    MinIO's variable counts only with `accepts_minio`, because a shell may have it for `trilith import minio`. Raises
    Refused (BadConfig) if the key is invalid, and OSError if its file cannot be read.
    """
    return _read_variable(VARIABLE) or (_read_variable(MINIO_VARIABLE) if accepts_minio else None)


@contextmanager
def supplying(key: MasterKey | None) -> Iterator[None]:
    """Make `key`, if there is one, the supplied master key of this process and its children during the block."""
    before = os.environ.get(VARIABLE)
    if key is not None:
        os.environ[VARIABLE] = key.text
    try:
        yield
    finally:
        if before is None:
            os.environ.pop(VARIABLE, None)
        else:
            os.environ[VARIABLE] = before


def supply_keys_from_files() -> None:
    """Read the keys of the `_FILE` variables into the environment, before the process gives up the right to read
    those files. Call this within `supplying`."""
    for name in (VARIABLE, OLD_VARIABLE):
        if key := _read_variable(name):
            os.environ[name] = key.text


@cache
def scratch_key() -> MasterKey:
    """Return a key that ends with this process and its forks, for the key files in temporary folders."""
    return MasterKey(os.urandom(_KEY_BYTES))


def use_key_of_running_host(folder: Path) -> None:
    """Let this process ask the supervisor of a folder for a master key that it needs."""
    _running_hosts.setdefault(folder, None)


def find_master_key(wanted_id: str, file: Path | None = None) -> MasterKey:
    """Return the master key with this id, which `file` needs. Raises Refused (NoMasterKey) if it is not available."""
    given, problems = [], []
    for name in (VARIABLE, OLD_VARIABLE, MINIO_VARIABLE):
        try:
            if key := _read_variable(name):
                if key.id == wanted_id:
                    return key
                given.append(name)
        except (Refused, OSError) as error:
            problems.append(f"{name}: {error}")
    if scratch_key().id == wanted_id:
        return scratch_key()
    for folder in [*_running_hosts, *([file.parent] if file else [])]:
        known = _running_hosts.get(folder)
        if (key := known if known and known.id == wanted_id else _ask_supervisor(folder)) and key.id == wanted_id:
            _running_hosts[folder] = key
            return key
    step = f"Set {MINIO_VARIABLE} or {VARIABLE} to that key, or {VARIABLE}_FILE to its file"
    if given:
        step = f"{given[0]} has another key. To change the master key, also set {OLD_VARIABLE} to the previous one"
    text = f"the secrets in {file.parent if file else 'this folder'} are wrapped by the master key {wanted_id}"
    raise Refused("NoMasterKey", ". ".join([text, *problems, step, "If that key is lost, restore a backup"]))


async def offer_master_key(folder: Path, key: MasterKey) -> None:
    """Send the key to each process that connects to the socket in the host's private folder, until cancelled. Raises
    OSError if that folder cannot have a socket."""
    with _socket_path(folder) as path, trio.socket.socket(socket.AF_UNIX) as listener:
        with suppress(FileNotFoundError):
            os.unlink(path)
        await listener.bind(path)
        try:
            os.chmod(path, 0o600)
            listener.listen()
            while True:
                try:
                    connection, _ = await listener.accept()
                    with connection:
                        await connection.send(key.secret)
                except OSError:  # the command has ended, or this process has no file descriptor left
                    await trio.sleep(0.1)
        finally:
            with suppress(OSError):
                os.unlink(path)


def _ask_supervisor(folder: Path) -> MasterKey | None:
    with suppress(OSError), _socket_path(work_folder_if_running(folder)) as path, socket.socket(socket.AF_UNIX) as own:
        own.settimeout(_SOCKET_TIMEOUT_S)
        own.connect(path)
        if len(secret := own.recv(_KEY_BYTES)) == _KEY_BYTES:
            return MasterKey(secret)
    return None


@contextmanager
def _socket_path(folder: Path) -> Iterator[str]:
    """Yield a path of the supervisor's socket that is short enough, however long the folder's path is."""
    run = os.open(folder / RUN_NAME, os.O_RDONLY)
    try:
        yield f"/proc/self/fd/{run}/{_SOCKET_NAME}"
    finally:
        os.close(run)


def _read_variable(name: str) -> MasterKey | None:
    text, file = os.environ.get(name, "").strip(), os.environ.get(f"{name}_FILE", "").strip()
    if name == MINIO_VARIABLE:  # as in MinIO's image: the file comes first, may be a Docker secret, and may be missing
        places = (_DOCKER_SECRETS / (file or "kms_master_key"), Path(file))
        text = next((read_secret(one) for one in places if os.path.isfile(one) and (file or not text)), "") or text
    elif file and not text:
        return MasterKey.parse(read_secret(Path(file)), f"the file in {name}_FILE")
    return MasterKey.parse(text, name) if text else None


# ---- files


def read_secret_file(file: Path) -> bytes:
    """Read a file that may be wrapped. Raises OSError, ValueError if it is damaged, and Refused (NoMasterKey)."""
    return unwrap_content(file.read_bytes(), file)


def write_secret_file(file: Path, content: bytes) -> None:
    """Replace a secret file, and wrap it if the host's secrets are wrapped. Raises OSError, and Refused
    (NoMasterKey)."""
    write_file(file, wrap_content(content, master_key_for(file)), 0o600)


def master_key_for(*files: Path) -> MasterKey | None:
    """Return the key that wraps the first of these files or else the key files next to it, or None if they are plain.

    If none of them exists, the host is new and gets the supplied key. Raises OSError, and Refused (NoMasterKey).
    """
    for one in (*files, files[0].with_name("cluster.key"), files[0].with_name("credentials.json")):
        with suppress(FileNotFoundError):
            content = one.read_bytes()
            if wanted := wrapping_key_id(content):
                return find_master_key(wanted, one)
            if content and not is_wrapped(content):
                return None
    return supplied_master_key()


def wrap_content(content: bytes, key: MasterKey | None) -> bytes:
    """Return the content of a secret file as it is stored under a key, or under none. Does no I/O."""
    if key is None or not content:
        return content
    lines = [key.wrap(content, "file").encode()]
    with suppress(ValueError):
        ids = [key_id(one).hex().encode() for one in ClusterKeys.decode(content.decode("utf-8-sig")).all]
        lines.append(b" ".join([_KEY_IDS_LABEL, *ids]))
    return b"".join(line + b"\n" for line in lines)


def unwrap_content(stored: bytes, file: Path | None = None) -> bytes:
    """Reverse `wrap_content`. Raises ValueError if the content is damaged, and Refused (NoMasterKey)."""
    if not is_wrapped(stored):
        return stored
    word = _first_word(stored)
    return find_master_key(_split(word)[0], file).unwrap(word, "file")


def is_wrapped(stored: bytes) -> bool:
    return stored.startswith(_PREFIX.encode())


def wrapping_key_id(stored: bytes) -> str:
    """Return the id of the key that wraps a file's content, or "" if the content is plain or damaged."""
    with suppress(ValueError):
        return _split(_first_word(stored))[0] if is_wrapped(stored) else ""
    return ""


def wrapped_cluster_key_ids(stored: bytes) -> set[bytes]:
    """Return the `key_id` of each key in a wrapped `cluster.key`, without the master key. Raises ValueError."""
    return {bytes.fromhex(one.decode()) for one in stored.partition(_KEY_IDS_LABEL)[2].split()}


# ---- values within a file


def wrap_value(value: str, key: MasterKey | None) -> str:
    """Return a secret value as it is stored under a key, or under none. The value may be wrapped already.

    Raises Refused (NoMasterKey) if it needs an earlier key.
    """
    if found := _WRAPPED.fullmatch(value):
        with suppress(ValueError):  # a damaged value stays, and works as a wrong password
            value = find_master_key(_split(value)[0]).unwrap(value, "setting").decode()
            found = None
    return key.wrap(value.encode(), "setting") if key and value and not found else value


def unwrap_value_if_possible(value: str, file: Path | None = None) -> str:
    """Return a value in plain, or unchanged if its master key is not available."""
    if _WRAPPED.fullmatch(value):
        with suppress(ValueError, Refused):
            return find_master_key(_split(value)[0], file).unwrap(value, "setting").decode()
    return value


def master_key_ids_in(stored: bytes) -> set[str]:
    """Return the ids of the master keys that a wrapped file, or the wrapped values in a file, need."""
    ids = set()
    for found in _WRAPPED.finditer(stored.decode("latin-1")):
        with suppress(ValueError):
            ids.add(_split(found[0])[0])
    return ids


def require_master_keys(stored: bytes, file: Path) -> set[MasterKey]:
    """Return the keys of `master_key_ids_in`. Raises Refused (NoMasterKey) if one is not available."""
    return {find_master_key(one, file) for one in master_key_ids_in(stored)}


def _first_word(stored: bytes) -> str:
    return stored.split(maxsplit=1)[0].decode("ascii")


def _split(word: str) -> tuple[str, bytes]:
    """Return the key id and the ciphertext of a wrapped secret. Raises ValueError if it is damaged."""
    if found := _WRAPPED.fullmatch(word):
        raw = base64.urlsafe_b64decode(found[2] + "==")
        if raw[:_CHECKSUM_BYTES] == _checksum(found[1], sealed := raw[_CHECKSUM_BYTES:]):
            return found[1], sealed
    raise ValueError("the wrapped secret is damaged")


def _checksum(master_id: str, sealed: bytes) -> bytes:
    return blake3(master_id.encode() + sealed).digest(_CHECKSUM_BYTES)
