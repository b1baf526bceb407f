"""The history under a wrong clock: a time is answered rightly or refused, and nothing is freed early."""

from metaraft.protocol.bucket_snapshots import HISTORY_MS_MAX, Schedule
from metaraft.protocol.clock import ClockReading
from metaraft.protocol.commands.bucket_snapshots import MaintainSnapshots, SetHistory, SetSchedules
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.envelope import Batch
from metaraft.protocol.queries.bucket_snapshots import GetSnapshots
from metaraft.rows.schema import Kind
from tests.metaraft.metadata import START_MS, Metadata, encode, envelope, put, results, with_bucket
from tests.metaraft.state.bucket_snapshots.reading import data_at, labels, past_rows, settle

MINUTE_MS = 60_000
YEAR_MS = 365 * 1440 * MINUTE_MS


class Clocked(Metadata):
    """Metadata whose leader's wall clock is `ahead_ms` ahead of the true time `real_ms`."""

    def __init__(self):
        super().__init__()
        self.real_ms, self.ahead_ms, self._read_ms = START_MS, 0, START_MS

    def at(self, minute, *commands, ahead_ms=0):
        self.real_ms, self.ahead_ms = START_MS + minute * MINUTE_MS, ahead_ms
        for command in commands or [Touch()]:
            self.do(command)

    def do(self, command):
        reading = ClockReading(self.real_ms + self.ahead_ms, self.real_ms - self._read_ms)
        self._read_ms, self.now_ms = self.real_ms, max(self.now_ms, reading.wall_ms)
        applied = self.machine.apply(
            encode(Batch(self.now_ms, (envelope(command, self.next_key(), self.now_ms),), reading))
        )
        self.machine.flush()
        return results(applied)[0]

    def shown(self, minute):
        data = data_at(self, time_ms=START_MS + minute * MINUTE_MS)
        return data if isinstance(data, str) else data.get("k")


def test_a_clock_that_was_a_year_ahead_costs_only_the_times_around_it():
    meta = with_bucket(Clocked())
    meta.at(0, SetHistory("b", 100 * MINUTE_MS), put("k", b"first"))
    meta.at(10, put("k", b"second"))
    meta.at(20, put("k", b"in the future"), ahead_ms=YEAR_MS)
    settle(meta)
    assert meta.shown(5) == b"first"
    meta.at(30)
    settle(meta)
    meta.at(40, put("k", b"last"))
    meta.at(50)
    shown = [b"first", "OutsideHistory", "OutsideHistory", b"in the future", b"last", "TimeNotReached"]
    assert [meta.shown(minute) for minute in range(5, 60, 10)] == shown
    for minute in (115, 135, 145):
        meta.at(minute)
        settle(meta)
        assert meta.shown(45) == b"last"
    assert past_rows(meta) == [Kind.TIMELINE]


def test_a_window_that_began_under_a_wrong_clock_begins_again_when_the_clock_is_corrected():
    meta = with_bucket(Clocked())
    meta.at(1, SetHistory("b", YEAR_MS), put("k", b"first"), put("k", b"second"), ahead_ms=YEAR_MS)
    meta.at(10)
    settle(meta)
    meta.at(20, put("k", b"third"))
    assert (meta.shown(5), meta.shown(15)) == ("OutsideHistory", b"second")
    assert past_rows(meta).count(Kind.PAST) == 1


def test_a_small_step_back_of_the_date_keeps_the_order_of_the_changes():
    meta = with_bucket(Clocked())
    meta.at(1, ahead_ms=YEAR_MS)  # from here on the date follows the wall clock, and not the state time
    meta.at(2, SetHistory("b", YEAR_MS), put("k", b"first"))
    meta.at(3, put("k", b"second"), ahead_ms=5 * MINUTE_MS)
    meta.at(4, put("k", b"third"))
    meta.at(10)
    assert [meta.shown(minute) for minute in (7, 8, 9)] == [b"first", b"third", b"third"]


def test_a_schedule_goes_on_after_a_clock_was_ahead():
    meta = with_bucket(Clocked())
    meta.at(0, SetSchedules("b", (Schedule(60 * MINUTE_MS, 10),)), MaintainSnapshots("b"))
    meta.at(0, MaintainSnapshots("b"), MaintainSnapshots("b"), ahead_ms=YEAR_MS)
    meta.at(0, MaintainSnapshots("b"), MaintainSnapshots("b"))
    meta.at(60, MaintainSnapshots("b"))
    assert len(set(labels(meta))) == 4


def test_the_length_of_a_window_and_the_times_in_a_query_are_checked():
    meta = with_bucket()
    assert meta.code(SetHistory("b", -1)) == meta.code(SetHistory("b", HISTORY_MS_MAX + 1)) == "InvalidArgument"
    meta.do(SetHistory("b", HISTORY_MS_MAX))
    assert meta.ask(GetSnapshots("b")).past.oldest_ms == START_MS
    assert [data_at(meta, time_ms=time_ms) for time_ms in (-1, 0, 2**64)] == [*["OutsideHistory"] * 2, "TimeNotReached"]
