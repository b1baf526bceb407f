"""Reloads the root key and the cluster keys when their files are replaced while the process runs.

Only the secret of the root key is reloaded. A new access key ID for the root key needs a restart.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from api.core.access.keyring import Keyring
from api.protocols.rest.cursors import Cursors
from api.runtime.workers.states import WorkerStates
from api.runtime.workers.worker import Worker, record_error, run_workers
from cluster.config import Config
from cluster.errors import Refused, TrilithError
from cluster.identity import Credentials, read_cluster_keys, read_credentials
from cluster.local.key_files import Versions, key_file_versions, read_accepted_secrets, record_loaded_keys
from cluster.local.key_wrapping import WRAPPED_NOTICE, is_wrapping_pending, wrap_if_pending
from cluster.local.supervisor import wait_until_host_files_saved
from cluster.log import get_logger
from cluster.master_key import WRAPPING_LEVEL
from cluster.sealing import Sealer

CHECK_S = 2.0
"""The interval between checks of the key files."""

_WRAP_RETRY_S = 20.0

_log = get_logger("access")


class KeyReloader:
    """Keeps the keys of an API process up to date."""

    def __init__(self, config: Config, name: str, keyring: Keyring, sealer: Sealer, cursors: Cursors) -> None:
        self._config = config
        self.name = name  # the name under which this process records which versions of the key files it has loaded
        self._keyring = keyring
        self._sealer = sealer
        self._cursors = cursors
        self._cluster_keys: tuple[bytes, ...] = ()
        self._recorded_versions: Versions = ()

    async def run(self, states: WorkerStates, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Watch the key files and reload them when they change, until cancelled.

        The task counts as started after the first attempt to read the files. If a file is missing or invalid, the
        current keys stay in use.
        """
        await self._record_loaded_key_versions(())
        with suppress(Refused):  # the worker below retries immediately
            await self._reload_keys()
        task_status.started()
        worker = Worker("key_files", self._reload_keys, CHECK_S, log=partial(_log.warning, "keys_not_replaced"))
        await run_workers([worker], self._config.timings, states)

    async def _reload_keys(self) -> float:
        found, root, accepted, cluster_keys = await trio.to_thread.run_sync(_read_key_files, self._config)
        if self._keyring.replace_root_secret(root, accepted):
            _log.info("root_key_replaced", accepted=len({root.secret_key, *accepted}))
        self._cursors.replace(*cluster_keys, root.secret_key.encode())
        if cluster_keys != self._cluster_keys:
            self._sealer.replace_cluster_keys(*cluster_keys)
            self._cluster_keys = cluster_keys
            _log.info("cluster_keys_read", keys=len(cluster_keys))
        if found != self._recorded_versions:
            await self._record_loaded_key_versions(found)
        if self._keyring.undecryptable:
            await self._retry_decrypting_secret_key(self._keyring.undecryptable)
        return CHECK_S

    async def _retry_decrypting_secret_key(self, access_key: str) -> None:
        """Retry to decrypt the secret of an access key.

        The status keeps reporting the failure until the cluster key decrypts the secret, or the access key is removed.
        """
        try:
            await self._keyring.find(access_key, deadline=trio.current_time() + CHECK_S)
        except TrilithError as error:
            record_error(error, "requests are refused")
        else:
            self._keyring.undecryptable = ""

    async def _record_loaded_key_versions(self, used: Versions) -> None:
        try:
            await trio.to_thread.run_sync(record_loaded_keys, self._config, self.name, used)
            self._recorded_versions = used
        # The process can still serve without this record. Key rotation commands wait for it, so the next check retries.
        except OSError as error:
            _log.warning("key_versions_not_noted", reason=str(error))


async def wrap_keys_at_level(config: Config, read_level: Callable[[], int]) -> None:
    """Wait until the cluster has `WRAPPING_LEVEL`, and then wrap this host's secrets with its master key."""
    while await trio.to_thread.run_sync(is_wrapping_pending, config):
        try:
            if read_level() >= WRAPPING_LEVEL and await trio.to_thread.run_sync(wrap_if_pending, config):
                _log.warning("keys_wrapped", advice=WRAPPED_NOTICE)
                await trio.to_thread.run_sync(wait_until_host_files_saved, Path(config.base))
        except (TrilithError, OSError) as error:
            _log.warning("keys_not_wrapped", reason=str(error))
            await trio.sleep(_WRAP_RETRY_S)
        await trio.sleep(CHECK_S)


def _read_key_files(config: Config) -> tuple[Versions, Credentials, tuple[str, ...], tuple[bytes, ...]]:
    # Record the key files' versions before reading the keys, so that the next check detects any later change to the
    # files.
    found = key_file_versions(config)
    root = read_credentials(config.path(config.identity.credentials))
    accepted = tuple(one.secret_key for one in read_accepted_secrets(config, time.time()))
    return found, root, accepted, read_cluster_keys(config.path(config.identity.cluster_key)).all
