"""Invariants of the entire cluster, checked at every step with a view of all members at once.

* Election safety: there is at most one leader in a term. Log matching: entries with the same index and term are equal,
  and so are all entries before them. Leader completeness: a leader has everything that was committed in earlier terms.
  State machine safety: no two members execute different entries at one index, or get different results or a different
  checksum of all rows (set hash) there. (Ongaro and Ousterhout, 2014, figure 3.)
* A majority voted for each leader. An entry that a leader counts as replicated is on the follower's disk, and an entry
  that it reports as committed is on the disks of a majority. What a member's messages promised survives its crashes.
* Each command takes effect once, at one index of the log, and its result equals the model's result at that index. A
  client that received a result received this result. If a client received an error other than 'outcome unknown', its
  command never takes effect.
* A read returns the model's answer at some index. That index is not below any index that an earlier, finished call has
  observed, and not above the commit index. The checker picks the lowest such index, which restricts later reads the
  least, so no other choice needs to be tried.
"""

from collections import Counter
from collections.abc import Sequence

import msgspec

from chaos.sim.oracle.journal_model import JournalModel, ModelCheckedJournal
from chaos.sim.oracle.model import results_equal
from chaos.sim.oracle.model_bucket_snapshots import SnapshotModel
from chaos.sim.oracle.model_queries import answer_matches_model, expected_answer
from metaraft.protocol.envelope import Batch, Envelope
from metaraft.protocol.queries import AnyQuery, QueryResult
from metaraft.protocol.results import Failed, Result
from metaraft.raft.core import CoreStatus
from metaraft.raft.log import Entry
from metaraft.raft.membership import MEMBERSHIP_CHANGE_PREFIX, Membership, decode_membership_change, is_command_batch
from metaraft.raft.messages import Message, RequestVote, VoteResponse

_decode_batch = msgspec.msgpack.Decoder(Batch).decode
_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode
_decode_result: msgspec.msgpack.Decoder[Result] = msgspec.msgpack.Decoder(Result)


class Violation(Exception):
    """Raised when a simulation violates an invariant."""

    def __init__(self, invariant: str, what: str) -> None:
        super().__init__(f"{invariant}: {what}")


def _is_majority(slots: set[int], membership: Membership) -> bool:
    assignments = membership.assignments
    counted = sum(not assignment.joining for assignment in assignments.values())
    return 2 * sum(slot in assignments and assignments[slot].voter for slot in slots) > counted


