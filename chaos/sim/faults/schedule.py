"""Random faults for the Raft simulator. The seed decides which kinds of faults occur, when each is injected, and how
long it lasts.

The simulator is harsher than reality in these ways:

* `leader_fallback_s` is 2 seconds instead of 1, because no guarantee may depend on a leader stepping down in time.
* Some seeds make the election timeouts nearly equal, so that elections collide.
* A process that makes a direct read may be paused between any two steps, and it accepts the members' notices (their
  published term and pending writes) regardless of their age. This shows that no result depends on a clock.
"""

from collections.abc import Callable, Sequence

from chaos.sim.cluster.cluster import Cluster
from chaos.sim.cluster.environment import TAIL_BYTES_MAX
from chaos.sim.cluster.member import RESTART_S, SYNC_CALLS, Member
from chaos.sim.cluster.process import Process
from chaos.sim.faults.figure_eight import FigureEight
from chaos.sim.faults.late_answers import LateAnswers
from chaos.sim.faults.late_snapshot import LateSnapshot
from chaos.sim.faults.reelection import Reelection
from chaos.sim.faults.scenario import Scenario
from chaos.sim.faults.slow_leader import SlowLeader
from chaos.sim.faults.stale_reads import StaleReads

KINDS_MAX = 8
"""The maximum number of fault kinds in one seed. It is small so that each kind occurs often enough for two faults of
that kind to overlap."""

LEADER_CHANCE = 0.3
"""The probability that a fault is aimed at the leader."""

FAULT_S = 1.5
"""The mean duration of an injected fault. It is close to the Raft election timeouts."""

AWAY_S = 2.0
"""The minimum time for which the "long absence" fault cuts off a member. It covers a log compaction, which happens once
a second."""

SCENARIO_S_MAX = 20.0
"""How long a scenario may continue after fault injection stops. A scenario has a few steps of at most a few seconds
each."""

type Inject = Callable[[RaftFaultInjector], bool]
"""A function that injects one fault. It returns False if the fault is not possible in the current state."""

KINDS: dict[str, Inject] = {}
"""The function that injects each kind of fault, by the name under which the report counts it."""

ELECTION_KINDS: set[str] = set()
"""The kinds of faults that cause elections. A seed whose timings make elections collide uses only these kinds."""

SCENARIOS = ("re-elected leader", "replaced entry", "late answers", "stale reads", "late snapshot", "slow leader")
"""The fault kinds that are scripted scenarios. A scripted seed uses only these, so that no other fault disturbs
them."""

MULTI_MEMBER_KINDS = frozenset({"partition", "long absence"})
"""The kinds of faults that need more than one member."""


def fault_kind(name: str, *, elections: bool = False) -> Callable[[Inject], Inject]:
    """Return a decorator that registers a kind of fault. The order of registration determines which faults a seed
    picks."""

    def register(inject: Inject) -> Inject:
        KINDS[name] = inject
        if elections:
            ELECTION_KINDS.add(name)
        return inject

    return register


