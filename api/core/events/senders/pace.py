"""Adapts the send rate to what a target can handle. All buckets of a target share one rate. The constants are not
measured.

Rules:
* The number of messages in flight starts at `INITIAL_CONCURRENCY`. It grows only as far as a target with a single
  worker would still respond in time, because a message that has timed out stays in that worker's queue and delays its
  own retry.
* A sign of overload halves that number, but only once per message. So a message that always fails does not slow down
  the others for long.
* A target that requests a pause receives nothing during the pause. The interval between messages then doubles, and
  shrinks again with each success. This finds the rate limit of a target that does not state it.
"""

import trio

from api.core.events.senders import Message, Sender
from cluster.errors import Unavailable
from trilith._backoff import Backoff

INITIAL_CONCURRENCY = 4

_TIMEOUT_SHARE = 0.75
"""The fraction of the send timeout that messages may spend in the target's queue."""

_GROWTH_MIN = 0.05
"""The minimum increase in the number of concurrent messages after each message that a target acknowledges in time, so
that a slow target with many workers also gets more messages."""

_SPACING_S_MIN, _SPACING_S_MAX, _SPACING_DECAY = 0.005, 2.0, 0.95

_WAIT_S_MAX = 5.0
"""The longest time that a message waits for the end of a pause that its target has requested.

During a longer pause the message fails immediately, so that each bucket's status shows the cause and the command
`target skip` takes effect.
"""

_OVERLOADING_IDS_MAX = 1000


class Overloaded(Unavailable):
    """A failure which means that the target should get fewer messages, and none at all during `pause`."""

    def __init__(self, code: str, message: str, pause: Backoff | None = None) -> None:
        super().__init__(code, message)
        self.pause = pause


class ThrottledSender:
    """Wraps a sender and adapts its rate, with at most `parallel_max` messages in flight.

    `timeout_s` is the wrapped sender's timeout for each message.
    """

    def __init__(self, sender: Sender, parallel_max: int, timeout_s: float) -> None:
        self._sender = sender
        self._parallel_max = parallel_max
        self._timely_s = _TIMEOUT_SHARE * timeout_s
        self._parallel = float(INITIAL_CONCURRENCY)
        self._running = 0
        self._queue_lock = trio.StrictFIFOLock()
        self._ended = trio.lowlevel.ParkingLot()
        self._overloading: set[str] = set()  # ids of the messages that already caused a slowdown
        self._spacing_s = 0.0
        self._next_at = self._paused_at = trio.current_time()
        self._pauses = 0  # number of pauses since the last success
        self._cause = "", ""

    async def send(self, message: Message) -> None:
        if self._queue_lock.locked() or not self._has_capacity or self._next_at > trio.current_time():
            await self._wait_until_allowed_to_send()
        self._running += 1
        began, running = trio.current_time(), self._running
        self._next_at = began + self._spacing_s
        try:
            await self._sender.send(message)
        except Overloaded as error:
            self._decrease_send_rate(message, error, began)
            raise
        else:
            self._increase_send_rate(began, running)
        finally:
            self._running -= 1
            self._ended.unpark()

    @property
    def _has_capacity(self) -> bool:
        return self._running + 1 <= self._parallel

    async def _wait_until_allowed_to_send(self) -> None:
        async with self._queue_lock:
            while (wait_s := self._next_at - trio.current_time()) > 0 or not self._has_capacity:
                if wait_s > _WAIT_S_MAX:
                    raise Unavailable(*self._cause)
                await (trio.sleep_until(self._next_at) if wait_s > 0 else self._ended.park())

    def _increase_send_rate(self, began: float, running: int) -> None:
        if began < self._paused_at:
            return
        self._pauses = 0
        self._spacing_s = self._spacing_s * _SPACING_DECAY if self._spacing_s > _SPACING_S_MIN else 0.0
        if (took_s := max(trio.current_time() - began, 1e-6)) < self._timely_s:
            safe = running * self._timely_s / took_s
            growth_min = _GROWTH_MIN if running + 1 > self._parallel else 0.0
            self._parallel = min(max(safe, self._parallel + growth_min), self._parallel + 1, self._parallel_max)

    def _decrease_send_rate(self, message: Message, error: Overloaded, began: float) -> None:
        if len(self._overloading) >= _OVERLOADING_IDS_MAX:
            self._overloading.clear()
        if message.id not in self._overloading:
            self._overloading.add(message.id)
            self._parallel = max(1.0, self._parallel / 2)
        if error.pause is None:
            return
        if began >= self._paused_at:  # pauses requested in response to concurrent messages count as a single pause
            if not self._pauses:
                self._spacing_s = min(2 * max(self._spacing_s, 2 * _SPACING_S_MIN), _SPACING_S_MAX)
            self._pauses, self._paused_at = self._pauses + 1, trio.current_time()
        self._parallel, self._cause = 1.0, (error.code, error.message)
        self._next_at = max(self._next_at, trio.current_time() + error.pause.delay_after_failures(max(1, self._pauses)))
