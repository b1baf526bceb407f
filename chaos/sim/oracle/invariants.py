"""Invariants of the whole cluster, checked at every step with a view of all members at once.

* Election safety: at most one leader in a term. Log matching: entries with the same index and term are equal, and so
  are those before them. Leader completeness: a leader has everything that was committed in earlier terms. State machine
  safety: no two members execute different entries at one index, or get other results or another set hash there. (Ongaro
  and Ousterhout, 2014, figure 3.)
* A majority voted for each leader. What a leader counts as replicated is on its follower's disk; what it calls
  committed is on the disks of a majority. What a member's messages promised outlives its crashes.
* Each command takes effect once, at one place in the log, and its result is the model's at that place. A client that
  got a result got that one; a client that got an error other than 'outcome unknown' sees its command never take effect.
* A read returns the model's answer at some index: not before any index that the end of an earlier call showed, and not
  beyond what is committed. The lowest such index is taken, which restricts later reads the least, so no other choice
  needs to be tried.
"""

from collections import Counter
from collections.abc import Sequence

import msgspec

from chaos.sim.oracle.journal_model import Twin, WatchedJournal
from chaos.sim.oracle.model import same
from chaos.sim.oracle.model_bucket_snapshots import SnapshotModel
from chaos.sim.oracle.model_queries import agrees, expected_answer
from metaraft.protocol.envelope import Batch, Envelope
from metaraft.protocol.queries import AnyQuery, QueryResult
from metaraft.protocol.results import Failed, Result
from metaraft.raft.core import CoreStatus
from metaraft.raft.log import Entry
from metaraft.raft.membership import CHANGE, Membership, decode_change, is_batch
from metaraft.raft.messages import Message, RequestVote, VoteResponse

_decode_batch = msgspec.msgpack.Decoder(Batch).decode
_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode
_decode_result: msgspec.msgpack.Decoder[Result] = msgspec.msgpack.Decoder(Result)


class Violation(Exception):
    """An invariant was violated."""

    def __init__(self, invariant: str, what: str) -> None:
        super().__init__(f"{invariant}: {what}")


def _is_majority(slots: set[int], membership: Membership) -> bool:
    assignments = membership.assignments
    counted = sum(not assignment.joining for assignment in assignments.values())
    return 2 * sum(slot in assignments and assignments[slot].voter for slot in slots) > counted


