"""Waits until the API processes and stewards of all hosts use changed settings (`api.steward.host_sync.restarts`).

A process counts only if it has found its settings current after its host got the change. So the wait is also right if
a host had the value already, or if the restarts of an earlier change are still going on.
"""

import time

import trio

from api.client.terminal import say
from api.core.data.nodes import Nodes
from api.core.data.worker_reports import ClusterWorkers, read_workers
from api.host.session import operate
from api.steward.host_sync.restart_order import ROUND_S, STALLED_S
from cluster.config import Config
from cluster.errors import OutcomeUnknown
from cluster.local.hints import status
from cluster.local.hosts import is_open_to_hosts
from cluster.process import read_pid
from metaraft.protocol.client import MetaClient


class Restarts:
    """Create this before a change. It notes the processes that run, because each is absent during its restart."""

    def __init__(self, config: Config) -> None:
        self._config = config
        run = config.path(config.run)
        names = [node.name for node in config.api] + [node.name for node in config.steward]
        self._running = {name for name in names if read_pid(run / f"{name}.pid")}
        if is_open_to_hosts(config):
            self._running |= operate(config, lambda _meta, nodes: read_workers(nodes, is_command=True)).phases.keys()

    def wait(self, *, without: set[str]) -> None:
        """Wait for the processes, and name each one that cannot follow. Raises OutcomeUnknown (RestartsStalled)."""
        self._running -= without
        if not self._running:
            say("each process uses the change from its next start on")
            return
        say("waiting until the API processes use the change; they restart one after another if they must")
        found = operate(self._config, self._follow)
        if found.unsupervised:
            say(f"not yet in use by {', '.join(sorted(found.unsupervised))}: restart what `trilith up` has not started")
        if earlier := sorted(self._running - found.settings_checked_at.keys()):
            say(f"not confirmed by {', '.join(earlier)}: an earlier release does not report its restart")

    async def _follow(self, _meta: MetaClient, nodes: Nodes) -> ClusterWorkers:
        began = trio.current_time()
        deadline, done = began + STALLED_S, set[str]()
        while True:
            found = await read_workers(nodes, is_command=True)
            changed_at = time.time() - (trio.current_time() - began)  # the wall clock may have been set meanwhile
            awaited = self._running | found.settings_checked_at.keys()
            settled = {name for name in awaited if _is_settled(found, name, changed_at)}
            if settled == awaited:
                return found
            if settled - done:
                deadline, done = trio.current_time() + STALLED_S, done | settled
            if trio.current_time() > deadline:
                raise OutcomeUnknown(
                    "RestartsStalled",
                    f"the change is stored, but after {STALLED_S:.0f} s it is not in use by "
                    f"{', '.join(sorted(awaited - settled))}; {status(self._config.base)} shows why",
                )
            await trio.sleep(ROUND_S)


def _is_settled(found: ClusterWorkers, name: str, changed_at: float) -> bool:
    """Whether the wait for a process is over. It serves, and it either uses the change, or cannot restart or report by
    itself."""
    is_current = found.settings_checked_at.get(name, changed_at) >= changed_at
    return found.phases.get(name) == "serving" and (is_current or name in found.unsupervised)
