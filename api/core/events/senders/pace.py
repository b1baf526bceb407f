"""Sends no more to a target than it can take. All buckets of a target share one pace. All values are chosen.

Rules:
* The number of messages in progress begins at `FIRST`. It grows as far as a target with a single worker would still
  respond in time: a message that has timed out stays in that worker's queue, where it delays its own repetition.
* A sign of overload halves that number, once for each message. So a message that always fails slows no others for long.
* A target that asks for a pause gets nothing during it. The spacing of messages then doubles, and shrinks again with
  each success, which finds the rate of a target that does not state it.
"""

import trio

from api.core.events.senders import Message, Sender
from cluster.backoff import Backoff
from cluster.errors import Unavailable

FIRST = 4

_TIMEOUT_SHARE = 0.75
"""The share of the timeout that messages may spend in the target's queue."""

_GROWTH_MIN = 0.05
"""The growth for each timely success, so that a slow target with many workers also gets additional messages."""

_SPACING_S_MIN, _SPACING_S_MAX, _SPACING_KEPT = 0.005, 2.0, 0.95

_WAIT_S_MAX = 5.0
"""In a longer pause a message fails at once, so that each bucket shows the cause, and `target skip` takes effect."""

_REMEMBERED_MAX = 1000


class Overloaded(Unavailable):
    """A failure after which the target needs fewer messages, and none during the `pause`."""

    def __init__(self, code: str, message: str, pause: Backoff | None = None) -> None:
        super().__init__(code, message)
        self.pause = pause


class Paced:
    """A sender that passes at most `parallel_max` messages at once to another, which waits `timeout_s` for each."""

    def __init__(self, sender: Sender, parallel_max: int, timeout_s: float) -> None:
        self._sender = sender
        self._parallel_max = parallel_max
        self._timely_s = _TIMEOUT_SHARE * timeout_s
        self._parallel = float(FIRST)
        self._running = 0
        self._turn = trio.StrictFIFOLock()
        self._ended = trio.lowlevel.ParkingLot()
        self._overloading: set[str] = set()  # ids of messages
        self._spacing_s = 0.0
        self._next_at = self._paused_at = trio.current_time()
        self._pauses = 0  # since the last success
        self._cause = "", ""

    async def send(self, message: Message) -> None:
        if self._turn.locked() or not self._has_room or self._next_at > trio.current_time():
            await self._wait_for_turn()
        self._running += 1
        began, running = trio.current_time(), self._running
        self._next_at = began + self._spacing_s
        try:
            await self._sender.send(message)
        except Overloaded as error:
            self._slow_down(message, error, began)
            raise
        else:
            self._speed_up(began, running)
        finally:
            self._running -= 1
            self._ended.unpark()

    @property
    def _has_room(self) -> bool:
        return self._running + 1 <= self._parallel

    async def _wait_for_turn(self) -> None:
        async with self._turn:
            while (wait_s := self._next_at - trio.current_time()) > 0 or not self._has_room:
                if wait_s > _WAIT_S_MAX:
                    raise Unavailable(*self._cause)
                await (trio.sleep_until(self._next_at) if wait_s > 0 else self._ended.park())

    def _speed_up(self, began: float, running: int) -> None:
        if began < self._paused_at:
            return
        self._pauses = 0
        self._spacing_s = self._spacing_s * _SPACING_KEPT if self._spacing_s > _SPACING_S_MIN else 0.0
        if (took_s := max(trio.current_time() - began, 1e-6)) < self._timely_s:
            safe = running * self._timely_s / took_s
            growth_min = _GROWTH_MIN if running + 1 > self._parallel else 0.0
            self._parallel = min(max(safe, self._parallel + growth_min), self._parallel + 1, self._parallel_max)

    def _slow_down(self, message: Message, error: Overloaded, began: float) -> None:
        if len(self._overloading) >= _REMEMBERED_MAX:
            self._overloading.clear()
        if message.id not in self._overloading:
            self._overloading.add(message.id)
            self._parallel = max(1.0, self._parallel / 2)
        if error.pause is None:
            return
        if began >= self._paused_at:  # messages that were in progress together cause one pause
            if not self._pauses:
                self._spacing_s = min(2 * max(self._spacing_s, 2 * _SPACING_S_MIN), _SPACING_S_MAX)
            self._pauses, self._paused_at = self._pauses + 1, trio.current_time()
        self._parallel, self._cause = 1.0, (error.code, error.message)
        self._next_at = max(self._next_at, trio.current_time() + error.pause.after(max(1, self._pauses)))
