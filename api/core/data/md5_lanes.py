"""Computes the MD5 of several uploads at once, one in each lane of a SIMD vector.

Each step of MD5 needs the result of the step before, so a single message cannot use vector instructions. Eight messages
can, and with AVX-512 they take no longer than one.

An upload defers its MD5 until its chunk is stored. One pass then hashes that chunk, together with the bytes that up to
seven other uploads have received by then. No upload waits for others to arrive. Hashing before the wait for the disks
would find the other lanes empty (measured).

A deferred MD5 does not overlap the chunk's transfer. So an upload defers it only if there are more large uploads than
threads to hash them. All other uploads use hashlib, as do all uploads if the native module `_md5_lanes.c` is missing or
fails its self-test.
"""

import hashlib
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache, partial
from importlib import import_module
from itertools import islice
from types import ModuleType

import trio

from api.core.data.buffers import Buffer
from cluster.limits import KIB
from cluster.tasks import in_thread

LANES = 8
INSTRUCTION_SETS = ("AVX-512", "AVX2", "SSE2", "NEON")
"""The instruction sets of the native module, fastest first."""

_BLOCK_BYTES = 64
_INITIAL_STATE = bytes.fromhex("0123456789abcdeffedcba9876543210") + bytes(8 + _BLOCK_BYTES)
"""The C type `state` for an empty message: the four initial words of RFC 1321, the length and the tail."""

_SAMPLE_BYTES = 32 * KIB
"""The size of each message in the self-test, which takes about 2 ms in total."""

_SLOWDOWN_MAX = 1.25
"""How many times as long as hashlib the native module may need for one message. It is usually level with hashlib, so
this allows for noise and rejects a build without optimization."""


@dataclass(frozen=True, slots=True)
class NativeMd5:
    """The native module, set up for this processor. Fewer than `lanes_min` messages are hashed one after another,
    because a vector with so many idle lanes would be slower."""

    module: ModuleType
    instruction_set: str
    lanes_min: int

    def update(self, pairs: Sequence[tuple[bytearray, bytes | memoryview]]) -> None:
        """Add bytes to each of up to `LANES` states. The sizes may differ. Releases the GIL."""
        self.module.update(tuple(pairs), self.instruction_set, self.lanes_min)

    def digest(self, state: bytearray, size: int) -> bytes:
        """Return the MD5 of the `size` bytes that were added to a state."""
        padding = b"\x80" + bytes((55 - size) % _BLOCK_BYTES) + (8 * size).to_bytes(8, "little")
        self.update([(padded := state.copy(), padding)])
        return bytes(padded[:16])


@cache
def load_native_md5() -> NativeMd5 | str:
    """Load and test the native module. If it cannot be used, return the reason."""
    try:
        module = import_module("api.core.data._md5_lanes")
    except ImportError as error:
        return "the native module was not built" if isinstance(error, ModuleNotFoundError) else str(error)
    if (instruction_set := next(filter(module.supports, INSTRUCTION_SETS), None)) is None:
        return "the native module does not support this processor"
    vector, scalar = NativeMd5(module, instruction_set, 1), NativeMd5(module, instruction_set, LANES + 1)
    messages = [hashlib.shake_128(bytes(lane)).digest(_SAMPLE_BYTES + lane) for lane in range(LANES)]
    expected = [_hashlib_md5(message) for message in messages]
    if _digests(vector, messages) != expected or _digests(scalar, messages[-1:]) != expected[-1:]:
        return "the native module has failed its self-test"
    hashlib_s, scalar_s, vector_s = _shortest_times_s(
        partial(_hashlib_md5, messages[0]),
        partial(scalar.update, [(bytearray(_INITIAL_STATE), messages[0])]),
        partial(vector.update, [(bytearray(_INITIAL_STATE), message[:_SAMPLE_BYTES]) for message in messages]),
    )
    lanes_min = max(2, int(vector_s / scalar_s) + 1)
    if scalar_s > _SLOWDOWN_MAX * hashlib_s or lanes_min > LANES:
        return "the native module is slower on this processor"
    return NativeMd5(module, instruction_set, lanes_min)


def describe_md5() -> str:
    """Say how concurrent uploads compute their MD5 on this host."""
    native = load_native_md5()
    return f"hashlib ({native})" if isinstance(native, str) else f"{LANES} lanes with {native.instruction_set}"


def _hashlib_md5(message: bytes) -> bytes:
    return hashlib.md5(message, usedforsecurity=False).digest()


def _digests(native: NativeMd5, messages: Sequence[bytes]) -> list[bytes]:
    native.update(pairs := [(bytearray(_INITIAL_STATE), message) for message in messages])
    return [native.digest(state, len(message)) for state, message in pairs]


