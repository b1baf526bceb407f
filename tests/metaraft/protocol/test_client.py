"""The metadata client against scripted members, over real sockets."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import msgspec
import pytest
import trio
import trio.testing

from cluster.config import Config, MemberConfig, parse_address
from cluster.errors import OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.feature_level import LEVEL
from cluster.identity import NodeIdentity
from cluster.limits import Limits, Timings
from cluster.rpc.server import Reply, Request, Service, serve
from metaraft.protocol.client import MetaClient
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.messages import SERVICE, CommitResponse, MemberStatus, Method, ReadResponse, encode
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries import QueryRequest
from metaraft.protocol.queries.buckets import BucketsFound, ListBuckets
from metaraft.protocol.results import Failed
from metaraft.protocol.retry import ClusterView, CommitCall, ReadCall, Send
from metaraft.server.proposals import not_leader_error
from tests.folders import short_folder
from tests.metaraft.cluster import identity, soon
from tests.polling import TIMEOUT_S
from tests.seeded import random_bytes
from tests.steady import skip_idle_time

NOW_MS = 5_000_000

type Act = Callable[[Reply], None]

_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode
_decode_ask = msgspec.msgpack.Decoder(QueryRequest).decode


def done(reply: Reply) -> None:
    """The result of a commit."""
    reply.ok(encode(CommitResponse(NOW_MS, msgspec.Raw(encode(Done(7))))))


def failed(failure: Failed, state_time_ms: int = NOW_MS) -> Act:
    """A refusal by the state machine."""
    return lambda reply: reply.ok(encode(CommitResponse(state_time_ms, msgspec.Raw(encode(failure)))))


def found(reply: Reply) -> None:
    """The result of a read."""
    reply.ok(encode(ReadResponse(NOW_MS, msgspec.Raw(encode(BucketsFound((), False))))))


def error(failure: TrilithError) -> Act:
    """An error of the member."""
    return lambda reply: reply.error(failure)


def silent(_reply: Reply) -> None:
    """No response."""


TOO_LATE = Failed("refused", "TooLate", "too late")


class Scripted:
    """A member that responds to commands and queries by its script, whose last line is repeated."""

    def __init__(self, slot: int, *script: Act) -> None:
        self.slot = slot
        self.script = list(script) or [error(not_leader_error(None))]
        self.envelopes: list[Envelope] = []
        self.asks: list[QueryRequest] = []
        self.state_time_ms = NOW_MS
        self.follows: int | None = None
        self.looked_at = trio.Semaphore(0)
        """Released at each status call."""
        self.service = Service(
            SERVICE,
            inline={Method.COMMIT: self._commit, Method.READ: self._read},
            handlers={Method.STATUS: self._status},
        )

    @property
    def asked(self) -> int:
        """How many commands and queries it received."""
        return len(self.envelopes) + len(self.asks)

    def _commit(self, request: Request, reply: Reply) -> None:
        self.envelopes.append(_decode_envelope(request.body))
        self._act(reply)

    def _read(self, request: Request, reply: Reply) -> None:
        self.asks.append(_decode_ask(request.body))
        self._act(reply)

    def _act(self, reply: Reply) -> None:
        act = self.script.pop(0) if len(self.script) > 1 else self.script[0]
        act(reply)

    async def _status(self, _request: Request) -> bytes:
        await trio.lowlevel.checkpoint()
        self.looked_at.release()
        return encode(
            MemberStatus(
                slot=self.slot,
                name=f"meta-{self.slot}",
                role="leader" if self.follows == self.slot else "follower",
                term=2,
                leader=self.follows,
                state_time_ms=self.state_time_ms,
            )
        )


@asynccontextmanager
async def facing(*members: Scripted, down: tuple[int, ...] = (), **timings: float) -> AsyncIterator[MetaClient]:
    """A client that is connected to all members except those that are down."""
    skip_idle_time()
    with short_folder() as folder:
        config = Config(
            format=1,
            founding_level=LEVEL,
            cluster_id=random_bytes(16).hex(),
            member=tuple(
                MemberConfig(
                    name=f"meta-{member.slot}",
                    slot=member.slot,
                    incarnation="",
                    listen=f"unix:{folder}/{member.slot}",
                    directory="",
                )
                for member in members
            ),
            timings=Timings(**timings),
        )
        async with trio.open_nursery() as nursery:
            for member in members:
                if member.slot not in down:
                    listen = parse_address(f"unix:{folder}/{member.slot}")
                    me = NodeIdentity(config.cluster_id, f"meta-{member.slot}")
                    await nursery.start(partial(serve, member.service, listen, me, Limits(), Timings()))
            client = MetaClient(config, identity(config), random=Random(1))  # no backoff ends just before a deadline
            await nursery.start(client.run)
            for member in members:
                if member.slot not in down:
                    await client.channel(member.slot).wait_connected()
            yield client
            nursery.cancel_scope.cancel()


async def commit(client: MetaClient, seconds: float = 30.0) -> object:
    return await client.commit(Touch(), deadline=soon(seconds))


async def test_a_leader_hint_is_followed_and_remembered() -> None:
    leader, others = (
        Scripted(2, done),
        [Scripted(1, error(not_leader_error(2))), Scripted(3, error(not_leader_error(2)))],
    )
    async with facing(others[0], leader, others[1]) as client:
        for _ in range(5):
            assert await commit(client) == Done(7)
        assert client.leader == 2
        assert leader.asked == 5
        assert sum(member.asked for member in others) <= 1


async def test_calls_find_the_leader_without_a_hint() -> None:
    members = [Scripted(1), Scripted(2), Scripted(3, found)]
    async with facing(*members) as client:
        assert isinstance(await client.read(ListBuckets(), deadline=soon()), BucketsFound)
        assert members[0].asked <= 1
        assert members[1].asked <= 1


async def test_contradictory_hints_do_not_cause_a_loop() -> None:
    members = [Scripted(1, error(not_leader_error(2))), Scripted(2, error(not_leader_error(1))), Scripted(3)]
    async with facing(*members) as client:
        with pytest.raises(Unavailable) as refused:
            await commit(client, 1.0)
        assert refused.value.code == "NoQuorum"
        assert sum(member.asked for member in members) < 60


async def test_all_attempts_of_a_commit_have_the_same_key_and_not_after() -> None:
    shaky = Scripted(1, error(OutcomeUnknown("LeadershipLost", "?")), error(not_leader_error(None)), done)
    async with facing(shaky) as client:
        assert await commit(client) == Done(7)
        assert len(shaky.envelopes) == 3
        assert len(set(shaky.envelopes)) == 1


async def test_calls_move_from_a_silent_leader_to_the_newly_elected_one(monkeypatch: pytest.MonkeyPatch) -> None:
    # No attempt ends before the deadline of its call.
    monkeypatch.setattr("metaraft.protocol.retry.ATTEMPT_TIMEOUT_S", 3600.0)
    stopped, elected, third = Scripted(1, done, silent), Scripted(2, done), Scripted(3, error(not_leader_error(2)))
    async with facing(stopped, elected, third) as client:
        client.record_leader(1)
        await commit(client)
        elected.follows = third.follows = 2
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(commit, client)
        assert client.leader == 2
        assert set(stopped.envelopes[1:]) == set(elected.envelopes)


@pytest.mark.parametrize("follows", [None, 1, 3])
async def test_calls_stay_with_a_slow_leader_unless_a_majority_follows_another(follows: int | None) -> None:
    waiting: list[Reply] = []
    slow, other, third = Scripted(1, done, waiting.append), Scripted(2), Scripted(3)
    async with facing(slow, other, third) as client:
        client.record_leader(1)
        await commit(client)
        other.follows, third.follows = follows, 1 if follows == 3 else follows
        async with trio.open_nursery() as nursery:
            nursery.start_soon(commit, client)
            for member in (other, third, other, third):
                await member.looked_at.acquire()
            done(waiting.pop())
        assert (slow.asked, other.asked, third.asked) == (2, 0, 0)


async def test_not_after_is_in_state_time() -> None:
    member = Scripted(1, done)
    async with facing(member) as client:
        await commit(client, 5.0)
        ahead = member.envelopes[0].not_after_ms - NOW_MS
        assert 1000 < ahead < 60_000


async def test_a_command_that_was_too_late_is_retried_with_a_new_not_after() -> None:
    member = Scripted(1, failed(TOO_LATE, NOW_MS + 7_200_000), done)
    async with facing(member) as client:
        assert await commit(client) == Done(7)
        first, second = member.envelopes
        assert first.key == second.key
        assert second.not_after_ms - first.not_after_ms > 7_000_000


async def test_a_command_that_may_have_been_applied_before_it_was_too_late_has_an_unknown_outcome() -> None:
    member = Scripted(1, error(OutcomeUnknown("LeadershipLost", "?")), failed(TOO_LATE))
    async with facing(member) as client:
        with pytest.raises(OutcomeUnknown):
            await commit(client)
        assert len(member.envelopes) == 2


async def test_refusals_of_the_state_machine_are_raised_by_their_kind() -> None:
    member = Scripted(
        1, failed(Failed("refused", "NoSuchBucket", "no")), failed(Failed("unavailable", "PutAgain", "again"))
    )
    async with facing(member) as client:
        with pytest.raises(Refused) as refused:
            await commit(client)
        assert refused.value.code == "NoSuchBucket"
        with pytest.raises(Unavailable) as unavailable:
            await commit(client)
        assert unavailable.value.code == "PutAgain"


@pytest.mark.parametrize("code", ["Overloaded", "LogFull", "NoSpace"])
async def test_a_full_member_is_not_retried(code: str) -> None:
    member = Scripted(1, error(Unavailable(code, "full", limit={"some_max": 1})))
    async with facing(member) as client:
        with pytest.raises(Unavailable) as refused:
            await commit(client)
        assert refused.value.code == code
        assert refused.value.limit == {"some_max": 1}
        assert member.asked == 1


async def test_a_command_above_the_feature_level_is_refused_with_the_remedy() -> None:
    member = Scripted(1, error(Refused("UnknownVersion", "this is not known here")))
    async with facing(member) as client:
        with pytest.raises(Refused, match="trilith level --raise") as refused:
            await client.commit(CreateBucket("b", "o", Replicated(3), region="eu-west-1"), deadline=soon())
        assert refused.value.code == "LevelTooLow"
        assert member.envelopes[-1].version == 2


async def test_a_refused_retry_does_not_hide_an_unknown_outcome() -> None:
    member = Scripted(1, error(OutcomeUnknown("LeadershipLost", "?")), error(Unavailable("LogFull", "full")))
    async with facing(member) as client:
        with pytest.raises(OutcomeUnknown):
            await commit(client)


async def test_another_member_is_tried_after_a_silent_one() -> None:
    silent_one, other = Scripted(1, silent), Scripted(2, done)
    async with facing(silent_one, other) as client:
        client.record_leader(1)
        assert await commit(client) == Done(7)
        assert silent_one.envelopes == other.envelopes


async def test_a_commit_without_a_reachable_member_is_unavailable() -> None:
    async with facing(Scripted(1), down=(1,)) as client:
        with pytest.raises(Unavailable) as refused:
            await commit(client, 0.3)
        assert refused.value.code == "NoQuorum"


async def test_a_timeout_is_an_unknown_outcome_for_a_commit_and_unavailable_for_a_read() -> None:
    async with facing(Scripted(1, silent)) as client:
        with pytest.raises(OutcomeUnknown):
            await commit(client, 0.5)
        with pytest.raises(Unavailable):
            await client.read(ListBuckets(), deadline=soon(0.5))


async def test_a_cancelled_call_leaves_the_client_usable() -> None:
    member = Scripted(1, silent, done)
    async with facing(member) as client:
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(commit, client)
                await trio.testing.wait_all_tasks_blocked()
                scope.cancel()
        assert await commit(client) == Done(7)


async def test_a_client_excludes_members_without_a_state_time() -> None:
    young, old = Scripted(1, done), Scripted(2)
    young.state_time_ms = 0
    async with facing(young, old) as client:
        assert await commit(client) == Done(7)


async def test_the_status_includes_unreachable_members() -> None:
    async with facing(Scripted(1), Scripted(2), Scripted(3), down=(2,)) as client:
        statuses = await client.status()
        assert [(status.slot, status.name, status.role) for status in statuses] == [
            (1, "meta-1", "follower"),
            (2, "meta-2", "unreachable"),
            (3, "meta-3", "follower"),
        ]
        assert statuses[1].error


@pytest.mark.parametrize(("election_s", "role"), [(1.0, "unreachable"), (3.0, "follower")])
async def test_the_status_waits_for_a_member_as_long_as_an_election_does(election_s: float, role: str) -> None:
    class Late(Scripted):
        async def _status(self, request: Request) -> bytes:
            await trio.sleep(2)
            return await super()._status(request)

    async with facing(Late(1), election_timeout_max_s=election_s) as client:
        assert [status.role for status in await client.status()] == [role]


GARBAGE = b"\x93\x01\xa1\xff\x03"
"""It contains a text that is not UTF-8."""


class Garbled(Scripted):
    """A member whose responses to status and membership calls cannot be decoded."""

    def __init__(self, slot: int) -> None:
        super().__init__(slot)
        self.seats_asked = 0
        self.again = trio.Event()
        self.service = Service(SERVICE, handlers={Method.STATUS: self._garbage, Method.MEMBERS: self._garbage})

    async def _garbage(self, request: Request) -> bytes:
        await trio.lowlevel.checkpoint()
        self.seats_asked += request.method == Method.MEMBERS
        if self.seats_asked == 2:
            self.again.set()
        return GARBAGE


async def test_an_invalid_response_does_not_stop_the_client() -> None:
    member = Garbled(1)
    async with facing(member, Scripted(2), down=(2,)) as client:
        status = (await client.status())[0]
        assert (status.role, "invalid response" in status.error) == ("unreachable", True)
        with trio.fail_after(TIMEOUT_S):
            await member.again.wait()


def test_the_highest_access_revision_of_all_reads_is_kept() -> None:
    members = ClusterView((1,), Random(1))
    members.record_connection_state(1, True)
    kept = []
    for revision in (0, 7, 5, 8):
        body = encode(ReadResponse(NOW_MS, msgspec.Raw(encode(BucketsFound((), False))), revision))
        read = ReadCall(members, ListBuckets(), deadline=9.0)
        assert isinstance(read.next(1.0), Send)
        assert read.record_response(body, 1.0) == BucketsFound((), False)
        kept.append(members.access_changes.revision)
    assert kept == [0, 7, 7, 8]


def test_reads_tell_the_client_which_rules_have_changed() -> None:
    members = ClusterView((1,), Random(1))
    members.record_connection_state(1, True)
    for known, revision, changed in ((0, 5, ()), (5, 7, (60, 70)), (7, 6, (60,)), (7, 8, (60, 70, 80))):
        read = ReadCall(members, ListBuckets(), deadline=9.0)
        assert msgspec.msgpack.decode(read.next(1.0).body)[2] == known
        answer = msgspec.Raw(encode(BucketsFound((), False)))
        read.record_response(encode(ReadResponse(NOW_MS, answer, revision, changed)), 1.0)
    changes = members.access_changes
    assert changes.subjects == (60, 70, 80)
    assert [changes.are_rules_unchanged_since_revision((70,), since) for since in (5, 6, 7, 8)] == [
        False,
        False,
        True,
        True,
    ]
    assert [changes.are_rules_unchanged_since_revision((1,), since) for since in (4, 5)] == [False, True]
    assert not changes.extended_to_revision(10, (100,)).are_rules_unchanged_since_revision((1,), 8)  # a step is unknown


def answer_another_call(members: ClusterView, now: float) -> None:
    (other := ReadCall(members, ListBuckets(), deadline=now + 1)).next(now)
    other.record_response(encode(ReadResponse(NOW_MS, msgspec.Raw(encode(BucketsFound((), False))))), now)


@pytest.mark.parametrize(("began", "answered_at"), [(1, 2), (8.6, 8.5)])
def test_a_call_out_of_time_reports_no_quorum_if_no_leader_answers_others(began: float, answered_at: float) -> None:
    members = ClusterView((1,), Random(1))
    members.record_connection_state(1, True)
    (late := ReadCall(members, ListBuckets(), deadline=9.0)).next(began)
    answer_another_call(members, answered_at)
    late.handle_failure(Unavailable("DeadlineExceeded", "no response"))
    with pytest.raises(Unavailable) as raised:
        late.next(9.0)
    assert raised.value.code == "NoQuorum"


@pytest.mark.parametrize(("answers_until", "code", "ends_at"), [(11, "NoQuorum", 14), (99, "Overloaded", 30)])
def test_a_commit_waits_beyond_its_deadline_while_the_leader_answers_others(
    answers_until: float, code: str, ends_at: float
) -> None:
    members, now = ClusterView((1,), Random(1)), 0.0
    members.record_connection_state(1, True)
    members.record_state_time(NOW_MS, now)
    late = CommitCall(members, Touch(), key=bytes(16), deadline=5.0)
    with pytest.raises(Unavailable) as raised:  # noqa: PT012 - only `next` raises
        while True:
            if isinstance(step := late.next(now), Send):
                assert _decode_envelope(step.body).not_after_ms > NOW_MS + 1000 * step.until
                late.handle_failure(Unavailable("DeadlineExceeded", "it was not proposed in time"))
            now = step.until if isinstance(step, Send) else now + step.seconds
            if now < answers_until:
                answer_another_call(members, now)
    assert (raised.value.code, now) == (code, pytest.approx(ends_at, abs=1.5))
