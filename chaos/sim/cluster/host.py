"""Base classes for a simulated machine and its process, shared by Trilith's members and by the unmodified PySyncObj
nodes.

A machine outlives its processes. Messages and timers that belong to one process never reach the next process.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from chaos.sim.cluster.network import Channel, Network
from chaos.sim.cluster.world import World


class Machine[P: HostedProcess]:
    """The simulated machine of one Raft member, which has the number `slot`. `process` is None while no process is
    running."""

    def __init__(self, world: World, slot: int) -> None:
        self.world = world
        self.slot = self.host = slot
        self.name = f"S{slot}"
        self.process: P | None = None
        self.last_pid = 0
        self.paused = False

    @property
    def pid(self) -> int:
        """The id of the process that accepts connections, or 0 if the machine is paused or runs no process."""
        return 0 if self.process is None or self.paused else self.process.pid

    def resume(self) -> None:
        """Resume the paused process, as SIGCONT does."""
        if self.paused:
            self.paused = False
            self.world.trace(self.name, "resumes")
            if self.process is not None:
                self.process.run_deferred_calls()

    def deliver_message(self, pid: int, handle: Callable[..., None], *arguments: object) -> None:
        """Deliver a message by calling the method `handle` on process `pid`, unless that process has exited."""
        if self.process is not None and self.process.pid == pid:
            self.process.run(handle, self.process, *arguments)


class HostedProcess:
    """A simulated process that can be paused, and has a channel to every other member."""

    def __init__(self, member: Machine[Any], pid: int, network: Network) -> None:
        self.member = member
        self.world = member.world
        self.pid = pid
        self.network = network
        self.channels: dict[int, Channel] = {}
        self._deferred: list[tuple[Callable[..., None], tuple[object, ...]]] = []

    def connect(self, members: Mapping[int, Machine[Any]], on_change: Callable[[int, bool], None]) -> None:
        """Open a channel to every other member. `on_change` is called with a member's slot and whether it is
        connected."""
        for other in members.values():
            if other is not self.member:
                changed = partial(self.run, on_change, other.slot)
                self.channels[other.slot] = self.network.open_channel(self.member, other, changed)

    def disconnect(self, *, power_cut: bool) -> None:
        """Close the channels of an exited process. Its peers see a reset immediately, or only later after a power
        cut."""
        for channel in self.channels.values():
            self.network.close_channel(channel)
        self.network.on_process_exit(self.member, immediately=not power_cut)

    def run(self, callback: Callable[..., None], *arguments: object) -> None:
        """Call `callback` now, or after the pause if the process is paused. Do nothing if the process has exited."""
        if self.member.process is not self:
            return
        if self.member.paused:
            self._deferred.append((callback, arguments))
        else:
            callback(*arguments)

    def run_deferred_calls(self) -> None:
        """Schedule all calls that were deferred while the process was paused."""
        deferred, self._deferred = self._deferred, []
        for callback, arguments in deferred:
            self.call_later(0.0, callback, *arguments)

    def call_later(self, delay_s: float, callback: Callable[..., None], *arguments: object) -> None:
        """Call `callback` after a delay, unless the process has exited by then."""
        self.world.schedule(delay_s, self.run, callback, *arguments)
