"""The files of the root key and of the cluster keys on one host, and how commands replace them while API processes run.

Each API process reads the files again when they change, and records in `run/NAME.keys` which versions it uses. So a
command can wait until every process accepts a new secret before any client or process uses that secret. While the root
key's secret is being replaced, `credentials.json.accepted` lists the secrets that are accepted in addition to the one
in `credentials.json`.
"""

import hashlib
import os
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import Refused, Unavailable
from cluster.host_files import RETIRED_FILE
from cluster.identity import file_version, read_credentials, write_credentials
from cluster.local.sections import locked_for_change
from cluster.local.supervisor import wait_until_stored
from cluster.process import read_pid, start_time

OVERLAP_S = 2 * 3600
"""How long the previous secret of the root key is accepted: temporary credentials that were made with it last an hour,
and clients need time to change."""

LOAD_S = 60.0
"""How long a command waits for the API processes, which check the files every 2 s."""

EXTRA_MARK = "+"
"""An extra process notes its keys under the name of its node, this mark, and its number."""

_ACCEPTED_MAX = 16
"""The most secrets of the root key that are accepted at the same time."""

type Versions = tuple[tuple[int, int] | None, ...]


class AcceptedSecret(msgspec.Struct, frozen=True):
    """A secret of the root key that is accepted until a time, in Unix seconds."""

    secret_key: str
    until_s: int

    def __repr__(self) -> str:
        return f"AcceptedSecret([hidden], {self.until_s})"


class _Loaded(msgspec.Struct, frozen=True):
    """An API process, with its start time, and the versions of the files that it uses."""

    pid: int
    since: int | None
    versions: Versions


def accepted_file(config: Config) -> Path:
    """The file with other secrets of the root key."""
    return config.host_file("credentials.json.accepted")


def versions(config: Config) -> Versions:
    """The current versions of the key files."""
    files = (config.path(config.identity.credentials), accepted_file(config), config.path(config.identity.cluster_key))
    return tuple(file_version(file) for file in files)


def read_accepted(config: Config, now: float) -> tuple[AcceptedSecret, ...]:
    """The other secrets of the root key that are accepted now. Raises Refused (NoKeys)."""
    file = accepted_file(config)
    try:
        found = msgspec.json.decode(file.read_bytes(), type=tuple[AcceptedSecret, ...])
    except FileNotFoundError:
        return ()
    except (OSError, ValueError):
        raise Refused("NoKeys", f"{file} cannot be read") from None
    return tuple(one for one in found if now < one.until_s)


def note_loaded(config: Config, name: str, used: Versions) -> None:
    """Record which versions this API process uses. Empty `used` means that it has not read the files yet. Raises
    OSError."""
    file = _noted(config, name)
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    temporary = file.with_name(f"{file.name}.tmp")
    temporary.write_bytes(msgspec.json.encode(_Loaded(os.getpid(), start_time(os.getpid()), used)))
    temporary.replace(file)


def wait_until_loaded(config: Config) -> None:
    """Wait until all API processes of this host use the present files, and the drives have them. Raises Unavailable
    (KeysNotLoaded, NotStored)."""
    wait_until_stored(Path(config.base))
    deadline = time.monotonic() + LOAD_S
    while late := apis_with_other_keys(config):
        if time.monotonic() > deadline:
            logs = ", ".join(str(config.log_file(name)) for name in late)
            message = (
                f"{', '.join(late)} did not read the new keys within {LOAD_S:.0f} s; see {logs}, then run this again"
            )
            raise Unavailable("KeysNotLoaded", message)
        time.sleep(0.1)


def apis_with_other_keys(config: Config) -> list[str]:
    """The API processes of this host that do not use the present files yet."""
    present = versions(config)
    extras = [file.stem for file in config.path(config.run).glob(f"*{EXTRA_MARK}*.keys")]
    late = {name.partition(EXTRA_MARK)[0] for name in extras if not _uses(config, name, present)}
    return [node.name for node in config.api if node.name in late or not _uses(config, node.name, present)]


def _uses(config: Config, name: str, wanted: Versions) -> bool:
    """Whether an API process uses these versions, or does not run on this host."""
    pid = read_pid(config.path(config.run) / f"{name}.pid")
    try:
        noted = msgspec.json.decode(_noted(config, name).read_bytes(), type=_Loaded)
    except (OSError, ValueError):
        return pid is None
    if pid is None and start_time(noted.pid) != noted.since:
        return True
    return pid in (None, noted.pid) and noted.versions == wanted


def _noted(config: Config, name: str) -> Path:
    return config.path(config.run) / f"{name}.keys"


def replace_root_secret(config: Config, secret: str, spread: Callable[[], None], *, revoke: bool) -> int:
    """Replace the secret of the root key, so that a secret in use is never refused in between. `spread` is called after
    each change of this host's files, and returns when all API processes use them.

    Returns the Unix time until which the previous secret is accepted. With `revoke`, the previous secret is refused at
    once.

    Raises Refused (NoKeys, TooManySecrets), Unavailable (ConfigInUse, KeysNotLoaded).
    """
    file, accepted = config.path(config.identity.credentials), accepted_file(config)
    with locked_for_change(file.with_name(f"{file.name}.lock")):
        present, now = read_credentials(file), int(time.time())
        others = {one.secret_key: one for one in read_accepted(config, now)}
        others |= {one: AcceptedSecret(one, now + OVERLAP_S) for one in (present.secret_key, secret)}
        if len(others) > _ACCEPTED_MAX:
            message = f"{len(others) - 1} former secrets are still accepted; use --revoke to end them"
            raise Refused("TooManySecrets", message)
        write_file(accepted, msgspec.json.encode([*others.values()]), 0o600)
        spread()
        if config.is_server:  # its variables may still have the previous secret
            retired = sorted({*_retired(config), _hash(present.secret_key)})
            write_file(Path(config.base, RETIRED_FILE), "\n".join(retired).encode(), 0o600)
        write_credentials(file, msgspec.structs.replace(present, secret_key=secret))
        spread()
        if revoke:
            accepted.unlink()
            spread()
    return now + OVERLAP_S


def is_retired(config: Config, secret: str) -> bool:
    """Whether `replace_root_secret` has ever replaced this secret. Raises OSError."""
    return bool(retired := _retired(config)) and _hash(secret) in retired


def _retired(config: Config) -> list[str]:
    file = Path(config.base, RETIRED_FILE)
    return file.read_text("latin-1").split() if file.exists() else []


def _hash(secret: str) -> str:
    """It is slow, because people reuse passwords. A restored cluster has another id, so the salt is not that id."""
    return hashlib.pbkdf2_hmac("sha256", secret.encode(), RETIRED_FILE.encode(), 50_000).hex()
