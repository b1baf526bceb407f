"""A simulated client: the real retry logic over simulated connections, one call at a time."""

import random
from functools import partial
from typing import Any

import msgspec

from chaos.sim.cluster.environment import Environment
from chaos.sim.cluster.network import FIRST_CLIENT
from chaos.sim.cluster.process import Process
from chaos.sim.cluster.workload import Request, Workload
from cluster.errors import OutcomeUnknown, TrilithError
from cluster.rpc.frames import decode_error
from cluster.rpc.handshake import connection_lost_error
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.messages import Method, decode_commit_response, decode_read_response
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.retry import Backoff, ClusterView, CommitCall, ReadCall, Send

_decode_answer: msgspec.msgpack.Decoder[QueryResult] = msgspec.msgpack.Decoder(QueryResult)


class Client:
    """A simulated metadata client that sends requests to the members in a loop until it is stopped."""

    def __init__(self, cluster: Environment, number: int, workload: Workload) -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.host = FIRST_CLIENT + number
        self.name = f"C{number}"
        self.stopping = False
        self.paused = False
        self.last_pid = 1
        self.calls = 0
        self._workload = workload
        self._members = ClusterView(cluster.slots, random.Random(cluster.world.random.getrandbits(64)))
        self._channels = {
            member.slot: cluster.network.open_channel(self, member, partial(self._on_connection_changed, member.slot))
            for member in cluster.members.values()
        }
        self._request: Request | None = None
        self._call: CommitCall[Any] | ReadCall[Any] | None = None
        self._sent: tuple[int, int, Method] | None = None
        self._last_sent = 0
        self._must_see = 0
        self._keys_with_unknown_outcome: set[bytes] = set()
        """The idempotency keys of the commands whose outcome is unknown, because an earlier call may have executed
        them."""

    @property
    def pid(self) -> int:
        """The simulated process id: always 1, because clients never crash, or 0 while the client is paused and accepts
        no connection."""
        return 0 if self.paused else 1

    @property
    def idle(self) -> bool:
        """Whether no call is in progress."""
        return self._call is None

    @property
    def command(self) -> AnyCommand | None:
        """The command of the current or most recent call, or None if that call is not a command."""
        return None if self._request is None else self._request.command

    def start_next_call(self) -> None:
        """Start the next call, unless one is in progress."""
        if not self.stopping and self._call is None:
            self.start(self._workload.next_request())

    def start_final_call(self) -> None:
        """Start the final call of the run, which the cluster must acknowledge."""
        self.start(self._workload.noop_request())

    def resume(self) -> None:
        """Resume the client after a pause."""
        self.paused = False

    def start(self, request: Request) -> None:
        """Start a call for the given request."""
        self._request = request
        deadline = self.world.now + request.seconds
        self.calls += 1
        if request.query is not None:
            self._must_see = self.cluster.checker.seen_index
            self._call = ReadCall(self._members, request.query, deadline=deadline)
            self.world.trace(self.name, "reads {}", request.query)
        else:
            assert request.command is not None, "the request has neither a command nor a query"
            self._call = CommitCall(self._members, request.command, key=request.key, deadline=deadline)
            self.world.trace(self.name, "sends {} with key {}", request.command, request.key.hex())
        self._continue_call(self.calls)

    # ---- the steps of one call, as in metaraft.protocol.client

    def _continue_call(self, call_number: int) -> None:
        if call_number != self.calls or self._call is None:
            return
        if self.paused:
            self.world.schedule(0.1, self._continue_call, call_number)
            return
        try:
            step = self._call.next(self.world.now)
            while not isinstance(step, Backoff) and self._channels[step.slot].outgoing is None:
                self._call.handle_failure(connection_lost_error(f"S{step.slot}", sent=False))
                step = self._call.next(self.world.now)
        except TrilithError as error:
            self._finish_call(error)
            return
        if isinstance(step, Backoff):
            self.world.schedule(step.seconds, self._continue_call, call_number)
        else:
            self._send(step)

    def _send(self, step: Send) -> None:
        self._last_sent += 1
        self._sent = (self._last_sent, step.slot, step.method)
        member, channel = self.cluster.members[step.slot], self._channels[step.slot]
        remaining_s = step.until - self.world.now
        call = channel.incoming, self._on_response, self._last_sent, step.method, step.body, remaining_s
        self.cluster.network.send(channel.outgoing, len(step.body), member.deliver_message, Process.handle_call, *call)
        self.world.schedule(remaining_s, self._on_timeout, self._last_sent)

    def _on_connection_changed(self, slot: int, connected: bool) -> None:
        self._members.record_connection_state(slot, connected)
        if not connected and self._sent is not None and self._sent[1] == slot:
            self._on_attempt_failed(connection_lost_error(f"S{slot}", sent=True))

    def _on_timeout(self, sent: int) -> None:
        if self._sent is not None and self._sent[0] == sent:
            self._on_attempt_failed(OutcomeUnknown("DeadlineExceeded", "no response before the deadline"))

    def _on_response(self, _pid: int, sent: int, ok: bool, body: bytes) -> None:
        if self._sent is None or self._sent[0] != sent:
            return
        if self.paused:
            self.world.schedule(0.1, self._on_response, _pid, sent, ok, body)
            return
        if not ok:
            self._on_attempt_failed(decode_error(body))
            return
        method, self._sent = self._sent[2], None
        call, checker = self._call, self.cluster.checker
        assert call is not None, "a response arrived while no call is in progress"
        assert self._request is not None
        try:
            if isinstance(call, ReadCall):
                assert self._request.query is not None
                answer = _decode_answer.decode(decode_read_response(body).answer)
                checker.check_read(self._request.query, answer, self._must_see)
                self._finish_call(call.record_response(body, self.world.now))
                return
            result = call.record_response(body, self.world.now)
            if method == Method.COMMIT and result is not None:
                checker.on_command_acknowledged(self._request.key, bytes(decode_commit_response(body).result))
                self._finish_call(result)
                return
        except TrilithError as error:  # the state machine refused the request, or has forgotten its result
            if isinstance(call, CommitCall) and not isinstance(error, OutcomeUnknown):
                checker.on_command_acknowledged(self._request.key, bytes(decode_commit_response(body).result))
            self._finish_call(error, by_state_machine=True)
            return
        self._continue_call(self.calls)

    def _on_attempt_failed(self, error: TrilithError) -> None:
        self._sent = None
        assert self._call is not None, "a request failed while no call is in progress"
        try:
            self._call.handle_failure(error)
        except TrilithError as final:
            self._finish_call(final)
            return
        self._continue_call(self.calls)

    def _finish_call(self, outcome: object, *, by_state_machine: bool = False) -> None:
        request, self._call = self._request, None
        assert request is not None
        if isinstance(outcome, TrilithError):
            self.world.trace(self.name, "receives error {}: {}", outcome.code, outcome.message)
            if isinstance(outcome, OutcomeUnknown):
                self._keys_with_unknown_outcome.add(request.key)
            elif (
                request.command is not None
                and not by_state_machine
                and request.key not in self._keys_with_unknown_outcome
            ):
                self.cluster.checker.on_command_reported_as_failed(request.key)
        else:
            self.world.trace(self.name, "receives {}", outcome)
        again = self._workload.record_outcome(request, outcome)
        if again is not None and not self.stopping:
            self.world.schedule(self.world.random_delay(0.05), self._repeat_request, again)
        else:
            self.world.schedule(self.world.random_delay(self._workload.pause_s), self.start_next_call)

    def _repeat_request(self, request: Request) -> None:
        if self._call is None:
            self.start(request)