class InvariantChecker:
    """Tracks the logs, votes and results of all simulated members, and raises Violation when they break an invariant of
    Raft or linearizability."""

    def __init__(self, slots: Sequence[int], membership: Membership) -> None:
        self.journal_models = {slot: JournalModel() for slot in slots}
        self.counts: Counter[str] = Counter()
        self.committed: list[Entry] = [Entry(1, 0, b"")]  # log entry 1 is at list position 0
        self.seen_index = 1
        """The highest log index whose effect a client has observed in a finished call."""
        self.applied_index = 1
        """The highest log index that any member has applied."""
        self.membership = membership
        """The cluster membership according to the committed Raft log entries."""
        # The cluster membership that each member used after the last step of its Raft core.
        self._active_memberships = dict.fromkeys(slots, membership)
        self._alone = len(slots) == 1
        self._leaders: dict[int, tuple[int, int]] = {}
        self._entries: dict[tuple[int, int], tuple[bytes, int | None]] = {}
        self._committed_in: list[int] = [0]  # for each committed entry, the term of the leader that committed it
        self._votes: dict[tuple[int, int], int] = {}
        self._hashes: dict[int, int] = {}
        self._expected: dict[int, list[tuple[bytes, Result]]] = {}
        self._results: dict[int, list[bytes]] = {}
        self._models: list[tuple[int, SnapshotModel]] = [(1, SnapshotModel())]
        self._index_by_key: dict[bytes, int] = {}
        self._results_by_key: dict[bytes, dict[bytes, int]] = {}
        self._denied: set[bytes] = set()

    # ---- logs and elections

    def on_entry_added(self, entry: Entry, prev_term: int | None) -> None:
        """Check Raft's Log Matching property for an entry that a member has added to its log.

        A single-member cluster is exempt: after a crash it may add a different entry at the same index, because no
        other member has seen the first.
        """
        if self._alone:
            return
        known = self._entries.setdefault((entry.index, entry.term), (entry.data, prev_term))
        if known != (entry.data, prev_term):
            raise Violation("log matching", f"log entry {entry.index} of term {entry.term} differs between members")

    def on_journal_opened(self, slot: int, journal: ModelCheckedJournal) -> None:
        """Check that a journal that a member has just opened contains everything that was synced, and nothing that was
        never written."""
        difference = self.journal_models[slot].check_journal_after_restart(journal)
        if difference is not None:
            raise Violation("durability", f"S{slot}: {difference}")
        for index in range(max(journal.first_index + 1, journal.last_index - 20), journal.last_index + 1):
            self.on_entry_added(journal.entry(index), journal.term_at(index - 1))

    def on_message_sent(self, slot: int, to: int, message: Message) -> None:
        """Check a message that a member has sent: a member may vote for only one candidate in a term."""
        match message:
            case RequestVote():
                voted = slot
            case VoteResponse(granted=True):
                voted = to
            case _:
                return
        known = self._votes.setdefault((slot, message.term), voted)
        if known != voted:
            raise Violation("election safety", f"S{slot} voted for both S{known} and S{voted} in term {message.term}")

    def on_ready_loop_step(self, slot: int, pid: int, status: CoreStatus, journal: ModelCheckedJournal) -> None:
        """Check a member's leadership and its new commits after a step of its Ready loop."""
        before, self._active_memberships[slot] = self._active_memberships[slot], status.membership
        is_unsynced = self.journal_models[slot].term != status.term and _is_majority({slot}, status.membership)
        if status.state == "leader" and not is_unsynced:
            self._check_leader(slot, pid, status.term, journal, before)
            self._check_match_indexes(slot, status, journal)
        for index in range(len(self.committed) + 1, status.commit + 1):
            # Uses the membership from before this Raft step, because a step commits entries before it changes the
            # membership.
            self._on_commit(journal.entry(index), status.term, before)

    def _check_match_indexes(self, slot: int, status: CoreStatus, journal: ModelCheckedJournal) -> None:
        """Check that each entry that a leader counts as replicated is on the follower's disk, unless the follower has a
        newer term."""
        for other, index in status.match.items():
            twin, term = self.journal_models[other], journal.term_at(index)
            if index and term is not None and twin.term <= status.term and not twin.has_durable_entry(index, term):
                raise Violation(
                    "log matching",
                    f"leader S{slot} counts entry {index} as replicated to S{other}, which does not have it on disk",
                )

    def _check_leader(
        self, slot: int, pid: int, term: int, journal: ModelCheckedJournal, membership: Membership
    ) -> None:
        known = self._leaders.get(term)
        if known is None:
            self._leaders[term] = (slot, pid)
            self.counts["elections"] += 1
            voters = {slot, *(voter for (voter, of), voted in self._votes.items() if of == term and voted == slot)}
            if not _is_majority(voters, membership):
                raise Violation(
                    "election safety",
                    f"S{slot} became the leader of term {term} with only the votes of {sorted(voters)}",
                )
            for index in range(journal.first_index, len(self.committed) + 1):
                here = journal.term_at(index)
                if self._committed_in[index - 1] < term and here != self.committed[index - 1].term:
                    raise Violation(
                        "leader completeness",
                        f"S{slot} became the leader of term {term} although it lacks the committed entry {index}",
                    )
        elif known != (slot, pid):
            raise Violation("election safety", f"S{known[0]} and S{slot} both led term {term}")

    def _on_commit(self, entry: Entry, term: int, membership: Membership) -> None:
        """Check that a newly committed entry is on the disks of a majority, and execute it on the model."""
        assert entry.index == len(self.committed) + 1
        holders = [
            slot for slot, twin in self.journal_models.items() if twin.has_durable_entry(entry.index, entry.term)
        ]
        if not _is_majority({*holders}, membership):
            raise Violation(
                "durability", f"entry {entry.index} is committed, but is only on the disks of members {holders}"
            )
        self.committed.append(entry)
        self._committed_in.append(term)
        if entry.data[:1] == MEMBERSHIP_CHANGE_PREFIX:
            change = decode_membership_change(entry.data)
            self.membership = self.membership.with_change(change, entry.index)
            self.counts[f"committed changes: {type(change).__name__}"] += 1
        self._execute_entry_on_model(entry)

    # ---- execution of log entries

    def _execute_entry_on_model(self, entry: Entry) -> None:
        """Compute the expected results of a log entry with the reference model."""
        if not is_command_batch(entry.data):
            return
        model = self._models[-1][1].copy()
        batch = _decode_batch(entry.data)
        model.begin_log_entry(batch.state_time_ms, batch.reading)
        expected: list[tuple[bytes, Result]] = []
        for raw in batch.envelopes:
            envelope = _decode_envelope(raw)
            result = model.execute(envelope)
            expected.append((envelope.key, result))
            if not (isinstance(result, Failed) and result.code == "TooLate"):
                if envelope.key in self._denied:
                    raise Violation(
                        "outcomes", f"entry {entry.index} contains a command that was reported to its client as failed"
                    )
                self._index_by_key.setdefault(envelope.key, entry.index)
        model.end_log_entry()
        self._expected[entry.index] = expected
        self._models.append((entry.index, model))

    def on_entries_executed(self, slot: int, entries: Sequence[Entry], results: Sequence[Sequence[bytes]]) -> None:
        """Check that the log entries that a member has applied to its state machine are the committed ones, and that
        their results are correct."""
        for entry, encoded in zip(entries, results, strict=True):
            if entry.index > len(self.committed) or self.committed[entry.index - 1] != entry:
                raise Violation(
                    "state machine safety",
                    f"S{slot} executed an entry at index {entry.index} that is not the committed entry",
                )
            found, known = list(encoded), self._results.get(entry.index)
            if known is None:
                self._compare_results_with_model(slot, entry.index, found)
            elif known != found:
                raise Violation(
                    "state machine safety",
                    f"S{slot} computed different results for entry {entry.index} than another member",
                )

    def _compare_results_with_model(self, slot: int, index: int, found: list[bytes]) -> None:
        """Compare the results from the first execution of an entry with the results of the model."""
        expected = self._expected.pop(index, [])
        for (key, mine), encoded in zip(expected, found, strict=True):
            theirs = _decode_result.decode(encoded)
            if not results_equal(mine, theirs):
                raise Violation(
                    "exactly once", f"S{slot} computed {theirs} for entry {index}, but the model expects {mine}"
                )
            self._results_by_key.setdefault(key, {}).setdefault(encoded, index)
        self._results[index] = found

    def on_entries_applied(self, slot: int, index: int, set_hash: int) -> None:
        """Check that a member's rows after a database commit equal the rows of every other member at the same index."""
        self.applied_index = max(self.applied_index, index)
        if self._hashes.setdefault(index, set_hash) != set_hash:
            raise Violation(
                "state machine safety", f"S{slot} has different rows than another member after entry {index}"
            )

    # ---- responses to clients

    def on_command_acknowledged(self, key: bytes, result: bytes) -> None:
        """Check that the result that a client received is one that an execution of its command really produced."""
        given = self._results_by_key.get(key, {})
        if result not in given:
            got, results = _decode_result.decode(result), [_decode_result.decode(one) for one in given]
            raise Violation("outcomes", f"a client received {got}, but the actual results of its command are {results}")
        self.seen_index = max(self.seen_index, given[result])
        self.counts["acknowledged commands"] += 1

    def on_command_reported_as_failed(self, key: bytes) -> None:
        """Record that a client was told that its command did not take effect, and check that it has not.

        The command must never take effect later either.
        """
        if key in self._index_by_key:
            raise Violation(
                "outcomes",
                f"a client was told that its command failed, but entry {self._index_by_key[key]} contains the command",
            )
        self._denied.add(key)

    def check_read(
        self, query: AnyQuery, answer: QueryResult | Failed, must_see: int, counted_as: str = "reads"
    ) -> None:
        """Check that the answer to a read is linearizable. `must_see` is the highest index that any client had observed
        when the read began."""
        models = self._models
        first = len(models) - 1
        while models[first][0] > must_see:
            first -= 1
        for index, model in models[first:]:
            if answer_matches_model(model, query, answer):
                self.seen_index = max(self.seen_index, index)
                self.counts[counted_as] += 1
                return
        expected = expected_answer(models[first][1], query)
        raise Violation(
            "linearizability",
            f"{query} returned {answer}, which is not correct at any index from {must_see} on; at that index, "
            f"the answer is {expected}",
        )
