"""`trilith chaos demo`: runs the kills of `chaos.faults.kills` with a timeline and a verdict for people.

The clients write to a versioned bucket, so that each acknowledged write can be read back at the end.

A write counts as lost unless its version returns exactly its bytes, or its delete marker.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import trio

from chaos.faults import kills
from chaos.faults.harness import Harness, RunLength, run_fault_rounds, running_harness
from chaos.harness.local_cluster import LocalCluster
from chaos.load.history import History, Operation
from chaos.load.linearizability import Verdict, check_key_history
from chaos.load.read_back import find_lost_writes
from cluster.text import plural_with_commas as counted
from trilith._client.http import HttpClient
from trilith._client.paths import bucket_path

_CLIENTS = 8
_INTERVAL_S = 0.02  # limits the load, and thus the disk space, on a fast machine
_PAUSE_S = 1.5  # before each kill, so that a person can follow the timeline
_EXAMPLES_MAX = 3
_EXAMPLE_CHARACTERS_MAX = 100

_ROLES = {
    "leader": "the leader of the metadata members",
    "follower": "a metadata member that is not the leader",
    "chunkd": "a chunk daemon",
    "api": "an API process",
}


@dataclass(frozen=True)
class DemoResult:
    """What the clients of a run observed.

    `lost` has the reason for each acknowledged write that could not be read back, and `keys` has the result of the
    linearizability check for each key.
    """

    kill_count: int
    history: History
    lost: dict[Operation, str]
    keys: dict[str, Verdict]

    @property
    def passed(self) -> bool:
        """Whether the cluster kept all its guarantees."""
        return not (self.lost or self.history.violations or set(self.keys.values()) - {"linearizable"})


async def run(folder: Path, *, minutes: float, seed: int, say: Callable[[str], None]) -> DemoResult:
    """Kill processes of a new cluster in `folder` for `minutes`, and each kind of process at least once. Pass each line
    of the timeline to `say` when it happens."""
    began, kill_count = trio.current_time(), 0

    def tell(text: str) -> None:
        say(f"{trio.current_time() - began:5.1f} s  {text}")

    def report(event: kills.KillEvent) -> None:
        nonlocal kill_count
        kill_count += isinstance(event, kills.Killed)
        tell(_describe_event(event, harness.load.progress.acknowledged_write_count))

    async def inject(number: int) -> float | None:
        await trio.sleep(_PAUSE_S)
        return await kills.inject_kill(harness, report, number)

    tell(f"starting a temporary cluster in {folder.parent} (seed {seed})")
    cluster = LocalCluster(folder, "--apis", "2")
    async with running_harness(
        cluster, "kill", "each", seed=seed, clients=_CLIENTS, interval_s=_INTERVAL_S, say=tell
    ) as harness:
        load, config = harness.load, cluster.config
        await trio.to_thread.run_sync(_enable_versioning, harness)
        tell(
            f"{len(config.member)} metadata members, {len(config.chunkd)} chunk daemons"
            f" and {len(config.api)} API processes are running"
        )
        tell(f"{_CLIENTS} clients start to put, get, list and delete objects in a versioned bucket")
        await run_fault_rounds(harness, RunLength(minutes=minutes, faults_min=len(kills.KINDS)), inject)
        tell(f"reading back all {counted(load.progress.acknowledged_write_count, 'acknowledged write')}")
        lost = await find_lost_writes(load, cluster.access())
        tell("stopping the cluster")
    keys = {key: check_key_history(operations) for key, operations in load.history.operations.items()}
    return DemoResult(kill_count, load.history, lost, keys)


def _enable_versioning(harness: Harness[LocalCluster]) -> None:
    with HttpClient(harness.cluster.access()) as client:
        client.send_json("PUT", f"{bucket_path(harness.load.bucket)}/versioning", {"versioning": "enabled"})


def _describe_event(event: kills.KillEvent, acknowledged: int) -> str:
    match event:
        case kills.Killed(kind="all"):
            return f"kill -9 all {len(event.victims)} of the cluster's nodes together"
        case kills.Killed():
            return f"kill -9 {event.victims[0]}, {_ROLES[event.kind]}"
        case kills.WritesResumed():
            return f"  a new write is acknowledged {event.silence_s:.2f} s after the kill"
        case kills.Recovered():
            back = f"{event.victims[0]} is" if len(event.victims) == 1 else "all nodes are"
            return f"  {back} restarted; the leader is {event.leader}; {counted(acknowledged, 'write')} so far"


def format_verdict(result: DemoResult) -> str:
    """Format the result in a few lines, with some examples of each kind of failure."""
    history = result.history
    writes = Counter(write.kind for write in history.acknowledged_writes())
    acknowledged, read_back = counted(writes.total(), "write"), writes.total() - len(result.lost)
    operations = sum(map(len, history.operations.values()))
    bad_keys = [f"{key}: {verdict}" for key, verdict in result.keys.items() if verdict != "linearizable"]
    keys = counted(len(result.keys), "key")
    if bad_keys:
        answer = "NO" if "violated" in result.keys.values() else "UNKNOWN"
        order = f"{answer}: no valid order was found for the operations on {len(bad_keys):,} of {keys}"
    else:
        answer = "yes, apart from the violations below" if history.violations else "yes"
        order = f"{answer} ({operations:,} reads and writes of {keys})"
    lines = [
        f"Acknowledged  {acknowledged} ({counted(writes['put'], 'put')}, {counted(writes['delete'], 'delete')})",
        f"Read back     {read_back:,} of them, each by its version id; puts are compared byte for byte",
        f"Lost          {len(result.lost):,}",
        *_examples([f"{write.kind} {write.key}: {reason}" for write, reason in result.lost.items()]),
        f"Linearizable  {order}",
        *_examples(bad_keys),
    ]
    if history.violations:
        lines += [f"Violations    {len(history.violations):,}", *_examples(history.violations)]
    kill_count = counted(result.kill_count, "kill")
    if result.passed:
        conclusion = f"PASSED: no acknowledged write was lost in {kill_count}, and the history is linearizable."
    elif result.lost:
        conclusion = f"FAILED: {counted(len(result.lost), 'acknowledged write')} could not be read back."
    else:
        conclusion = "FAILED: every acknowledged write was read back, but another check failed."
    return "\n".join([*lines, "", conclusion])


def _examples(texts: Sequence[str]) -> list[str]:
    shown = [text[:_EXAMPLE_CHARACTERS_MAX] for text in texts[:_EXAMPLES_MAX]]
    if rest := len(texts) - len(shown):
        shown.append(f"and {rest:,} more")
    return [f"{'':16}{text}" for text in shown]
