"""Mutants (planted bugs) of the rules by which garbage collection keeps up with deletions. The scenarios of
`chaos.sim.garbage` must find them."""

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
import trio

from api.steward import garbage_collector, garbage_queues
from api.steward.garbage_collector import GarbageCollector
from api.steward.garbage_queues import DeletionQueues, SkippedGarbage
from api.steward.garbage_round import GarbageRound, Throttle
from api.steward.orphans import OrphanSweep
from chaos.sim.garbage import overwrites, scenarios
from chaos.sim.mutants.mutant import FaultyFunction, mutant
from chunkd.store.seen_revisions import SHARDS, RevisionShard
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.chunks import MarkGarbage
from metaraft.state import chunks

_SOURCE = "garbage collection"
_TWO_HOURS = partial(overwrites.simulate, seconds=7200, horizon_s=3600, shards=1)


def _scenario_mutant(
    scenario: scenarios.Scenario, name: str, owner: Any, attribute: str
) -> Callable[[FaultyFunction], FaultyFunction]:
    return mutant(name, owner, attribute, _SOURCE, simulator=partial(scenarios.simulate, scenario=scenario))


@mutant("forgets the newest puts", RevisionShard, "record", _SOURCE, simulator=_TWO_HOURS)
def _(original: Any, self: RevisionShard, prefix: bytes, seen: int) -> None:
    """after a million puts, a daemon forgets all acknowledgements and treats every chunk as recently written"""
    original(self, prefix, seen)
    if len(self.revisions) > 1_000_000 // SHARDS:
        self.drop_oldest_entries(len(self.revisions))


@_scenario_mutant(scenarios.check_late_deletion, "forgets without a floor", RevisionShard, "drop_oldest_entries")
def _(_: Any, self: RevisionShard, count: int) -> None:
    """a daemon forgets old acknowledged puts without raising the revision that it assumes for unknown chunks"""
    self._remove(0, count)


@_scenario_mutant(scenarios.check_late_deletion, "shares the last revision", RevisionShard, "record")
def _(original: Any, self: RevisionShard, prefix: bytes, seen: int) -> None:
    """chunks with the same id prefix share the last acknowledged revision, instead of the highest"""
    if (index := self._index_of(prefix)) is not None:
        self._remove(index, index + 1)
    original(self, prefix, seen)


@_scenario_mutant(scenarios.check_late_deletion, "drops a batch unchecked", chunks, "_remove_disks_from_chunk_row")
def _(original: Any, counters: Any, space: int, dropped: Any, _horizon: int) -> Any:
    """`DropGarbage` removes disks from the metadata of a chunk that was referenced again"""
    return original(counters, space, dropped, None)


@_scenario_mutant(
    scenarios.check_reuse_of_queued_garbage, "deletes under the newest horizon", garbage_queues, "next_deletion_batch"
)
def _(original: Any, queue: Any) -> Any:
    """a queued replica is deleted with a later garbage collection horizon than it was marked with"""
    return max(mark.horizon for mark in queue.values()), original(queue)[1]


@_scenario_mutant(
    scenarios.check_acknowledgements_expire,
    "sends the horizon only with garbage",
    garbage_collector,
    "send_gc_horizon_to_daemons",
)
async def _(*_: Any) -> None:
    """a daemon that has no garbage never drops its records of old acknowledged puts from memory"""


@_scenario_mutant(
    scenarios.check_paused_cluster_deletes_nothing,
    "sends no horizon in the pause",
    GarbageCollector,
    "step_while_paused",
)
async def _(*_: Any) -> None:
    """the daemons of a paused cluster never drop their records of old acknowledged puts from memory"""


@_scenario_mutant(scenarios.check_horizon_during_slow_marking, "holds the horizon while marking", MetaCalls, "commit")
async def _(original: Any, self: MetaCalls, command: Any) -> Any:
    """the garbage collection horizon stops advancing during a large backlog"""
    only_raises = isinstance(command, MarkGarbage) and command.limit == 1
    return await original(self, msgspec.structs.replace(command, horizon=0) if only_raises else command)


@_scenario_mutant(
    scenarios.check_slow_disk_delays_no_others, "waits for the slowest disk", DeletionQueues, "needs_more_garbage"
)
def _(original: Any, self: DeletionQueues, disks: set[bytes]) -> bool:
    """the steward marks more garbage only when the deletion queues of all disks are running low"""
    return all(original(self, {disk_id}) for disk_id in disks)


@_scenario_mutant(
    scenarios.check_slow_disk_delays_no_others, "works in turns", GarbageCollector, "_run_tasks_for_one_period"
)
async def _(original: Any, self: GarbageCollector, round_: GarbageRound, queues: DeletionQueues) -> bool:
    """lowering reference counts and marking garbage wait until all deletions have finished"""
    await original(self, round_, queues)
    await round_.wait_until(lambda: not round_.running)
    return True


@_scenario_mutant(
    scenarios.check_slow_disk_delays_no_others, "forgets skipped replicas", DeletionQueues, "_skip_replica"
)
def _(*_: Any) -> None:
    """garbage that did not fit into a deletion queue is not marked again"""


@_scenario_mutant(scenarios.check_deletion_backlog, "rests despite a backlog", Throttle, "pause_after_step")
async def _(_: Any, _self: Throttle, work_s: float) -> None:
    """the collector always pauses three times as long as it worked, even with a backlog"""
    await trio.sleep(3 * work_s)


@_scenario_mutant(scenarios.check_garbage_on_offline_disk, "keeps no cursor", garbage_collector, "mark_garbage_cursor")
def _(*_: Any) -> bytes:
    """every round marks the garbage of a disk that is down again"""
    return b""


@_scenario_mutant(
    scenarios.check_garbage_on_offline_disk, "ignores a returning disk", GarbageCollector, "_unusable_disks"
)
def _(_: Any, self: GarbageCollector, _queues: DeletionQueues) -> set[bytes]:
    """the garbage of a disk is not marked again when the disk returns"""
    return self._registered


@_scenario_mutant(
    scenarios.check_backup_delays_deletion, "passes a backup's hold", GarbageCollector, "_revisions_retained_by_backups"
)
async def _(*_: Any) -> list[int]:
    """the collector's cursor skips garbage that a running backup still holds"""
    return []


@_scenario_mutant(
    scenarios.check_daemon_restart, "forgets refused deletions", SkippedGarbage, "record_refused_deletion"
)
def _(*_: Any) -> None:
    """a deletion that a daemon has refused is never retried with a later horizon"""


@_scenario_mutant(
    scenarios.check_late_acknowledgement,
    "never marks all garbage",
    GarbageCollector,
    "_maybe_schedule_marking_all_garbage",
)
async def _(*_: Any) -> None:
    """the collector's cursor does not return to the start once an hour"""


@_scenario_mutant(
    scenarios.check_surplus_replicas, "forgets dropped replicas", OrphanSweep, "schedule_replica_deletion"
)
def _(*_: Any) -> None:
    """replicas that repair has dropped are not deleted until the next sweep for orphans"""
