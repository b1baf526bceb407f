"""The files of the root key and of the cluster keys on one host, and how commands replace them while API processes run.

Each API process rereads the files when they change, and records in `run/NAME.keys` which versions it uses. A command
can therefore wait until every process accepts a new secret before any client or process uses that secret. While the
root secret is being rotated, `credentials.json.accepted` lists the secrets that are accepted in addition to the one in
`credentials.json`.
"""

import hashlib
import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import Refused, Unavailable
from cluster.host_files import GIVEN_FILE, RETIRED_FILE
from cluster.identity import file_version, read_credentials, write_credentials
from cluster.linux import fcntl
from cluster.local.sections import lock_file_for_change
from cluster.local.supervisor import wait_until_host_files_saved
from cluster.master_key import master_key_for, read_secret_file, wrap_content
from cluster.process import process_start_time, read_pid

OVERLAP_S = 2 * 3600
"""How long the previous root secret is still accepted after a rotation.

Temporary credentials that were created with it last an hour, and clients need time to switch.
"""

LOAD_S = 60.0
"""How long a command waits for the API processes to load new keys. They check the files every 2 s."""

EXTRA_MARK = "+"
"""The separator between node name and number, in the name under which an extra API process (one started on demand)
records the key files that it has loaded."""

_ACCEPTED_MAX = 16
"""The maximum number of root secrets that are accepted at the same time."""

type Versions = tuple[tuple[int, int] | None, ...]


class AcceptedSecret(msgspec.Struct, frozen=True):
    """A secret of the root key that is accepted until a time, in Unix seconds."""

    secret_key: str
    until_s: int

    def __repr__(self) -> str:
        return f"AcceptedSecret([hidden], {self.until_s})"


class _LoadedKeysRecord(msgspec.Struct, frozen=True):
    """The content of `run/NAME.keys`: an API process's pid and start time, and the key file versions that it uses."""

    pid: int
    since: int | None
    versions: Versions


