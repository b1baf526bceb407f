"""Reports when access keys were last used (IAM: GetAccessKeyLastUsed).

Each process reports all its uses in one command, at most once a minute. The uses of the last minute are lost when the
process exits.
"""

import time
from collections.abc import Callable
from functools import partial
from itertools import islice

import trio

from api.runtime.workers.worker import Worker
from cluster.errors import Unavailable
from cluster.log import get_logger
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.iam.commands import ReportKeyUse
from metaraft.protocol.iam.model import KeyUse

REPORT_INTERVAL_S = 60.0
KEYS_MAX = 1000
"""The maximum number of access keys in one report of key uses, which is the limit of the metadata command. Other keys
wait for the next report."""

_WAITING_MAX = 10 * KEYS_MAX
_REGION_CHARACTERS_MAX = 64

_log = get_logger("access")


class KeyUseReporter:
    """Collects the uses of access keys that have not been reported yet."""

    def __init__(self, meta: AccessMetadata, commit_s: float, now: Callable[[], float] = time.time) -> None:
        """`commit_s` is the timeout for committing a report, and `now` is the wall clock."""
        self._meta = meta
        self._commit_s = commit_s
        self._now = now
        self._uses: dict[str, KeyUse] = {}

    def record_use(self, access_key: str, service: str, region: str) -> None:
        """Record that an access key was just used. The use is dropped if too many keys are waiting to be reported."""
        if access_key in self._uses or len(self._uses) < _WAITING_MAX:
            used_ms = int(self._now() * 1000)
            self._uses[access_key] = KeyUse(used_ms, service, region[:_REGION_CHARACTERS_MAX])

    def worker(self) -> Worker:
        return Worker("key_uses", self.report, REPORT_INTERVAL_S, log=partial(_log.info, "key_uses_not_reported"))

    async def report(self) -> float:
        """Commit the recorded uses, and return the delay until the next report. After an error, the uses are kept for
        the next report."""
        if not self._uses:
            return REPORT_INTERVAL_S
        batch = dict(islice(self._uses.items(), KEYS_MAX))
        try:
            await self._meta.commit(ReportKeyUse(batch), deadline=trio.current_time() + self._commit_s)
        except Unavailable as error:
            if error.code != "NotPrimary":  # a site that its standby has replaced drops the uses
                raise
        for access_key, use in batch.items():
            if self._uses[access_key] is use:
                del self._uses[access_key]
        return REPORT_INTERVAL_S
