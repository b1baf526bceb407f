"""Reports when access keys were last used (IAM: GetAccessKeyLastUsed): all of this process in one command, at most once
a minute. Those of the last minute are lost when the process ends."""

import time
from collections.abc import Callable
from functools import partial
from itertools import islice

import trio

from api.runtime.workers.worker import Worker
from cluster.log import get_logger
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.iam.commands import ReportKeyUse
from metaraft.protocol.iam.model import KeyUse

REPORT_S = 60.0
KEYS_MAX = 1000
"""Keys in one report, the most that the metadata accepts; others wait for the next one."""

_WAITING_MAX = 10 * KEYS_MAX
_REGION_CHARACTERS_MAX = 64

_log = get_logger("access")


class KeyUses:
    """The uses of access keys that were not reported yet."""

    def __init__(self, meta: AccessMetadata, commit_s: float, now: Callable[[], float] = time.time) -> None:
        """`commit_s`: the time for a report; `now`: the wall clock."""
        self._meta = meta
        self._commit_s = commit_s
        self._now = now
        self._uses: dict[str, KeyUse] = {}

    def note(self, access_key: str, service: str, region: str) -> None:
        """Note that a key was used now. Ignored while too many wait."""
        if access_key in self._uses or len(self._uses) < _WAITING_MAX:
            used_ms = int(self._now() * 1000)
            self._uses[access_key] = KeyUse(used_ms, service, region[:_REGION_CHARACTERS_MAX])

    def worker(self) -> Worker:
        return Worker("key_uses", self.report, REPORT_S, log=partial(_log.info, "key_uses_not_reported"))

    async def report(self) -> float:
        """Report what was noted, as the step of a worker. After an error it waits for the next step."""
        if not self._uses or not self._meta.access_revision:  # members at level 1 do not store it
            return REPORT_S
        batch = dict(islice(self._uses.items(), KEYS_MAX))
        await self._meta.commit(ReportKeyUse(batch), deadline=trio.current_time() + self._commit_s)
        for access_key, use in batch.items():
            if self._uses[access_key] is use:
                del self._uses[access_key]
        return REPORT_S
