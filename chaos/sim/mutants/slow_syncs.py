"""Mutants of the rules by which members wait for each other's slow disks."""

from functools import partial
from typing import Any

from pysyncobj.node import Node

from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_slow_syncs import simulate_slow_syncs
from metaraft.raft.core import RaftCore
from metaraft.raft.elections import LEADER
from metaraft.raft.engine import RaftEngine
from metaraft.raft.messages import SlowSync

_mutant = partial(mutant, source="slow syncs", simulator=simulate_slow_syncs)


@_mutant("deposes a slow leader", RaftEngine, "_on_slow_sync")
def _(original: Any, member: RaftEngine, node: Node, message: SlowSync) -> None:
    """a follower starts an election instead of waiting for its leader's slow disk sync"""
    if message.leader != node.id:
        original(member, node, message)


@_mutant("gives up on slow followers", RaftEngine, "_on_slow_sync")
def _(original: Any, member: RaftEngine, node: Node, message: SlowSync) -> None:
    """a leader steps down while its followers are in a slow disk sync"""
    if member.state != LEADER:
        original(member, node, message)


@_mutant("gives up on slow voters", RaftEngine, "_on_slow_sync")
def _(original: Any, member: RaftEngine, node: Node, message: SlowSync) -> None:
    """a member starts the next election while the other members are still syncing their votes"""
    if message.leader is not None:
        original(member, node, message)


@_mutant("blames others for its sync", RaftEngine, "postpone_timers")
def _(_original: Any, _member: RaftEngine, _seconds: float) -> None:
    """the timers of a member keep running while it waits for its own disk"""


@_mutant("waits for a hanging disk", RaftCore, "build_slow_sync_keepalives")
def _(original: Any, core: RaftCore, _waited_s: float) -> Any:
    """a leader whose disk hangs keeps its followers waiting forever"""
    return original(core, 0.0)


@_mutant("counts a running sync", RaftEngine, "_on_slow_sync")
def _(original: Any, member: RaftEngine, node: Node, message: SlowSync) -> None:
    """a leader treats a follower's slow-sync heartbeat as an acknowledgement of its entries"""
    original(member, node, message)
    if member.state == LEADER:
        member.peers[node.id].match = member.peers[node.id].next - 1
