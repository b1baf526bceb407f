"""Simulated API processes that read a member's database directly, using the product's own notices and rules.

A notice is the status that a member publishes so that a reader can tell whether its database is current. The readers
take the steps of `metaraft.direct.reader`, and may be paused between any two steps. They receive the notices of all
members, whatever happens to the network. Two things are stricter than in the product:
* Notices of any age are accepted, because no guarantee may depend on a clock.
* A read must show everything that any member had applied when the read began, because a backup may have shown that data
  to a client.
"""

from collections.abc import Callable
from math import inf
from random import Random

import msgspec

from chaos.sim.cluster.client import Client
from chaos.sim.cluster.environment import Environment
from chaos.sim.cluster.process import Process
from chaos.sim.oracle.invariants import Violation
from metaraft.direct import notices
from metaraft.direct.notices import Notice
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket
from metaraft.protocol.commands.objects import DeleteObject, PutObject
from metaraft.protocol.commands.transactions import RenameObject, Transact
from metaraft.protocol.commands.uploads import CompleteUpload
from metaraft.protocol.messages import encode
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.protocol.queries import QueryRequest, QueryResult
from metaraft.protocol.queries.objects import GetObject, ListObjects

INTERVAL_S = 0.02
"""The mean time between two reads by one simulated reader."""

PAUSE_PROBABILITY, PAUSE_S = 0.002, 1.5
"""The probability of a pause between two steps of a read, and the maximum length of the pause, which is longer than an
election."""

RECONNECT_PROBABILITY = 0.01
"""The probability that a direct reader (a process that reads a member's database without the leader), before a read,
drops the published statuses (notices) of member processes that have exited."""

_decode_answer: msgspec.msgpack.Decoder[QueryResult] = msgspec.msgpack.Decoder(QueryResult)


class DirectReader:
    """Repeatedly reads the keys that clients have just written, directly from a member's database.

    The reader has its own random source and changes nothing, so it does not affect the rest of a seed's run.
    """

    def __init__(self, cluster: Environment, number: int, clients: Callable[[], list[Client]]) -> None:
        self._clients = clients
        self._cluster = cluster
        self._world = cluster.world
        self._name = f"D{number}"
        self._random = Random(f"{cluster.world.seed} {self._name}")
        self._processes: dict[int, Process] = {}
        self._query = GetObject("bucket", "key", with_holders=False)
        self._must_see = 0

    def schedule_next_read(self) -> None:
        """Schedule the next read after a random delay."""
        self._world.schedule(2 * INTERVAL_S * self._random.random(), self._start_read)

    def has_lost_a_member(self) -> bool:
        """Return whether one of the member processes whose published statuses (notices) this reader uses has exited."""
        return any(process.member.process is not process for process in self._processes.values())

    def _start_read(self) -> None:
        if self._random.random() < RECONNECT_PROBABILITY:
            self._processes = {slot: one for slot, one in self._processes.items() if one.member.process is one}
        for slot, member in self._cluster.members.items():
            if member.process is not None:
                self._processes.setdefault(slot, member.process)
        # The query omits the chunk locations: a write to another key that shares a chunk may add locations, and a
        # reader needs only the locations from the object's own commit.
        command = self._random.choice(self._clients()).command
        match self._random.choice(command.operations) if isinstance(command, Transact) else command:
            case RenameObject(bucket, source_key, key):
                self._query = GetObject(bucket, self._random.choice((source_key, key)), with_holders=False)
            case PutObject(bucket=bucket, key=key) | DeleteObject(bucket, key) | CompleteUpload(bucket, key):
                self._query = GetObject(bucket, key, with_holders=False)
            case CreateBucket(bucket) | DeleteBucket(bucket):
                self._query = GetObject(bucket, self._query.key, with_holders=False)
            case _:
                pass
        checker = self._cluster.checker
        self._must_see = max(checker.seen_index, checker.applied_index)
        self._read_if_database_is_current()

    def _read_if_database_is_current(self) -> None:
        self._read_published_statuses([])

    def _read_published_statuses(self, found: list[Notice | None]) -> None:
        processes = [*self._processes.values()]
        while len(found) < len(processes):
            found.append(notices.decode_notice(processes[len(found)].notice))
            if self._maybe_pause_before_step(self._read_published_statuses, found):
                return
        leader = notices.find_readable_local_member(found, len(found), self._query.key, -inf)
        if leader is None or self.has_lost_a_member():
            self._cluster.count("direct reads that fell back to the leader")
            self.schedule_next_read()
        elif not self._maybe_pause_before_step(self._read_database, processes[leader]):
            self._read_database(processes[leader])

    def _read_database(self, process: Process) -> None:
        if not process.lost_power:  # a power cut also stops the reader, which runs on the same host
            self._check_answer(process, self._run_query_on_member(process))
        self.schedule_next_read()

    def _sent_query(self) -> GetObject | ListObjects:
        return self._query

    def _run_query_on_member(self, process: Process) -> QueryResult:
        request = encode(QueryRequest(DEFAULT_SPACE, self._sent_query()))
        return _decode_answer.decode(process.database.run_query_nowait(request).encoded)

    def _check_answer(self, process: Process, answer: QueryResult) -> None:
        try:
            self._cluster.checker.check_read(self._sent_query(), answer, self._must_see, counted_as="direct reads")
        except Violation:  # only wrong reads are traced: correct ones would crowd out the other events
            self._world.trace(self._name, "reads the database of {} directly", process.member.name)
            raise

    def _maybe_pause_before_step[T](self, step: Callable[[T], None], argument: T) -> bool:
        """With a small probability, schedule `step` to run after a pause and return True. Otherwise return False."""
        if self._random.random() >= PAUSE_PROBABILITY:
            return False
        self._world.schedule(PAUSE_S * self._random.random(), step, argument)
        return True