@contextmanager
def lock_shared_files(config: Config) -> Iterator[None]:
    """Hold the lock that prevents other processes of this host from changing the files that hosts share."""
    with open(Path(config.base, "shared.json.lock"), "a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def accepted_secrets_file(config: Config) -> Path:
    """Return the path of the file that lists the additionally accepted root secrets."""
    return config.host_file("credentials.json.accepted")


def key_file_versions(config: Config) -> Versions:
    """Return the current version stamps of the key files, which change when a file changes."""
    files = (
        config.path(config.identity.credentials),
        accepted_secrets_file(config),
        config.path(config.identity.cluster_key),
    )
    return tuple(file_version(file) for file in files)


def read_accepted_secrets(config: Config, now: float) -> tuple[AcceptedSecret, ...]:
    """Return the additional root secrets that are still accepted. Raises Refused (NoKeys) if their file is
    unreadable."""
    file = accepted_secrets_file(config)
    try:
        found = msgspec.json.decode(read_secret_file(file), type=tuple[AcceptedSecret, ...])
    except FileNotFoundError:
        return ()
    except OSError, ValueError:
        raise Refused("NoKeys", f"{file} cannot be read") from None
    return tuple(one for one in found if now < one.until_s)


def record_loaded_keys(config: Config, name: str, used: Versions) -> None:
    """Record which versions of the key files this API process uses.

    An empty `used` means that the process has not read the files yet. Raises OSError if the record cannot be written.
    """
    file = _loaded_keys_file(config, name)
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    temporary = file.with_name(f"{file.name}.tmp")
    temporary.write_bytes(msgspec.json.encode(_LoadedKeysRecord(os.getpid(), process_start_time(os.getpid()), used)))
    temporary.replace(file)


def wait_until_keys_loaded(config: Config) -> None:
    """Wait until the current key files are durable on the drives, and all API processes of this host use them.

    Raises Unavailable (NotStored) if the files do not reach the drives, and Unavailable (KeysNotLoaded) if a process
    does not load them in time.
    """
    wait_until_host_files_saved(Path(config.base))
    deadline = time.monotonic() + LOAD_S
    while late := apis_with_outdated_keys(config):
        if time.monotonic() > deadline:
            logs = ", ".join(str(config.log_file(name)) for name in late)
            message = (
                f"{', '.join(late)} did not read the new keys within {LOAD_S:.0f} s; see {logs}, then run this again"
            )
            raise Unavailable("KeysNotLoaded", message)
        time.sleep(0.1)


def apis_with_outdated_keys(config: Config) -> list[str]:
    """Return the names of this host's API processes that have not loaded the current key files yet."""
    current = key_file_versions(config)
    extras = [file.stem for file in config.path(config.run).glob(f"*{EXTRA_MARK}*.keys")]
    late = {name.partition(EXTRA_MARK)[0] for name in extras if not _has_api_loaded_key_versions(config, name, current)}
    return [
        node.name
        for node in config.api
        if node.name in late or not _has_api_loaded_key_versions(config, node.name, current)
    ]


def _has_api_loaded_key_versions(config: Config, name: str, wanted: Versions) -> bool:
    """Return whether an API process uses the `wanted` key file versions. Also True if it is not running on this
    host."""
    pid = read_pid(config.path(config.run) / f"{name}.pid")
    try:
        recorded = msgspec.json.decode(_loaded_keys_file(config, name).read_bytes(), type=_LoadedKeysRecord)
    except OSError, ValueError:
        return pid is None
    if pid is None and process_start_time(recorded.pid) != recorded.since:
        return True
    return pid in (None, recorded.pid) and recorded.versions == wanted


def _loaded_keys_file(config: Config, name: str) -> Path:
    return config.path(config.run) / f"{name}.keys"


def replace_root_secret(config: Config, secret: str, spread: Callable[[], None], *, revoke: bool) -> int:
    """Rotate the root secret without ever refusing a secret that is in use.

    `spread` is called after each change of this host's files, and must return once all API processes use them. Returns
    the Unix time until which the previous secret is accepted. With `revoke`, the previous secret is refused
    immediately.

    Raises Refused (NoKeys, TooManySecrets), Unavailable (ConfigInUse, KeysNotLoaded).
    """
    file, accepted = config.path(config.identity.credentials), accepted_secrets_file(config)
    with lock_file_for_change(file.with_name(f"{file.name}.lock")):
        current, now = read_credentials(file), int(time.time())
        others = {one.secret_key: one for one in read_accepted_secrets(config, now)}
        others |= {one: AcceptedSecret(one, now + OVERLAP_S) for one in (current.secret_key, secret)}
        if len(others) > _ACCEPTED_MAX:
            message = f"{len(others) - 1} previous root secrets are still accepted; use --revoke to invalidate them"
            raise Refused("TooManySecrets", message)
        write_file(accepted, wrap_content(msgspec.json.encode([*others.values()]), master_key_for(file)), 0o600)
        spread()
        if config.is_server:  # record the replaced secret, because the server's environment may still contain it
            retired = sorted({*_read_retired_secret_hashes(config), hash_root_secret(current.secret_key)})
            write_file(Path(config.base, RETIRED_FILE), "\n".join(retired).encode(), 0o600)
        write_credentials(file, msgspec.structs.replace(current, secret_key=secret))
        spread()
        if revoke:
            accepted.unlink()
            spread()
    return now + OVERLAP_S


def record_given_secret(config: Config, secret: str) -> None:
    """Record that the owner knows a root secret, because the owner has given it to this host."""
    if may_be_generated_secret(config, secret):
        with suppress(OSError):  # the secret then counts as generated, which is safe
            write_file(Path(config.base, GIVEN_FILE), hashlib.sha256(secret.encode()).digest(), 0o600)


def may_be_generated_secret(config: Config, secret: str) -> bool:
    """Return whether a root secret has the form that any release generates, and the owner has never given it."""
    if not re.fullmatch(r"(?![0-9a-f]+$)[A-Za-z0-9_-]{40}", secret):
        return False
    with suppress(OSError):
        return Path(config.base, GIVEN_FILE).read_bytes() != hashlib.sha256(secret.encode()).digest()
    return True


def is_retired_secret(config: Config, secret: str) -> bool:
    """Return whether `replace_root_secret` has ever replaced this secret. Raises OSError if the record is
    unreadable."""
    return bool(retired := _read_retired_secret_hashes(config)) and hash_root_secret(secret) in retired


def _read_retired_secret_hashes(config: Config) -> list[str]:
    file = Path(config.base, RETIRED_FILE)
    return file.read_text("latin-1").split() if file.exists() else []


def hash_root_secret(secret: str) -> str:
    """Return the hash under which a retired secret is recorded.

    The hash is deliberately slow, because people reuse passwords. The salt is not the cluster id, because a restored
    cluster has another id.
    """
    return hashlib.pbkdf2_hmac("sha256", secret.encode(), RETIRED_FILE.encode(), 50_000).hex()
