"""Fetches the notices (the published Raft state) of members on other hosts, so that a database can be read directly.

Reads wait for a **round** that begins after they have arrived, and all waiting reads share it. A round reads the
notices of this host, and concurrently requests those of the leader and of enough other members for a majority. With
three members, one of which is on this host, that is one call. If this host has no database to read, the call to the
leader carries the queries.

A round that confirms no leader only delays its reads. So after such a round there is a pause, and later rounds try
other members.

The leader keeps the hashes of its writes for the last 256 applied entries, so a database that lags by more is not read.
A GET or HEAD starts its round as soon as its headers have arrived. If the process sends a query or receives new access
rules meanwhile, the read waits for a later round, so it never sees rows older than those that authorized it.

Without a local database, the calls of a round may arrive in any order, because each notice is made after the reads have
arrived. An answer counts only if the notices confirm its sender as the leader, with no pending write to the key.
"""

import mmap
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import NamedTuple

import msgspec
import trio
from outcome import Outcome

from cluster.errors import UNDECODABLE, TrilithError
from cluster.rpc.server import Channel
from metaraft.direct.notices import (
    NO_VOTE,
    NOT_OFFERED,
    QUERIES_MAX,
    Answer,
    FindResponse,
    Notice,
    decode_notice,
    find_confirmed_leader,
)
from metaraft.protocol.messages import Method, encode
from metaraft.rows.cold_pages import ReadTransactionRunner

PAUSE_AFTER_FAILURE_S = 1.0
"""How long direct reads are skipped, and sent to the leader instead, after a failed attempt to confirm the leader."""

_NO_DATABASE = 2**63 - 1  # an applied index above any real one, sent when this host has no database to read

_decode_answers = msgspec.msgpack.Decoder(FindResponse).decode


class LocalMember(NamedTuple):
    """A member on this host whose database this process has open for direct reads."""

    channel: Channel
    notice: mmap.mmap
    readers: ReadTransactionRunner
    in_use: trio.CancelScope
    """The cancel scope in which the database is open. Cancelling it makes the direct reader reopen the database."""


@dataclass(slots=True)
class LeaderCheckRound:
    """One check that the leader is still current, shared by all direct reads that were waiting when it began.

    `notices` has the Raft state that each member has published, and is empty if the check has failed. If there are
    `queries`, the first notice is from the member that has sent the `answers`. Otherwise the first notices are from the
    `members`, which are on this host. Notices older than `not_before` were already too old when they were read.
    """

    leader: Channel | None = None
    not_before: float = inf
    ended: trio.Event = field(default_factory=trio.Event)
    members: Sequence[LocalMember] = ()
    notices: list[Notice | None] = field(default_factory=list)
    queries: list[bytes] = field(default_factory=list)
    answers: Sequence[Answer] = ()


class LeaderConfirmation:
    """Checks, for one process's direct reads, that a majority still follows the leader. One such check (a round) runs
    at a time. `channels` lead to all members.

    Rounds run in callbacks instead of a task, because a task switch costs as much as the call.
    """

    def __init__(
        self,
        local: Callable[[], tuple[Sequence[LocalMember], list[Notice | None]]],
        timeout_s: float,
        clock: Callable[[], float],
    ) -> None:
        """Set up the leader checks. `local` returns the members on this host with their published Raft states
        (notices).

        A notice that is older than `timeout_s` according to `clock` is ignored.
        """
        self.channels: list[Channel] = []
        self._local = local
        self._timeout_s = timeout_s
        self._clock = clock
        self._running: LeaderCheckRound | None = None
        self._next = LeaderCheckRound()
        self._asked: list[Channel] = []
        self._awaited = 0
        self._paused_until = -inf

    def join_leader_check_round(self, leader: Channel, query: bytes | None = None) -> tuple[LeaderCheckRound, int]:
        """Join a leader check (a round) that begins after this call, and return the round and the position of the
        encoded `query` in it.

        `leader` is the channel to the member that is believed to be the leader.
        """
        joined = self._next
        joined.leader, position = leader, len(joined.queries)
        if query is not None and position < QUERIES_MAX:
            joined.queries.append(query)
        if self._running is None:
            self._begin_round(leader)
        return joined, position

    def _begin_round(self, leader: Channel) -> None:
        current = self._running = self._next
        self._next, now = LeaderCheckRound(), trio.current_time()
        current.not_before = self._clock() - self._timeout_s
        members, notices = self._local()
        applied = max([notice.applied for notice in notices if notice], default=NOT_OFFERED)
        if now < self._paused_until:
            self._finish_round(current)
            return
        counted = [member.channel for member in members]
        calls = []
        if current.queries:
            # The leader's response replaces the Raft state that the leader published in shared memory, so that the
            # leader is not counted twice toward the majority.
            if leader in counted:
                del notices[counted.index(leader)]
            current.notices, counted = [None, *notices], [leader, *counted]
            calls.append((leader, Method.FIND, encode(current.queries)))
        else:
            current.members, current.notices = members, notices
        known = [notice for notice in notices if notice]
        majority = known[0].majority if known else len(self.channels) // 2 + 1
        missing = majority - len(calls) - sum([notice.membership != NO_VOTE for notice in known])
        others = [channel for channel in self.channels if channel.connected and channel not in counted]
        others.sort(key=lambda channel: channel is not leader)
        about = encode(_NO_DATABASE if applied == NOT_OFFERED else applied)
        calls += [(channel, Method.NOTICE, about) for channel in others[: max(missing, 0)]]
        self._asked, self._awaited = [call[0] for call in calls], len(calls)
        for channel, method, body in calls:
            if self._running is current:
                take = partial(self._handle_response, current, channel, method)
                channel.call_nowait(method, body, take, deadline=now + self._timeout_s)
        if not calls:
            self._evaluate_round(current)

    def _handle_response(
        self, current: LeaderCheckRound, channel: Channel, method: Method, response: Outcome[bytes]
    ) -> None:
        if self._running is not current:  # this leader check has already ended, because another of its calls failed
            return
        try:
            if method is Method.FIND:
                found = _decode_answers(response.unwrap())
                current.notices[0], current.answers = decode_notice(found.notice), found.answers
            else:
                current.notices.append(decode_notice(response.unwrap()))
        except (TrilithError, *UNDECODABLE):
            self._deprioritize_channel(channel)
            self._fail_round(current)
            return
        self._awaited -= 1
        if not self._awaited:
            self._evaluate_round(current)

    def _evaluate_round(self, current: LeaderCheckRound) -> None:
        if find_confirmed_leader(current.notices, current.not_before) is not None:
            self._finish_round(current)
            return
        if followers := [channel for channel in self._asked if channel is not current.leader]:
            self._deprioritize_channel(followers[0])
        self._fail_round(current)

    def _fail_round(self, current: LeaderCheckRound) -> None:
        current.members, current.notices = (), []
        self._paused_until = trio.current_time() + PAUSE_AFTER_FAILURE_S
        self._finish_round(current)

    def _finish_round(self, current: LeaderCheckRound) -> None:
        current.ended.set()
        self._running = None
        if self._next.leader is not None:
            self._begin_round(self._next.leader)

    def _deprioritize_channel(self, channel: Channel) -> None:
        if channel in self.channels:  # the member may have been removed from the cluster during the call
            self.channels.append(self.channels.pop(self.channels.index(channel)))