class InvariantChecker:
    """The state of all members as far as it is known, and the checks on it."""

    def __init__(self, slots: Sequence[int], membership: Membership) -> None:
        self.twins = {slot: Twin() for slot in slots}
        self.counts: Counter[str] = Counter()
        self.committed: list[Entry] = [Entry(1, 0, b"")]  # entry 1 is at place 0
        self.seen_index = 1
        """The highest index that the end of some call has shown to a client."""
        self.applied_index = 1
        """The highest index that some member has applied."""
        self.membership = membership
        """The committed membership."""
        self._in_force = dict.fromkeys(slots, membership)  # after the last step of each member
        self._alone = len(slots) == 1
        self._leaders: dict[int, tuple[int, int]] = {}
        self._entries: dict[tuple[int, int], tuple[bytes, int | None]] = {}
        self._committed_in: list[int] = [0]  # the term of the leader that committed each
        self._votes: dict[tuple[int, int], int] = {}
        self._hashes: dict[int, int] = {}
        self._expected: dict[int, list[tuple[bytes, Result]]] = {}
        self._results: dict[int, list[bytes]] = {}
        self._models: list[tuple[int, SnapshotModel]] = [(1, SnapshotModel())]
        self._places: dict[bytes, int] = {}
        self._given: dict[bytes, dict[bytes, int]] = {}
        self._denied: set[bytes] = set()

    # ---- logs and elections

    def added(self, entry: Entry, prev_term: int | None) -> None:
        """A member added an entry. (A single member may add another one after a crash: nobody has seen the first.)"""
        if self._alone:
            return
        known = self._entries.setdefault((entry.index, entry.term), (entry.data, prev_term))
        if known != (entry.data, prev_term):
            raise Violation("log matching", f"entry {entry.index} of term {entry.term} differs between members")

    def opened(self, slot: int, journal: WatchedJournal) -> None:
        """A member opened its journal: everything synced is there, and nothing that was never written."""
        difference = self.twins[slot].difference(journal)
        if difference is not None:
            raise Violation("durability", f"S{slot}: {difference}")
        for index in range(max(journal.first_index + 1, journal.last_index - 20), journal.last_index + 1):
            self.added(journal.entry(index), journal.term_at(index - 1))

    def sent(self, slot: int, to: int, message: Message) -> None:
        """A member sent a message: it votes for one candidate in a term."""
        match message:
            case RequestVote():
                voted = slot
            case VoteResponse(granted=True):
                voted = to
            case _:
                return
        known = self._votes.setdefault((slot, message.term), voted)
        if known != voted:
            raise Violation("election safety", f"S{slot} voted for S{known} and S{voted} in term {message.term}")

    def stepped(self, slot: int, pid: int, status: CoreStatus, journal: WatchedJournal) -> None:
        """A member made a step of the Ready loop."""
        before, self._in_force[slot] = self._in_force[slot], status.membership
        is_unsynced = self.twins[slot].term != status.term and _is_majority({slot}, status.membership)
        if status.state == "leader" and not is_unsynced:
            self._check_leader(slot, pid, status.term, journal, before)
            self._check_matches(slot, status, journal)
        for index in range(len(self.committed) + 1, status.commit + 1):
            self._commit(journal.entry(index), status.term, before)  # a step commits before it changes members

    def _check_matches(self, slot: int, status: CoreStatus, journal: WatchedJournal) -> None:
        """What a leader counts as replicated is on the disks of the members that know of no newer term."""
        for other, index in status.match.items():
            twin, term = self.twins[other], journal.term_at(index)
            if index and term is not None and twin.term <= status.term and not twin.holds(index, term):
                raise Violation("log matching", f"S{slot} counts entry {index} as on S{other}, which does not have it")

    def _check_leader(self, slot: int, pid: int, term: int, journal: WatchedJournal, membership: Membership) -> None:
        known = self._leaders.get(term)
        if known is None:
            self._leaders[term] = (slot, pid)
            self.counts["elections"] += 1
            voters = {slot, *(voter for (voter, of), voted in self._votes.items() if of == term and voted == slot)}
            if not _is_majority(voters, membership):
                raise Violation("election safety", f"S{slot} leads term {term} with votes of {sorted(voters)} only")
            for index in range(journal.first_index, len(self.committed) + 1):
                here = journal.term_at(index)
                if self._committed_in[index - 1] < term and here != self.committed[index - 1].term:
                    raise Violation("leader completeness", f"S{slot} leads term {term} without the entry {index}")
        elif known != (slot, pid):
            raise Violation("election safety", f"S{known[0]} and S{slot} both led term {term}")

    def _commit(self, entry: Entry, term: int, membership: Membership) -> None:
        """A leader committed an index that no leader had committed before."""
        assert entry.index == len(self.committed) + 1
        holders = [slot for slot, twin in self.twins.items() if twin.holds(entry.index, entry.term)]
        if not _is_majority({*holders}, membership):
            raise Violation("durability", f"entry {entry.index} is committed, but only on the disks of {holders}")
        self.committed.append(entry)
        self._committed_in.append(term)
        if entry.data[:1] == CHANGE:
            change = decode_change(entry.data)
            self.membership = self.membership.changed(change, entry.index)
            self.counts[f"committed changes: {type(change).__name__}"] += 1
        self._execute_on_model(entry)

    # ---- execution

    def _execute_on_model(self, entry: Entry) -> None:
        """Compute the results of the entry with the model."""
        if not is_batch(entry.data):
            return
        model = self._models[-1][1].copy()
        batch = _decode_batch(entry.data)
        model.begin(batch.state_time_ms, batch.reading)
        expected: list[tuple[bytes, Result]] = []
        for raw in batch.envelopes:
            envelope = _decode_envelope(raw)
            result = model.execute(envelope)
            expected.append((envelope.key, result))
            if not (isinstance(result, Failed) and result.code == "TooLate"):
                if envelope.key in self._denied:
                    raise Violation("outcomes", f"entry {entry.index} has a command that a client was told had failed")
                self._places.setdefault(envelope.key, entry.index)
        model.end()
        self._expected[entry.index] = expected
        self._models.append((entry.index, model))

    def executed(self, slot: int, entries: Sequence[Entry], results: Sequence[Sequence[bytes]]) -> None:
        """A member executed entries."""
        for entry, encoded in zip(entries, results, strict=True):
            if entry.index > len(self.committed) or self.committed[entry.index - 1] != entry:
                raise Violation("state machine safety", f"S{slot} executes another entry {entry.index}")
            found, known = list(encoded), self._results.get(entry.index)
            if known is None:
                self._compare(slot, entry.index, found)
            elif known != found:
                raise Violation("state machine safety", f"S{slot} has different results for entry {entry.index}")

    def _compare(self, slot: int, index: int, found: list[bytes]) -> None:
        """Compare the first results of an entry with the model's."""
        expected = self._expected.pop(index, [])
        for (key, mine), encoded in zip(expected, found, strict=True):
            theirs = _decode_result.decode(encoded)
            if not same(mine, theirs):
                raise Violation("exactly once", f"S{slot} has {theirs} for entry {index}; the model has {mine}")
            self._given.setdefault(key, {}).setdefault(encoded, index)
        self._results[index] = found

    def applied(self, slot: int, index: int, set_hash: int) -> None:
        """A member committed a transaction."""
        self.applied_index = max(self.applied_index, index)
        if self._hashes.setdefault(index, set_hash) != set_hash:
            raise Violation("state machine safety", f"S{slot} has other rows at entry {index} than another member")

    # ---- responses to clients

    def acknowledged(self, key: bytes, result: bytes) -> None:
        """A client got the result of its command."""
        given = self._given.get(key, {})
        if result not in given:
            got, results = _decode_result.decode(result), [_decode_result.decode(one) for one in given]
            raise Violation("outcomes", f"a client got {got}; the results of its command are {results}")
        self.seen_index = max(self.seen_index, given[result])
        self.counts["acknowledged commands"] += 1

    def denied(self, key: bytes) -> None:
        """A client was told that its command did not take effect, so it never must."""
        if key in self._places:
            raise Violation("outcomes", f"a client was told that its command failed; entry {self._places[key]} has it")
        self._denied.add(key)

    def read(self, query: AnyQuery, answer: QueryResult | Failed, must_see: int, counted_as: str = "reads") -> None:
        """A read got its response. `must_see` was the highest index seen when it began."""
        models = self._models
        first = len(models) - 1
        while models[first][0] > must_see:
            first -= 1
        for index, model in models[first:]:
            if agrees(model, query, answer):
                self.seen_index = max(self.seen_index, index)
                self.counts[counted_as] += 1
                return
        expected = expected_answer(models[first][1], query)
        raise Violation(
            "linearizability",
            f"the response to {query} was {answer}, true at no index from {must_see} on; there it is {expected}",
        )
