"""Makes the API processes of all hosts restart one at a time, each only when all others are healthy.

Each process publishes its phase in the report of its workers (`api.core.data.worker_reports`), so the ordering needs no
write and no quorum. A process first publishes that it is leaving, and then reads the phases again. So if two processes
leave at the same moment, at least one detects the other and waits.

A process that does not come back stops the restarts, so a bad setting takes down only one process. The others do not
wait for a process that was down before the change, or for a process whose entire host is down.
"""

from collections.abc import Collection, Mapping

import trio

from api.core.data.nodes import Nodes
from api.core.data.worker_reports import publish_workers, read_workers
from api.runtime.workers.states import Phase
from api.steward.host_sync.registration import own_peer_check
from cluster.config import Config

CHANGE_DETECTION_WAIT_S = 10.0
"""How long a rolling restart waits, before the first process restarts, for all API processes to detect the changed
settings, which takes them about four seconds. Only a process that has detected the change can notice that another one
fails to come back."""

HEALTHY_AFTER_S = 2.0
"""How long a restarted process serves before it counts as healthy, so that load balancers have time to use it again."""

STALLED_S = 120.0
"""A rolling restart counts as stalled if no process has become healthy for this long, which is several times the
duration of a slow restart."""

ROUND_S = 0.5


async def wait_for_restart_turn(config: Config, nodes: Nodes) -> None:
    """Wait until this API process may restart in the rolling restart of all API processes. A process that is not
    healthy itself does not wait for the other processes."""
    own, me = nodes.workers, nodes.me.name
    names = {entry.key.name for entry in own_peer_check(config).current_registry().active if entry.key.role == "api"}
    names = (names | {api.name for api in config.api}) - {me}
    if not names:
        return
    seen, unaware, hosted = set[str](), {*names}, _apis_on_live_hosts(nodes)
    gathered_at = trio.current_time() + CHANGE_DETECTION_WAIT_S
    served, advanced_at = set[str](), trio.current_time()
    while True:
        phases = {name: phase for name, phase in (await read_workers(nodes)).phases.items() if name in names}
        seen |= phases.keys()
        serving = {name for name, phase in phases.items() if phase == "serving"}
        unaware &= serving
        if serving - served:
            advanced_at = trio.current_time()
        served, own.restarts_stalled = serving, trio.current_time() >= advanced_at + STALLED_S
        is_late, lost = trio.current_time() >= gathered_at, hosted - _apis_on_live_hosts(nodes)
        is_clear = (is_late or not unaware) and _may_restart(me, phases, seen - lost)
        if (is_clear and own.phase == "leaving") or (is_late and own.phase == "starting"):
            return
        phase: Phase = "leaving" if is_clear else "waiting"
        if own.phase not in (phase, "starting"):
            own.phase = phase
            await publish_workers(nodes)
        await trio.sleep(ROUND_S)


def _may_restart(name: str, others: Mapping[str, Phase], expected: Collection[str]) -> bool:
    """Return whether the process `name` may restart: all `expected` processes are healthy, and none with an earlier
    name is waiting to restart. Does no I/O."""
    return all(others.get(one) == "serving" or (others.get(one) == "waiting" and one > name) for one in expected)


def _apis_on_live_hosts(nodes: Nodes) -> set[str]:
    """Return the names of the API processes on the hosts that have a responding disk."""
    statuses = (nodes.last_status(node) for node in nodes.responding_daemons())
    return {name for status in statuses if status is not None for name in status.pollers.apis}
