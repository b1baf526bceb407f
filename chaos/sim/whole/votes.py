"""Checks that a member remembers each vote that it has sent. A client would hardly ever notice a violation of that
rule."""

from collections.abc import Callable
from functools import partial
from typing import Any

from chaos.sim.machine.scheduler import WORLD, Host, Thread, replace_attributes
from chaos.sim.whole.transcript import Transcript, process_label
from metaraft.journal.journal import Journal
from metaraft.raft.messages import Message, VoteResponse
from metaraft.server.ready_loop import ReadyLoop


class VoteChecker:
    """Records the votes of all members that start after `watch`, and checks that they remember their votes after a
    restart."""

    def __init__(self, transcript: Transcript) -> None:
        self._transcript = transcript
        # Each member's last vote as (term, candidate), keyed by the member's incarnation id.
        self._last: dict[str, tuple[int, int]] = {}
        self._voters: list[Host] = []
        self._waiters: list[Thread] = []

    def watch(self) -> None:
        start = ReadyLoop.__init__

        def watched(loop: ReadyLoop, core: Any, journal: Journal, *more: Any, send: Any, **named: Any) -> None:
            self._check_vote_remembered(journal)
            start(
                loop,
                core,
                journal,
                *more,
                send=partial(self._send_message_and_record_vote, journal.incarnation, send),
                **named,
            )

        replace_attributes(ReadyLoop, __init__=watched)

    def forget_votes(self) -> None:
        """Discard the recorded votes, because a fault has rolled a member back to a state before its later votes."""
        self._last.clear()

    def wait_for_next_voter(self, timeout_s: float) -> Host | None:
        """Wait until a member sends a vote, and return its host, or None after the timeout."""
        before = len(self._voters)
        return self._voters[-1] if WORLD.wait_for(lambda: self._voters[before:], self._waiters, timeout_s) else None

    def _send_message_and_record_vote(
        self, incarnation: str, send: Callable[[int, Message], None], slot: int, message: Message
    ) -> None:
        send(slot, message)
        if type(message) is VoteResponse and message.granted:
            self._last[incarnation] = message.term, slot
            self._voters.append(WORLD.process.host)
            WORLD.wake_all(self._waiters)

    def _check_vote_remembered(self, journal: Journal) -> None:
        term, slot = self._last.get(journal.incarnation, (-1, 0))
        if journal.term <= term and (journal.term, journal.voted_for) != (term, slot):
            self._transcript.finish_seed(
                f"votes: {process_label(WORLD.process)} has forgotten its vote for slot {slot} in term {term}"
            )
