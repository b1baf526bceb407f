"""The health checks that need the status. Two of them lead a restart of all hosts (`api.operator.status.stopping`)."""

import os
from pathlib import Path

import trio

from api.operator.health import CACHE_S
from api.operator.status import stopping
from api.operator.status.handler import Status
from api.operator.status.report import Survey
from cluster.config import Config
from cluster.local.restored import JOINING_FILE

CAUGHT_UP_S = 6.0
"""How long `caught-up` waits for a survey. The whole check then ends within the 10 s of the chart's probe."""


class SurveyedHost:
    """Decides the checks for this host. Anybody may send them, so surveys begin at least `CACHE_S` apart."""

    def __init__(self, config: Config, status: Status) -> None:
        self._joining = Path(config.base, JOINING_FILE)
        self._status = status
        self._survey_lock = trio.Lock()
        self._surveyed_at = float("-inf")
        self._surveyed: Survey | None = None
        self._status_lock = trio.Lock()
        self._trouble: tuple[float, str | None] = float("-inf"), None

    async def trouble(self) -> str | None:
        """The state and the subjects with problems, unless the state is `ok`. A finding may name a bucket, which a
        request without a key must not learn."""
        async with self._status_lock:
            if trio.current_time() > self._trouble[0] + CACHE_S:
                facts = await self._status.read()
                subjects = ", ".join(dict.fromkeys(one.subject for one in facts.findings if one.is_problem))
                self._trouble = trio.current_time(), f"{facts.state}: {subjects}" if subjects else None
            return self._trouble[1]

    async def may_stop(self) -> bool:
        """Whether the cluster can spare this host."""
        survey = await self._survey()
        host = survey.facts.own_host
        return host is not None and not stopping.why_needed(survey, host)

    async def catching_up(self) -> str | None:
        """Why this host, which can serve, is not to count as ready yet.

        Kubernetes stops a pod when all others are ready. So one host stays unready until the cluster has recovered
        from its absence. A host that has caught up once always passes, or else a later failure would cost two hosts.
        """
        if self._status.has_caught_up:
            return None
        if os.path.exists(self._joining):  # noqa: ASYNC240 - the kernel has the folder cached
            return "this host is joining the cluster"
        with trio.move_on_after(CAUGHT_UP_S):  # a hanging host must not make all others unready
            survey = await self._survey()
            if (host := survey.facts.own_host) is None:
                return "no disk of this host responds"
            if (reason := stopping.why_catching_up(survey, host)) and stopping.has_started_last(survey, host):
                return reason
        return None

    async def _survey(self) -> Survey:
        """A survey that has begun after this call, because a host may have just stopped. Waiting calls share one."""
        called_at = trio.current_time()
        async with self._survey_lock:
            if self._surveyed is None or self._surveyed_at <= called_at:
                await trio.sleep_until(self._surveyed_at + CACHE_S)
                self._surveyed, self._surveyed_at = None, trio.current_time()
                self._surveyed = await self._status.survey_for_stop()
            return self._surveyed
