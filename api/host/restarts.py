"""Waits until the API processes and stewards of all hosts use changed settings (`api.steward.host_sync.restarts`).

A process counts only if it has confirmed that its settings are current after its host received the change. So the wait
is also correct if a host already had the value, or if the restarts for an earlier change are still in progress.
"""

import time

import trio

from api.client.terminal import print_message
from api.core.data.nodes import Nodes
from api.core.data.worker_reports import ClusterWorkerStates, read_workers
from api.host.session import run_with_cluster
from api.steward.host_sync.restart_order import ROUND_S, STALLED_S
from cluster.config import Config
from cluster.errors import OutcomeUnknown
from cluster.local.hints import status_command
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.process import read_pid
from metaraft.protocol.client import MetaClient


class RestartWaiter:
    """Waits for the API processes and stewards to apply a change of settings.

    Create it before the change: it records which processes are running, because a process is not visible while it
    restarts.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        run = config.path(config.run)
        names = [node.name for node in config.api] + [node.name for node in config.steward]
        self._running = {name for name in names if read_pid(run / f"{name}.pid")}
        if is_reachable_by_other_hosts(config):
            self._running |= run_with_cluster(
                config, lambda _meta, nodes: read_workers(nodes, is_command=True)
            ).phases.keys()

    def wait(self, *, without: set[str]) -> None:
        """Wait until all processes except those in `without` use the change, and print the names of any that cannot
        confirm it.

        Raises OutcomeUnknown (RestartsStalled) if the restarts make no progress.
        """
        self._running -= without
        if not self._running:
            print_message("each process will use the change after its next start")
            return
        print_message("waiting until the API processes use the change; they restart one after another if they must")
        found = run_with_cluster(self._config, self._poll_until_settings_applied)
        if found.unsupervised:
            print_message(
                f"the change is not yet in use by {', '.join(sorted(found.unsupervised))}: restart them yourself, "
                "because `trilith up` did not start them"
            )

    async def _poll_until_settings_applied(self, _meta: MetaClient, nodes: Nodes) -> ClusterWorkerStates:
        began = trio.current_time()
        deadline, done = began + STALLED_S, set[str]()
        while True:
            found = await read_workers(nodes, is_command=True)
            # Recompute the time of the change on each poll, in case the wall clock is adjusted.
            changed_at = time.time() - (trio.current_time() - began)
            awaited = self._running | found.settings_checked_at.keys()
            settled = {name for name in awaited if _is_done_restarting(found, name, changed_at)}
            if settled == awaited:
                return found
            if settled - done:
                deadline, done = trio.current_time() + STALLED_S, done | settled
            if trio.current_time() > deadline:
                raise OutcomeUnknown(
                    "RestartsStalled",
                    f"the change is stored, but after {STALLED_S:.0f} s it is not in use by "
                    f"{', '.join(sorted(awaited - settled))}; {status_command(self._config.base)} shows why",
                )
            await trio.sleep(ROUND_S)


def _is_done_restarting(found: ClusterWorkerStates, name: str, changed_at: float) -> bool:
    """Return whether there is no need to wait for a process any longer.

    That is the case if the process is serving, and either uses the change or cannot restart automatically.
    """
    is_current = found.settings_checked_at.get(name, 0.0) >= changed_at
    return found.phases.get(name) == "serving" and (is_current or name in found.unsupervised)
