"""Stores the cluster keys in a backup under the backup password, and gets them back (`api.steward.backup_password`).

* A destination has two files for each combination of password and cluster keys. The newest keys open all earlier runs,
  because the destination stores the previous keys under the current one.
* Only `trilith backup password` deletes the files of earlier passwords. A copy of the server that runs with another
  root password therefore cannot lock the owner out.
"""

import getpass
import os
import re
import secrets
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from api.host.backup import blobs
from api.host.backup.destination import Destination, RunManifest
from api.host.first_start import ROOT_VARIABLES, read_root_key
from api.operator.minio.config.variables import MinioVariables, read_docker_secret
from api.steward.backup_password import BackupPassword, encode_password_file, record_stored_tag, unwrap_cluster_keys
from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import Corrupt, Refused, suppress_refused
from cluster.host_files import BACKUP_PASSWORD_FILE
from cluster.identity import read_cluster_keys, write_scratch_cluster_keys
from cluster.local.sudo import readable_input_path
from cluster.sealing import ClusterKeys, key_id
from metaraft.backup.backup_file import read_wrapped_cluster_keys

PASSWORD_VARIABLE = "TRILITH_BACKUP_PASSWORD"  # noqa: S105 - the name of a variable
PASSWORDS_FOLDER = "passwords"

HOW_TO_OPEN = (
    f"give its backup password or root password with --password-file or {PASSWORD_VARIABLE}, "
    "or its cluster.key with --cluster-key-file"
)

_COPIES = 2
_NAME = re.compile(r"passwords/(?P<cluster>.+)-(?P<key>[0-9a-f]{8})-(?P<tag>[0-9a-f]{16})-[0-9a-f]{8}")
"""A file's name has the cluster's id, the id of its current key, and a keyed hash of the password and all keys."""


@dataclass(frozen=True)
class BackupSecrets:
    """What the user of a command has given to open a backup.

    With `tries_root`, the root password in the environment is tried too. With `asks`, the user is asked at a terminal
    if nothing else opens the backup.
    """

    key_file: Path | None = None
    password: str = field(default="", repr=False)
    tries_root: bool = False
    asks: bool = False

    def attempts(self, *, has_key: bool) -> Iterator[str]:
        """Yield the passwords to try, until the caller stops. `has_key` means that the caller has a cluster key."""
        if self.password:
            yield self.password
            return
        if self.tries_root:
            yield from _root_passwords_in_environment()
        if self.asks and not has_key and sys.stdin.isatty():
            with suppress(EOFError):
                yield getpass.getpass("Backup password, or root password: ").strip()


NO_SECRETS = BackupSecrets()


def _root_passwords_in_environment() -> list[str]:
    found = [os.environ.get(ROOT_VARIABLES[1], "")]
    with suppress(Refused, OSError):
        found += MinioVariables(os.environ).get_secret("ROOT_PASSWORD", "SECRET_KEY"), read_docker_secret("secret_key")
    with suppress(Refused, OSError):
        if (file := os.environ.get("TRILITH_ROOT_KEY_FILE")) and (key := read_root_key(Path(file))):
            found.append(key.secret_key)
    return [*filter(None, dict.fromkeys(found))]


# ---- full backups


def store_cluster_keys(destination: Destination, config: Config, given: str = "", *, revokes: bool = False) -> bool:
    """Store this host's cluster keys in the destination, and return whether a password protects them there.

    `given` is as in `BackupPassword.of_cluster`. With `revokes`, the cluster's earlier passwords no longer open the
    destination. The errors of `Destination` propagate.
    """
    destination.use_cluster_keys(keys := read_cluster_keys(config.path(config.identity.cluster_key)))
    destination.write_previous_cluster_keys()
    password = None
    with suppress(Refused):  # a backup without the keys is better than none, and the caller reports it
        password = BackupPassword.of_cluster(config, given)
    if password is None:
        return False
    tag, own = password.tag(keys), [one for one in _list_files(destination) if one["cluster"] == config.cluster_id]
    current = [one[0] for one in own if one["tag"] == tag]
    intact = [name for name in current if _read_file(destination, name)]
    for _ in range(_COPIES - len(intact)):
        name = f"{PASSWORDS_FOLDER}/{config.cluster_id}-{key_id(keys.current).hex()}-{tag}-{secrets.token_hex(4)}"
        destination.store.write(name, blobs.encode(password.wrap(keys), name, None))
    for name in {*current} - {*intact}:
        destination.store.delete(name, or_hide=True)
        destination.rewritten.add(name)
    # A file with a key that the cluster has lost is the only way into the runs of that key.
    for one in own if revokes else ():
        if one["tag"] != tag and bytes.fromhex(one["key"]) in destination.keys:
            destination.store.delete(one[0], or_hide=True)
    record_stored_tag(config, destination.name, tag)
    return True