def _shortest_times_s(*functions: Callable[[], object]) -> list[float]:
    """Return each function's shortest time in alternating rounds, because other programs disturb single rounds."""

    def time_s(function: Callable[[], object]) -> float:
        began = time.perf_counter()
        function()
        return max(time.perf_counter() - began, 1e-9)

    rounds = [[time_s(function) for function in functions] for _ in range(7)]
    return [min(times) for times in zip(*rounds, strict=True)]


class Md5Lanes:
    """The deferred MD5s of one process. At most `threads` passes run at once."""

    def __init__(self, native: NativeMd5, threads: int) -> None:
        self.native = native
        self.unhashed: dict[DeferredMd5, None] = {}  # the MD5s with queued bytes, longest waiting first
        self._threads = threads
        self._passes = 0
        self._pass_ended = trio.lowlevel.ParkingLot()
        self._uploads: set[object] = set()

    def join(self, upload: object) -> DeferredMd5 | None:
        """Count a large upload until `leave`. Return its MD5, or None if the upload should use hashlib."""
        self._uploads.add(upload)
        is_busy = len(self._uploads) >= max(self._threads + 1, self.native.lanes_min)
        return DeferredMd5(self) if is_busy else None

    def leave(self, upload: object) -> None:
        """Stop counting an upload, if it has joined."""
        self._uploads.discard(upload)

    async def advance(self, first: DeferredMd5) -> None:
        """Run one pass for the next bytes of `first`, or wait for the end of another pass if that is not possible."""
        if first.is_hashing or self._passes == self._threads:
            await self._pass_ended.park()
            return
        others = (md5 for md5 in self.unhashed if md5 is not first and not md5.is_hashing)
        members, size = [first, *islice(others, LANES - 1)], first.spans[0].size
        buffers = [md5.spans[0].buffer.retain() for md5 in members]  # an upload may be closed during the pass
        pairs = [(md5.state, md5.spans[0].view()[:size]) for md5 in members]
        for md5 in members:
            md5.is_hashing = True
        self._passes += 1
        try:
            with trio.CancelScope(shield=True):  # the other uploads rely on this pass
                await in_thread(self.native.update, pairs)
            for md5, (_, view) in zip(members, pairs, strict=True):
                md5.record_hashed(len(view))
        finally:
            self._passes -= 1
            for md5, buffer in zip(members, buffers, strict=True):
                md5.is_hashing = False
                buffer.release()
            self._pass_ended.unpark_all()


@dataclass(slots=True)
class _Span:
    """A range of bytes in a buffer. The span holds a reference to the buffer."""

    buffer: Buffer
    start: int
    size: int

    def view(self) -> memoryview:
        return self.buffer.view[self.start : self.start + self.size]


class DeferredMd5:
    """The MD5 of one upload. `close` must be called at the end."""

    def __init__(self, lanes: Md5Lanes) -> None:
        self.state = bytearray(_INITIAL_STATE)
        self.spans: deque[_Span] = deque()  # the bytes that are not hashed yet
        self.is_hashing = False
        self._lanes = lanes
        self._hashed = 0

    def add(self, buffer: Buffer, start: int, stop: int) -> None:
        """Queue the next bytes of the upload. They must not change until they are hashed."""
        if self.spans and self.spans[-1].buffer is buffer:
            self.spans[-1].size += stop - start
        else:
            self.spans.append(_Span(buffer.retain(), start, stop - start))
        self._lanes.unhashed[self] = None

    async def hash_until(self, offset: int) -> None:
        """Wait until the upload's bytes up to this offset are hashed. A cancellation does not affect other uploads."""
        while self._hashed < offset and self.spans:
            await self._lanes.advance(self)

    def record_hashed(self, size: int) -> None:
        """Drop `size` bytes from the first span, unless the MD5 was closed during their pass."""
        if not self.spans:
            return
        span = self.spans[0]
        span.start, span.size, self._hashed = span.start + size, span.size - size, self._hashed + size
        if not span.size:
            self.spans.popleft().buffer.release()
        if not self.spans:
            del self._lanes.unhashed[self]

    def digest(self) -> bytes:
        """Return the MD5 of all added bytes, which must have been hashed."""
        assert not self.spans, "the MD5 of an upload was read before all of its bytes were hashed"
        return self._lanes.native.digest(self.state, self._hashed)

    def close(self) -> None:
        """Release the buffers of all bytes that are not hashed yet."""
        self._lanes.unhashed.pop(self, None)
        while self.spans:
            self.spans.pop().buffer.release()
