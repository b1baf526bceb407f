"""Raises a store of an earlier release to `LEVEL_MIN`, with one `RaiseLevel` for each level.

* The raise goes through the log, because old entries must be applied under their own rules: a crashed member has an
  unapplied tail, and a mirror has hundreds of entries.
* No step is taken while a precondition is unmet (`metaraft.protocol.upgrade`).
* A backup of the metadata precedes the first step. It guards against a faulty raise, so a drive without space for it
  does not keep the store closed.
* Each step can be repeated, so the raise continues after a crash. It then keeps the backup from before its first step.
* A level above `LEVEL_MIN` is never raised here, because it would end the way back to the previous release.
"""

import math
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from cluster.config import Config, MemberConfig
from cluster.disk import DISK_FULL_ERRNOS
from cluster.errors import TrilithError
from cluster.feature_level import LEVEL_MIN
from cluster.identity import NodeIdentity, read_cluster_keys
from cluster.local.hosts import local_nodes_only
from cluster.log import get_logger
from cluster.tasks import leaf_exceptions
from metaraft.backup.backup_file import read_manifest
from metaraft.backup.save import ProgressListener, save_backup
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.steward import RaiseLevel
from metaraft.protocol.upgrade import choose_raising_slot, unmet_precondition
from metaraft.server.drive_space import DriveSpace
from metaraft.server.member import Member

BACKUP_FILE = f"before-level-{LEVEL_MIN}.snapshot"
"""The name of the backup, in the folder of the member that raises the level."""

POLL_S = 0.2

FAILURE_REPORTED_AFTER_S = 10.0
"""How long attempts must keep failing before the status asks for an operator. An election fails some of them."""

_log = get_logger("metaraft")


class LevelUpgrade:
    """One member's part in the raise. It publishes in the member's status why the raise cannot proceed."""

    def __init__(self, config: Config, node: MemberConfig, me: NodeIdentity, member: Member) -> None:
        self._config, self._node, self._me, self._member = config, node, me, member
        self._client = MetaClient(config, me)
        self._backup = config.path(node.directory) / BACKUP_FILE
        self._needs_backup = True
        member.upgrade_blocker = self._find_missing_key()

    async def run(self) -> None:
        """Take part in the raise until this member's database has `LEVEL_MIN`."""
        member, failing_since = self._member, math.inf
        async with trio.open_nursery() as nursery:
            await nursery.start(self._client.run)
            while member.store.level < LEVEL_MIN:
                try:
                    await self._raise_if_chosen()
                    member.upgrade_failure, failing_since = "", math.inf
                except* (TrilithError, OSError) as errors:
                    failing_since, reason = min(failing_since, trio.current_time()), str(next(leaf_exceptions(errors)))
                    if trio.current_time() >= failing_since + FAILURE_REPORTED_AFTER_S:
                        if not member.upgrade_failure:
                            _log.error("upgrade_failed", reason=reason)
                        member.upgrade_failure = reason
                        await trio.sleep(FAILURE_REPORTED_AFTER_S)
                await trio.sleep(POLL_S)
            member.upgrade_blocker = member.upgrade_failure = ""
            nursery.cancel_scope.cancel()

    async def _raise_if_chosen(self) -> None:
        if self._member.upgrade_blocker:
            self._member.upgrade_blocker = await trio.to_thread.run_sync(self._find_missing_key)
        if not await self._may_raise():
            return
        if self._needs_backup:
            await trio.to_thread.run_sync(partial(self._save_backup, await self._level()), abandon_on_cancel=True)
            self._needs_backup = False
            if not await self._may_raise():  # a large backup takes minutes
                return
        for level in range(await self._level() + 1, LEVEL_MIN + 1):
            await self._client.commit(RaiseLevel(level), deadline=self._deadline())
            if level == LEVEL_MIN:
                _log.warning("upgraded", reason=f"the metadata has feature level {level} now, which cannot be undone")

    async def _may_raise(self) -> bool:
        """Return whether all preconditions are met, and this member is chosen. Raises Unavailable without quorum."""
        await self._client.read_index(deadline=self._deadline())
        members = await self._client.status()
        if max(one.level for one in members) >= LEVEL_MIN:  # this member only has to catch up
            return False
        return not unmet_precondition(members) and choose_raising_slot(members) == self._node.slot

    async def _level(self) -> int:
        return max(one.level for one in await self._client.status())

    def _deadline(self) -> float:
        return trio.current_time() + self._config.timings.metadata_deadline_s

    def _find_missing_key(self) -> str:
        """Return the reason if this host runs a steward without the cluster key, which the first releases allowed."""
        file = self._config.path(self._config.identity.cluster_key)
        try:
            if local_nodes_only(self._config).steward:
                read_cluster_keys(file)
        except TrilithError:  # its message advises a new key, which would differ from that of the other hosts
            return (
                f"the steward on the host of {self._node.name} needs the cluster key, but cannot read {file}; "
                "copy that file from a host with an API process"
            )
        return ""

    def _save_backup(self, level: int) -> None:
        """Save the backup, unless an interrupted raise has saved it or the drive has no space for it. Blocks."""
        file, limits = self._backup, self._config.limits
        if self._is_backup_from_below(file, level):
            return
        # A backup must not make the drive so full that the member refuses writes.
        space = DriveSpace.measure(file.parent)
        fits = space.is_low(limits) or not (
            space._replace(free=space.free - self._member.store.tree_bytes).is_low(limits)
        )
        try:
            if fits:
                save_backup(self._config, self._me, file, replace=True, watcher=ProgressListener())
                reason = f"{file} has the metadata from before the upgrade; delete it once you have checked your data"
                _log.warning("upgrade_backup_saved", reason=reason)
                return
        except* (TrilithError, OSError) as errors:
            if not all(map(_is_lack_of_space, leaf_exceptions(errors))):
                raise
        _log.warning("upgrade_backup_skipped", reason=f"{file.parent} has no space for a backup before the upgrade")

    def _is_backup_from_below(self, file: Path, level: int) -> bool:
        with suppress(TrilithError, OSError):
            manifest = read_manifest(file)
            return manifest.cluster_id == self._config.cluster_id and manifest.level < level
        return False


def _is_lack_of_space(error: BaseException) -> bool:
    return getattr(error, "code", "") == "NoRoom" or getattr(error, "errno", None) in DISK_FULL_ERRNOS