def unlock_destination(destination: Destination, given: BackupSecrets) -> None:
    """Give the destination the cluster keys that the user's password opens."""
    if given == BackupSecrets(given.key_file):
        return
    locked = [one for one in _list_files(destination) if bytes.fromhex(one["key"]) not in destination.keys]
    for password in given.attempts(has_key=bool(destination.keys)) if locked else ():
        for one in locked:
            if keys := unwrap_cluster_keys(_read_file(destination, one[0]), password):
                destination.add_unwrapped_keys(one["cluster"], keys)
                destination.password = password
        if destination.password:
            return


def keep_password_after_restore(config: Config, password: str) -> bool:
    """Make the password that has opened a backup the restored cluster's, and return whether that was a change.

    An earlier run restores the password of its time, which the owner may have replaced and forgotten since.
    """
    if not password:
        return False
    current = BackupPassword.of_cluster(config)
    # A server gets the root password in the environment again when it starts.
    follows_root = config.is_server and password in _root_passwords_in_environment()
    if (current and current.matches(password)) or (follows_root and not (current and current.source == "backup")):
        return False
    with suppress_refused("BadSecret"):  # the rules for a root password are wider
        write_file(config.host_file(BACKUP_PASSWORD_FILE), encode_password_file(password), 0o600)
        return True
    return False


def has_keys_of_run(destination: Destination, run: RunManifest) -> bool:
    """Return whether the destination has the cluster key of a run under some password. Damaged files are recorded."""
    chained = {one.name.removesuffix(".copy") for one in destination.store.files("keys")}
    usable = [
        one[0]
        for one in _list_files(destination)
        if any(one["key"] == key or f"keys/{one['key']}-{key}" in chained for key in run.cluster_keys[:1])
    ]
    return bool([name for name in usable if _read_file(destination, name)])


def opens_run(destination: Destination, run: RunManifest, given: BackupSecrets) -> bool:
    """Return whether the user's secrets alone give a restore the cluster key that was current at the time of a run."""
    keys = [read_cluster_keys(readable_input_path(given.key_file))] if given.key_file else []
    alone = Destination(destination.name, destination.store, destination.scratch, *keys, progress=destination.progress)
    unlock_destination(alone, given)
    return alone.has_key_of(run)


def _list_files(destination: Destination) -> list[re.Match[str]]:
    """Return the parsed names of the files with wrapped keys, the newest first."""
    files = sorted(destination.store.files(PASSWORDS_FOLDER), key=lambda one: one.written_s, reverse=True)
    return [name for one in files if (name := _NAME.fullmatch(one.name))]


def _read_file(destination: Destination, name: str) -> bytes:
    """Return the wrapped keys in a file, or empty bytes if it is damaged."""
    try:
        return bytes(blobs.decode(memoryview(destination.fetch_file_range(name)), name, {}, may_be_plain=True))
    except Corrupt as error:
        destination.record_damage(name, f"cannot be read: {error.message}")
        return b""


# ---- metadata backup files


def key_file_for_backup_file(file: Path, given: BackupSecrets, folder: Path) -> Path | None:
    """Return the user's key file, or else a file in `folder` with the keys that a metadata backup file contains.

    Returns None if no password opens the backup. Raises the errors of `read_manifest`.
    """
    if given.key_file is not None or not (wrapped := read_wrapped_cluster_keys(file)):
        return readable_input_path(given.key_file)
    found = (unwrap_cluster_keys(wrapped, password) for password in given.attempts(has_key=False))
    keys: ClusterKeys | None = next(filter(None, found), None)
    if keys is None:
        return None
    write_scratch_cluster_keys(key_file := folder / "backup.key", keys)
    return key_file


def locked_backup_error(name: object, given: BackupSecrets, loss: str) -> Refused:
    """Return the error for a backup that the user's secrets do not open. `loss` says what that means."""
    tried = "the password does not open" if given.password else "no secret was given that opens"
    return Refused("NoClusterKey", f"{tried} {name}, {loss}; {HOW_TO_OPEN}")
