"""The health checks that need the cluster status. The `maintenance` and `caught-up` checks pace a rolling restart
(`api.operator.status.stopping`).

`maintenance` takes no lock, so two hosts can pass it at the same time. It always fails in a cluster of one host.
"""

import os
from pathlib import Path

import trio

from api.operator.health import CACHE_S
from api.operator.status import stopping
from api.operator.status.handler import StatusReader
from api.operator.status.report import StatusInputs
from cluster.config import Config
from cluster.local.restored import JOINING_FILE

CAUGHT_UP_TIMEOUT_S = 6.0
"""How long the `caught-up` check waits for the status. The check then finishes within the Helm chart's 10 s timeout."""


class StatusHealthChecks:
    """Evaluates the health checks of this host that need the status.

    These checks need no key, so the status is read at most once per `CACHE_S`.
    """

    def __init__(self, config: Config, status: StatusReader) -> None:
        self._joining = Path(config.base, JOINING_FILE)
        self._status = status
        self._survey_lock = trio.Lock()
        self._surveyed_at = float("-inf")
        self._surveyed: StatusInputs | None = None
        self._status_lock = trio.Lock()
        self._cached_problems: tuple[float, str | None] = float("-inf"), None

    async def why_cluster_is_not_ok(self) -> str | None:
        """Return the cluster state and the names of the status sections with problems, or None if the state is `ok`.

        The descriptions of the problems are omitted, because they may contain bucket names, and the request is
        unauthenticated.
        """
        async with self._status_lock:
            if trio.current_time() > self._cached_problems[0] + CACHE_S:
                facts = await self._status.read()
                subjects = ", ".join(dict.fromkeys(one.subject for one in facts.findings if one.is_problem))
                self._cached_problems = trio.current_time(), f"{facts.state}: {subjects}" if subjects else None
            return self._cached_problems[1]

    async def can_host_stop_safely(self) -> bool:
        """Return whether this host can be stopped without affecting clients or endangering data."""
        survey = await self._collect_fresh_node_states()
        host = survey.facts.own_host
        return host is not None and not stopping.why_host_is_needed(survey, host)

    async def why_host_is_not_caught_up(self) -> str | None:
        """Return the reason why this host must not count as ready yet although it can serve, or None.

        During a rolling restart, Kubernetes stops the next pod when all others are ready. So the restarted host stays
        unready until the cluster has recovered from its absence. A host that has caught up once always passes, or else
        a later failure would take two hosts out of service.
        """
        if self._status.has_recovered_since_start:
            return None
        if os.path.exists(self._joining):  # noqa: ASYNC240 - the directory is cached, so this does not block
            return "this host is joining the cluster"
        # On a timeout the check passes: one hanging host must not make all others unready.
        with trio.move_on_after(CAUGHT_UP_TIMEOUT_S):
            survey = await self._collect_fresh_node_states()
            if (host := survey.facts.own_host) is None:
                return "no disk of this host responds"
            if (reason := stopping.why_cluster_has_not_recovered(survey, host)) and stopping.is_last_host_started(
                survey, host
            ):
                return reason
        return None

    async def _collect_fresh_node_states(self) -> StatusInputs:
        """Collect the state of all nodes. The collection starts after this method is called, because older data may
        miss a host that has just stopped.

        Concurrent callers share one collection.
        """
        called_at = trio.current_time()
        async with self._survey_lock:
            if self._surveyed is None or self._surveyed_at <= called_at:
                await trio.sleep_until(self._surveyed_at + CACHE_S)
                self._surveyed, self._surveyed_at = None, trio.current_time()
                self._surveyed = await self._status.collect_inputs_for_host_stop()
            return self._surveyed
