"""A state machine whose leader has a wall clock that a test controls."""

from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.envelope import Batch
from metaraft.protocol.messages import encode
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.server.state_clock import StateClock
from tests.metaraft.metadata import START_MS, Metadata, envelope, put, results, with_bucket

HOUR_MS = 3_600_000
TEN_YEARS_MS = 3653 * 24 * HOUR_MS


class Leader:
    """A state machine, and a leader whose wall clock is `wrong_ms` ahead of `real_ms`."""

    def __init__(self, level=3, wrong_ms=0, is_trusted=False):
        self.metadata, self.real_ms, self.wrong_ms = Metadata(level), START_MS, wrong_ms
        self.metadata.now_ms += wrong_ms
        with_bucket(self.metadata)
        self.is_synchronized, self.is_trusted = False, is_trusted
        self.restart(0)

    def restart(self, down_ms):
        self.real_ms += down_ms
        self.timer = StateClock(
            synchronized=lambda _: self.is_synchronized,
            is_trusted=self.is_trusted,
        )
        self.timer.start_leading(self.metadata.machine.state_time_ms, self.real_ms / 1000, self.real_ms + self.wrong_ms)
        self.do(Touch())

    def run(self, duration_ms):
        self.real_ms += duration_ms
        self.do(Touch())

    def do(self, command, key=None):
        now, wall_ms, machine = self.real_ms / 1000, self.real_ms + self.wrong_ms, self.metadata.machine
        stamp = self.timer.advance_state_time_ms(now, wall_ms)
        sent = envelope(command, key or self.metadata.next_key(), stamp + 1000, version=machine.level)
        applied = machine.apply(encode(Batch(stamp, (sent,), self.timer.take_reading(now, wall_ms))))
        machine.flush()
        return results(applied)[0]

    @property
    def clock(self):
        return self.metadata.ask(GetSpace()).space.clock

    def date_ms(self):
        return self.do(put("k")).created_ms