class RaftFaultInjector:
    """Injects random faults into one simulated cluster. The seed picks a few kinds of faults."""

    def __init__(self, cluster: Cluster, scenarios: Sequence[str] = SCENARIOS) -> None:
        """Pick the kinds of faults for this seed. A cluster that is configured for scripted scenarios gets only the
        kinds in `scenarios`."""
        self.cluster = cluster
        self.world = cluster.world
        self.network = cluster.network
        self.is_injecting = False
        draw = self.world.random
        kinds = list(KINDS)
        if len(cluster.slots) == 1:
            kinds = [kind for kind in kinds if kind not in MULTI_MEMBER_KINDS]
        if cluster.colliding:
            kinds = [kind for kind in kinds if kind in ELECTION_KINDS]
        self._kinds = draw.sample(kinds, draw.randint(1, min(len(kinds), KINDS_MAX)))
        if cluster.scripted:
            self._kinds = list(scenarios)
        self._pause_s = draw.choice((0.2, 0.6, 1.5))
        self._partitions = 0
        self._scenario: Scenario | None = None

    def start_injecting_faults(self) -> None:
        """Start injecting faults."""
        self.is_injecting = True
        self._inject_next_fault()

    def stop_injecting_faults(self) -> None:
        """Stop injecting faults. Active faults stay in effect until the cluster is healed.

        A scripted cluster keeps running until its current scenario has finished. Otherwise the longest scenarios would
        hardly ever reach their goal.
        """
        self.is_injecting = False
        if self.cluster.scripted:
            self.cluster.run_until(SCENARIO_S_MAX, lambda: self._scenario is None)
        if self._scenario is not None:
            self._scenario.abandoned = True

    def _inject_next_fault(self) -> None:
        if not self.is_injecting:
            return
        kind = self.world.random.choice(self._kinds)
        if KINDS[kind](self):
            self.cluster.count(f"fault: {kind}")
        self.world.schedule(self.world.random_delay(self._pause_s), self._inject_next_fault)

    def _random_member(self) -> Member[Process]:
        """Return a random member, with a bias towards the leader if there is one."""
        leader = self.cluster.newest_leader()
        if leader is not None and self.world.chance(LEADER_CHANCE):
            return self.cluster.members[leader]
        return self.cluster.members[self.world.random.choice(self.cluster.slots)]

    def _random_hosts(self) -> tuple[int, int]:
        """Return two different random hosts, at least one of which is a metadata member."""
        one = self._random_member().slot
        other = self.world.random.choice([host for host in self._hosts() if host != one])
        return (one, other) if self.world.chance(0.5) else (other, one)

    def _hosts(self) -> list[int]:
        return [*self.cluster.slots, *(client.host for client in self.cluster.clients)]

    def _schedule_after_random_delay(self, mean_s: float, what: Callable[..., None], *arguments: object) -> None:
        self.world.schedule(self.world.random_delay(mean_s), what, *arguments)

    def _trace(self, what: str, *arguments: object) -> None:
        self.world.trace("--", what, *arguments)

    # ---- processes and machines

    @fault_kind("kill", elections=True)
    def kill(self) -> bool:
        """Kill a random member's process, as `kill -9` does. Its machine keeps running."""
        return self._kill_member(self._random_member(), power_cut=False)

    @fault_kind("power cut", elections=True)
    def cut_power(self) -> bool:
        """Cut the power of a random member's machine."""
        return self._kill_member(self._random_member(), power_cut=True)

    @fault_kind("kill all")
    def kill_all_members(self) -> bool:
        """Kill all members at the same time, either with `kill -9` or with power cuts."""
        power_cut = self.world.chance(0.6)
        ended = [self._kill_member(member, power_cut=power_cut) for member in self.cluster.members.values()]
        return any(ended)

    def _kill_member(self, member: Member[Process], *, power_cut: bool) -> bool:
        if member.process is None:
            return False
        member.kill(power_cut=power_cut)
        self._schedule_after_random_delay(RESTART_S, self._start_member_if_injecting_faults, member)
        return True

    @fault_kind("die soon")
    def schedule_member_crash(self) -> bool:
        """Schedule a random member to crash at one of the next crash points (places in the code where a crash can be
        injected) that it passes."""
        member = self._random_member()
        if member.process is None or member.crash_after is not None:
            return False
        member.crash_after = self.world.random.randint(1, 60)
        member.power_fails = self.world.chance(0.6)
        return True

    @fault_kind("power cut in a sync", elections=True)
    def cut_power_during_sync(self) -> bool:
        """Cut the power of a random member during its next disk sync. A busy member spends most of its time in
        syncs."""
        return self._crash_during_sync(self._random_member(), power_cut=True)

    @fault_kind("kill in a sync", elections=True)
    def kill_during_sync(self) -> bool:
        """Kill a random member during its next sync, and cut its power during the first sync after its restart.

        By then, the restarted process has read unsynced data from the page cache, and the power cut may lose that data.
        """
        return self._crash_during_sync(self._random_member(), power_cut=False)

    def _crash_during_sync(self, member: Member[Process], *, power_cut: bool) -> bool:
        if member.process is None or member.crash_after is not None:
            return False
        member.sync_crash_after = self.world.random.choice(SYNC_CALLS)
        member.power_fails, member.power_fails_next = power_cut, not power_cut
        return True

    @fault_kind("die starting")
    def crash_during_startup(self) -> bool:
        """Start a stopped member, and make it crash while it opens its journal."""
        member = self._random_member()
        if member.process is not None:
            return False
        member.crash_after = self.world.random.randint(1, 12)
        member.power_fails = self.world.chance(0.6)
        member.start()
        return True

    @fault_kind("start")
    def start_member_early(self) -> bool:
        """Start a stopped member earlier than its supervisor would."""
        member = self._random_member()
        if member.process is not None:
            return False
        member.start()
        return True

    def _start_member_if_injecting_faults(self, member: Member[Process]) -> None:
        if self.is_injecting:
            member.start()

    @fault_kind("pause", elections=True)
    def pause(self) -> bool:
        """Pause a random member's process for a while, as SIGSTOP and SIGCONT do."""
        member = self._random_member()
        if member.process is None or member.paused:
            return False
        self._trace("{} is paused", member.name)
        member.paused = True
        self._schedule_after_random_delay(FAULT_S, member.resume)
        return True

    # ---- network

    @fault_kind("close one way", elections=True)
    def block_link_one_way(self) -> bool:
        """Block the traffic in one direction between two random hosts for a while."""
        return self._block_link(*self._random_hosts(), immediately=self.world.chance(0.5))

    def _block_link(self, sender: int, to: int, *, immediately: bool) -> bool:
        self._trace("traffic from host {} to host {} is blocked", sender, to)
        self.network.close(sender, to, immediately=immediately)
        self._schedule_after_random_delay(FAULT_S, self.network.open, sender, to)
        return True

    @fault_kind("close both ways", elections=True)
    def block_link_both_ways(self) -> bool:
        """Block the traffic between two random hosts for a while. If both are members, this is a partial network
        partition."""
        one, other = self._random_hosts()
        at_once = self.world.chance(0.5)
        return self._block_link(one, other, immediately=at_once) and self._block_link(other, one, immediately=at_once)

    @fault_kind("partition", elections=True)
    def partition(self) -> bool:
        """Cut off some members, often only the leader, from the other members. Some clients may be cut off with
        them."""
        draw = self.world.random
        slots = self.cluster.slots
        leader = self.cluster.newest_leader()
        alone = self.world.chance(0.5)
        aside = {leader} if alone and leader else set(draw.sample(slots, draw.randint(1, len(slots) // 2)))
        aside |= {client.host for client in self.cluster.clients if self.world.chance(0.4)}
        at_once = self.world.chance(0.6)
        self._heal_partition(self._partitions)
        self._trace("hosts {} are cut off from the others", sorted(aside))
        for sender in self._hosts():
            for to in self._hosts():
                if (sender in aside) != (to in aside):
                    self.network.close(sender, to, immediately=at_once)
        self.world.schedule(0.5 + self.world.random_delay(FAULT_S), self._heal_partition, self._partitions)
        return True

    def _heal_partition(self, partition: int) -> None:
        """Heal the partition with this number if it is still the current one.

        Only one partition is active at a time, because otherwise no majority would be left.
        """
        if partition == self._partitions:
            self._partitions += 1
            self.network.open_all_links()

    @fault_kind("long absence")
    def isolate_member_for_long_time(self) -> bool:
        """Cut off a member for so long that the other members may drop the log entries that it needs."""
        away = self._random_member().slot
        away_s = AWAY_S + self.world.random_delay(FAULT_S)
        self._trace("S{} is cut off for a long time", away)
        for host in self._hosts():
            for sender, to in ((host, away), (away, host)) if host != away else ():
                self.network.close(sender, to, immediately=True)
                self.world.schedule(away_s, self.network.open, sender, to)
        return True

    # ---- scripted scenarios, each described in its own module

    @fault_kind("re-elected leader", elections=True)
    def start_reelection_scenario(self) -> bool:
        return self._start_scenario(Reelection)

    @fault_kind("replaced entry", elections=True)
    def start_figure_eight_scenario(self) -> bool:
        return self._start_scenario(FigureEight)

    @fault_kind("late answers", elections=True)
    def start_late_answers_scenario(self) -> bool:
        return self._start_scenario(LateAnswers)

    @fault_kind("stale reads", elections=True)
    def start_stale_reads_scenario(self) -> bool:
        return self._start_scenario(StaleReads)

    @fault_kind("late snapshot", elections=True)
    def start_late_snapshot_scenario(self) -> bool:
        leader = self.cluster.newest_leader()
        if leader is None or self.cluster.allowances[leader].tail == TAIL_BYTES_MAX:
            return False
        return self._start_scenario(LateSnapshot)

    @fault_kind("slow leader")
    def start_slow_leader_scenario(self) -> bool:
        return self._start_scenario(SlowLeader)

    def _start_scenario(self, scenario: type[Scenario]) -> bool:
        leader = self.cluster.newest_leader()
        if leader is None or len(self.cluster.slots) < scenario.slots_min or self._scenario is not None:
            return False
        self._heal_partition(self._partitions)
        self._trace("scenario {} begins against S{}", scenario.__name__, leader)
        self._scenario = scenario(self.cluster, leader, self._end_scenario)
        self._scenario.begin()
        return True

    def _end_scenario(self) -> None:
        self._trace("the scenario has ended")
        self._scenario = None
        self.network.open_all_links()

    # ---- links and connections

    @fault_kind("hold back", elections=True)
    def hold_back_frames(self) -> bool:
        """Hold back the frames in one direction for a while, and then deliver them together. The connection breaks only
        if the delay is long."""
        sender, to = self._random_hosts()
        self._trace("frames from host {} to {} are held back", sender, to)
        self.network.close(sender, to, immediately=False)
        self._schedule_after_random_delay(0.3, self.network.open, sender, to)
        return True

    @fault_kind("slow link")
    def change_link_speed(self) -> bool:
        """Give a random link new latency, jitter, loss and bandwidth, which may be better or worse than before."""
        link, draw = self.network.links[self._random_hosts()], self.world.random
        link.delay_s = draw.choice((0.0003, 0.005, 0.05, 0.3))
        link.jitter_s = draw.choice((0.0005, 0.01, 0.2))
        link.loss = draw.choice((0.0, 0.0, 0.02, 0.2))
        link.bytes_per_s = draw.choice((1e9, 1e9, 64 * 1024.0))
        return True

    @fault_kind("break connection")
    def break_connection(self) -> bool:
        """Break a random connection. Its frames in flight may arrive late."""
        channel = self.world.random.choice(self.network.channels) if self.network.channels else None
        if channel is None or channel.outgoing is None:
            return False
        self.network.break_connection(channel, "injected fault")
        return True

    @fault_kind("repeat frames", elections=True)
    def toggle_duplicate_frames(self) -> bool:
        """Randomly turn on or off the duplicate delivery of frames from broken connections."""
        self.network.duplicate_probability = self.world.random.choice((0.0, 0.3))
        return True

    # ---- disks

    @fault_kind("slow disk")
    def change_disk_sync_time(self) -> bool:
        """Give a random member's disk a new sync time, which may be slower or faster than before."""
        self._random_member().sync_s = self.world.random.choice((0.001, 0.001, 0.01, 0.1, 0.6))
        return True

    @fault_kind("failed fsync")
    def fail_fsync(self) -> bool:
        """Make the next fsync of a random member fail."""
        member = self._random_member()
        if member.process is None:
            return False
        member.fsyncs_fail = True
        self._schedule_after_random_delay(3 * FAULT_S, self._start_member_if_injecting_faults, member)
        return True

    @fault_kind("full disk")
    def fill_disk(self) -> bool:
        """Make a random member's disk full for a while."""
        member = self._random_member()
        self._trace("{}'s disk is full", member.name)
        member.full = True
        self._schedule_after_random_delay(FAULT_S, self._end_full_disk, member)
        return True

    def _end_full_disk(self, member: Member[Process]) -> None:
        member.full = False
        self._start_member_if_injecting_faults(member)

    @fault_kind("corruption")
    def corrupt_journal(self) -> bool:
        """Cut a member's power, and flip a bit in the synced part of its journal.

        The member must refuse to start until the disk is repaired, which here means that the bit flips back.
        """
        member = self._random_member()
        if member.process is None or member.flipped_bit is not None:
            return False
        ranges = member.process.journal.synced_ranges
        member.kill(power_cut=True)
        path, end = self.world.random.choice(ranges)
        if not member.disk.exists(path):
            return False
        member.flipped_bit = path, self.world.random.randrange(8 * end)
        self._trace("bit {1} of {0} flips on {2}", *member.flipped_bit, member.name)
        member.disk.flip_bit(*member.flipped_bit)
        self._schedule_after_random_delay(RESTART_S, self._start_member_if_injecting_faults, member)
        self._schedule_after_random_delay(2 * FAULT_S, self._undo_corruption, member)
        return True

    def _undo_corruption(self, member: Member[Process]) -> None:
        if self.is_injecting:
            member.undo_corruption_and_start()

    @fault_kind("short of space")
    def run_low_on_space(self) -> bool:
        """Make the drives of one or two members low on space, or full, for a while."""
        for slot in (self._random_member().slot, self._random_member().slot):
            self.cluster.low_on_space[slot] = self.world.chance(0.5)
            self._schedule_after_random_delay(FAULT_S, self._end_low_space, slot)
        return True

    def _end_low_space(self, slot: int) -> None:
        self.cluster.low_on_space.pop(slot, None)

    # ---- clocks and clients

    @fault_kind("clock jump")
    def jump_clock(self) -> bool:
        """Make a random member's wall clock jump forwards or backwards."""
        member = self._random_member()
        member.wall_offset_ms = self.world.random.choice((0, 50, -50, 3_000, -3_000, 3_600_000, -3_600_000))
        self._trace("{}'s wall clock is {} ms ahead", member.name, member.wall_offset_ms)
        return True

    @fault_kind("paused client")
    def pause_client(self) -> bool:
        """Pause a random client for a while."""
        client = self.world.random.choice(self.cluster.clients)
        client.paused = True
        self._schedule_after_random_delay(2 * FAULT_S, client.resume)
        return True