class LocalMemberReader(DirectReader):
    """A simulated API process that reads the database of the member on its own host. It picks that member again for
    each read, and requests the published statuses (notices) of the members on other hosts."""

    _local: Process

    def _read_if_database_is_current(self) -> None:
        running = [member.process for member in self._cluster.members.values() if member.process is not None]
        if not running:
            self.schedule_next_read()
            return
        self._random.shuffle(running)
        self._local, *others = running
        own = notices.decode_notice(self._local.notice)
        assert own is not None, "a notice cannot be partly written in the simulation"
        self._request_member_statuses(
            (own, [], others[: self._random.randint(own.majority - 1, len(self._cluster.members))])
        )

    def _request_member_statuses(self, state: tuple[Notice, list[Notice | None], list[Process]]) -> None:
        own, found, others = state
        while others:
            if (process := others.pop()).member.process is process:
                found.append(notices.decode_notice(process.status_for_remote_reader(own.applied)))
            if self._maybe_pause_before_step(self._request_member_statuses, state):
                return
        if notices.find_readable_local_member([own, *found], 1, self._query.key, -inf) is None:
            self._cluster.count("direct reads that fell back to the leader")
            self.schedule_next_read()
        else:
            self._cluster.count("direct reads confirmed by other hosts")
            self._read_database(self._local)


class RemoteReader(DirectReader):
    """A simulated API process that uses direct reads (reads that bypass the leader) although its host has no member. It
    sends its query to a random member, and requests the published statuses (notices) of other members. The calls arrive
    in any order."""

    _queried_process: Process
    _found: list[Notice | None]
    _answer: QueryResult

    def _read_if_database_is_current(self) -> None:
        running = [member.process for member in self._cluster.members.values() if member.process is not None]
        if not running:
            self.schedule_next_read()
            return
        calls = self._random.sample(running, self._random.randint(len(running) // 2 + 1, len(running)))
        self._queried_process, self._found = self._random.choice(calls), [None]
        self._call_members(calls)

    def _call_members(self, calls: list[Process]) -> None:
        while calls:
            if (process := calls.pop()).member.process is process:
                self._collect_response(process)
            if self._maybe_pause_before_step(self._call_members, calls):
                return
        if notices.is_leader_answer_current(self._found, self._query.key, -inf):
            self._cluster.count("direct reads answered by the leader")
            self._check_answer(self._queried_process, self._answer)
        else:
            self._cluster.count("direct reads that fell back to the leader")
        self.schedule_next_read()

    def _collect_response(self, process: Process) -> None:
        notice = notices.decode_notice(process.status_for_remote_reader(process.database.applied))
        if process is self._queried_process:
            self._found[0], self._answer = notice, self._run_query_on_member(process)
        else:
            self._found.append(notice)


class ListingReader(DirectReader):
    """A simulated API process that computes a Raft read index from the published statuses (notices) of some members,
    and then lists a bucket at a random member."""

    def schedule_next_read(self) -> None:
        # Runs less often than the other readers, because a listing is expensive to check against the model.
        self._world.schedule(4 * INTERVAL_S, super().schedule_next_read)

    def _sent_query(self) -> ListObjects:
        return ListObjects(self._query.bucket)

    def _read_if_database_is_current(self) -> None:
        asked = self._random.sample([*self._processes.values()], self._random.randint(0, len(self._processes)))
        self._collect_statuses_and_list_keys((asked, []))

    def _collect_statuses_and_list_keys(self, state: tuple[list[Process], list[Notice | None]]) -> None:
        asked, found = state
        while asked:
            if (process := asked.pop()).member.process is process:
                found.append(notices.decode_notice(process.notice))
            if self._maybe_pause_before_step(self._collect_statuses_and_list_keys, state):
                return
        if (index := notices.confirmed_read_index(found, -inf)) is not None:
            process = self._random.choice([*self._processes.values()])
            if notices.has_member_applied_index(notices.decode_notice(process.notice), index):
                self._cluster.count("direct listings")
                self._read_database(process)
                return
        self.schedule_next_read()
