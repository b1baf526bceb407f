"""The invariants for a cluster of the unmodified PySyncObj library. They are the invariants of
`chaos.sim.oracle.invariants`, as far as the library promises them.

Here a violation does not stop the run. Each invariant is reported once, so that one violation does not hide another.

* Election safety, log matching, leader completeness and state machine safety, as in figure 3 of the Raft paper.
* In the end, each acknowledged command is in every member's state exactly once (no client sends a command twice).
* A read at a member that believes that it is the leader returns everything that was acknowledged or read before the
  read began. Reads at other members need not, because the library answers from the local state.
* After the last fault, all members eventually follow one leader and have the same state.
"""

from collections.abc import Sequence

from chaos.sim.cluster.world import World

type Entry = tuple[bytes, int, int]
"""A PySyncObj log entry: command, index and term."""


class PlainLibraryChecker:
    """Checks the Raft invariants across all PySyncObj members. `broken` has the violated invariants, in the order in
    which they were found."""

    def __init__(self, world: World) -> None:
        self.broken: dict[str, str] = {}
        self.acknowledged: set[int] = set()
        self._seen: set[int] = set()
        self._world = world
        self._leaders: dict[int, tuple[int, int]] = {}
        self._entries: dict[tuple[int, int], tuple[bytes, int | None]] = {}
        self._committed: dict[int, tuple[Entry, int]] = {}

    def record_violation(self, invariant: str, how: str, *arguments: object) -> None:
        """Record a violation, unless the same invariant was violated before."""
        if invariant not in self.broken:
            self.broken[invariant] = how.format(*arguments)
            self._world.trace("!!", "{}: {}", invariant, self.broken[invariant])

    def on_entry_added(self, entry: Entry, prev: Entry | None) -> None:
        """Check Raft's Log Matching property for an entry that a member has added to its log."""
        command, index, term = entry
        found = command, prev[2] if prev is not None else None
        known = self._entries.setdefault((index, term), found)
        if known[0] != command or (None not in (known[1], found[1]) and known[1] != found[1]):
            self.record_violation("log matching", "log entry {} of term {} differs between members", index, term)

    def on_entry_committed(self, slot: int, entry: Entry, term: int) -> None:
        """Check that an entry that a member considers committed equals the entry that other members committed at that
        index."""
        known, _ = self._committed.setdefault(entry[1], (entry, term))
        if known != entry:
            how = (
                "S{} committed an entry of term {} at index {}, but another member committed an entry of term {} there"
            )
            self.record_violation("state machine safety", how, slot, entry[2], entry[1], known[2])

    def on_member_is_leader(self, slot: int, pid: int, term: int, log: Sequence[Entry]) -> None:
        """Check Raft's Election Safety and Leader Completeness properties for a member that is the leader of `term`."""
        known = self._leaders.get(term)
        if known is None:
            self._leaders[term] = slot, pid
            self._check_leader_completeness(slot, term, log)
        elif known != (slot, pid):
            self.record_violation("election safety", "S{} and S{} both led term {}", known[0], slot, term)

    def _check_leader_completeness(self, slot: int, term: int, log: Sequence[Entry]) -> None:
        terms = {index: term for _, index, term in log}
        first = min(terms, default=1)
        for index, (entry, by) in self._committed.items():
            if by < term and index >= first and terms.get(index) != entry[2]:
                self.record_violation(
                    "leader completeness",
                    "S{} became the leader of term {} although it lacks the committed entry {}",
                    slot,
                    term,
                    index,
                )

    def on_command_applied(self, slot: int, values: Sequence[int], value: int) -> None:
        """Check that a member does not apply the same command twice."""
        if value in values:
            self.record_violation("applied once", "S{} applied the command {} twice", slot, value)

    def check_read(self, slot: int, values: Sequence[int]) -> None:
        """Check that an instantaneous read at a leader returns every value that was acknowledged or read before."""
        missing = (self.acknowledged | self._seen).difference(values)
        if missing:
            self.record_violation(
                "linearizable reads",
                "a read at leader S{} does not return the value {}, which was already acknowledged or read",
                slot,
                min(missing),
            )
        self._seen.update(values)

    def check_final_states(self, states: Sequence[Sequence[int]]) -> None:
        """Check that the final state of every member contains all acknowledged commands."""
        for state in states:
            lost = self.acknowledged.difference(state)
            if lost:
                self.record_violation(
                    "acknowledged lost", "{} acknowledged commands are lost, among them {}", len(lost), min(lost)
                )
