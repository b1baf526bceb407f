"""Divides a host's memory limit among its processes, and each process's share among its buffers and caches.

The baseline memory of the idle processes and of one command is reserved first. The rest of the limit is the host's
*budget*, which the processes divide by the weights of their roles. Each process computes its share when it starts, so
nothing is stored. Without a limit, each buffer and cache has its full size.
"""

import math
import os
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from cluster import machine
from cluster.limits import CHUNK_BYTES, KIB, MIB, Limits, Timings

ROLES_VARIABLE = "TRILITH_HOST_ROLES"
"""Environment variable in which the supervisor lists the roles of all its processes."""

STARTED_SHARE = 0.9
"""The fraction of their idle memory (`idle_memory_bytes`) that processes use before their first request (measured)."""

_SHARED_BYTES = 48 * MIB
"""The memory of the supervisor and of the modules that its forks share (measured)."""

_COMMAND_BYTES = 52 * MIB
"""The memory reserved for a command or a node's child process. A full backup is the largest of these (measured)."""

_KERNEL_BYTES = 12 * MIB
"""The memory reserved for page tables and for the code that is being executed."""

_BASE_CONNECTIONS = 544
"""The connections of an API process in addition to those that grow with its budget. With these, one user can run 600
slow uploads under a memory limit of 256 MiB, and 1,000 under 512 MiB. Each takes about 56 KiB (measured)."""


class _RoleMemory(NamedTuple):
    idle_bytes: int  # memory of an idle process that has served some requests (measured)
    weight: int


_ROLES = {
    "api": _RoleMemory(48 * MIB, 20),
    "api.steward": _RoleMemory(16 * MIB, 4),
    "chunkd": _RoleMemory(14 * MIB, 4),
    "metaraft": _RoleMemory(20 * MIB, 1),
    "edge": _RoleMemory(8 * MIB, 20),
}

_BYTES_PER_WEIGHT_MIN = 2 * MIB
"""The minimum memory budget per unit of role weight (the weights by which a host's processes divide its memory). A
smaller budget could not hold the buffers even at their minimum sizes."""


def idle_memory_bytes(roles: Iterable[str]) -> int:
    """Return the memory that a host with these roles uses while idle."""
    return _SHARED_BYTES + sum(_ROLES[role].idle_bytes for role in roles)


def minimum_memory_limit_bytes(roles: Sequence[str]) -> int:
    """Return the lowest memory limit that these roles stay within under load, rounded up to 32 MiB."""
    needed = idle_memory_bytes(roles) + _COMMAND_BYTES + _BYTES_PER_WEIGHT_MIN * _total_role_weight(roles)
    return needed + -needed % (32 * MIB)


def describe_memory_shortage(limit: int, roles: Sequence[str]) -> str:
    """Return a warning if the memory limit is too low for these roles, or the empty string otherwise."""
    if limit >= (needed := minimum_memory_limit_bytes(roles)):
        return ""
    return (
        f"the memory limit of {limit // MIB} MiB is too low: this host uses about {idle_memory_bytes(roles) // MIB} "
        f"MiB when idle, and needs {needed // MIB} MiB under load; raise the limit of its container or service"
    )


def export_host_roles(roles: Iterable[str]) -> None:
    """Export the roles of this host's processes to the environment, for the processes that start later."""
    if os.environ.get(ROLES_VARIABLE) != (text := " ".join(roles)):
        os.environ[ROLES_VARIABLE] = text


def _total_role_weight(roles: Iterable[str]) -> int:
    return sum(_ROLES[role].weight for role in roles)


class MemoryBudget:
    """The memory available for buffers and caches: `host_bytes` for the host, and `own_bytes` for this process.

    Both derive from the host's memory `limit` and from the `roles` of its processes.
    """

    limit: int | None = None
    roles: Sequence[str] = ()
    host_bytes = own_bytes = math.inf

    def configure_for_role(self, role: str) -> None:
        """Read the memory limit and compute this process's share. Without a supervisor, the process gets all of it."""
        self.limit = machine.memory_limit()
        if self.limit is not None:
            announced = [one for one in os.environ.get(ROLES_VARIABLE, "").split() if one in _ROLES]
            self.roles = announced if role in announced else [role]
            left = max(0, self.limit - idle_memory_bytes(self.roles) - _COMMAND_BYTES)
            # Keep a memory margin for `autojoin`, for TLS between hosts, and for restarted processes, which share no
            # modules with the supervisor.
            self.host_bytes = left - min(96 * MIB, max(0, left - 128 * MIB) // 2)
            self.own_bytes = self.host_bytes * _total_role_weight([role]) // _total_role_weight(self.roles)

    def bytes_for_budget_share(self, share: float, most: int, least: int = 0) -> int:
        """Return the fraction `share` of this process's budget in bytes, clamped between `least` and `most`."""
        return int(max(least, min(most, share * self.own_bytes)))

    def count_fitting_in_budget(self, each_bytes: int, most: int, least: int = 1) -> int:
        """Return how many times `each_bytes` fits into this process's budget, clamped between `least` and `most`."""
        return self.bytes_for_budget_share(1 / each_bytes, most, least)

    def socket_buffer_bytes(self, number: int) -> int | None:
        """Return the socket buffer size, in each direction, for the n-th open connection.

        None leaves the kernel's default, which is several MiB. cgroup v2 counts these buffers against the memory limit.
        """
        least = self.bytes_for_budget_share(1 / (4 * number), 128 * KIB, 64 * KIB)
        size = self.bytes_for_budget_share(1 / (16 * number), MIB, least)
        return size if size < MIB else None

    def can_allocate(self, size: int) -> bool:
        """Return whether `size` more bytes fit under the memory limit right now. For rare work that has no memory
        reserved in the budget."""
        return self.limit is None or machine.unreclaimable_memory_bytes() + size + _KERNEL_BYTES <= self.limit

    def buffer_wait_timeout_s(self, usual_s: float) -> float:
        """Return how long a request may wait for a buffer or a slot.

        The wait is longer with little memory, because an ordinary burst then causes a long queue.
        """
        return usual_s if self.own_bytes >= 512 * MIB else 4 * usual_s

    @property
    def is_scarce(self) -> bool:
        """Whether unused memory must be returned promptly, because a command next to the server may need it."""
        return self.own_bytes < 128 * MIB

    # Limits that scale with the memory budget, unless the configuration sets them.

    def transfer_memory_bytes_max(self, limits: Limits) -> int:
        return _configured_or_automatic(
            limits.transfer_memory_bytes_max,
            self.bytes_for_budget_share(1 / 2, 256 * MIB, 3 * CHUNK_BYTES) // MIB * MIB,
        )

    def stalled_bytes_max(self, limits: Limits) -> int:
        return _configured_or_automatic(
            limits.stalled_bytes_max, self.bytes_for_budget_share(1 / 8, 256 * MIB, 4 * MIB)
        )

    def connections_max(self, limits: Limits) -> int:
        automatic = _BASE_CONNECTIONS + self.count_fitting_in_budget(256 * KIB, 4096 - _BASE_CONNECTIONS, 96)
        return _configured_or_automatic(limits.connections_max, automatic)

    def https_port_limits(self, limits: Limits) -> Limits:
        """Return the limits of an object port with TLS, whose connections need more than twice the memory."""
        automatic = self.count_fitting_in_budget(128 * KIB, self.connections_max(limits), 320)
        return replace(limits, connections_max=_configured_or_automatic(limits.connections_max, automatic))

    def operator_port_limits(self, limits: Limits) -> Limits:
        """Return the limits of the operator port. A small budget cannot hold a crowd on both ports."""
        most = self.count_fitting_in_budget(512 * KIB, usual := self.connections_max(limits), 64)
        if most >= usual:
            return limits
        requests_max = min(limits.requests_in_flight_max, most * 3 // 4)  # leaves connections for health checks
        return replace(limits, connections_max=most, requests_in_flight_max=requests_max)

    def zips_max(self, limits: Limits) -> int:
        return _configured_or_automatic(limits.zips_max, self.count_fitting_in_budget(128 * MIB, 8, 2))

    def zip_entries_max(self, limits: Limits) -> int:
        return _configured_or_automatic(limits.zip_entries_max, self.count_fitting_in_budget(8 * KIB, 50_000, 5000))

    def verified_after_read_max(self, limits: Limits) -> int:
        return _configured_or_automatic(
            limits.verified_after_read_max, self.count_fitting_in_budget(2 * KIB, 100_000, 5000)
        )

    def journal_cache_bytes(self, limits: Limits) -> int:
        return _configured_or_automatic(limits.journal_cache_bytes, self.bytes_for_budget_share(1 / 2, 16 * MIB, MIB))

    def memory_wait_s(self, timings: Timings) -> float:
        return _configured_or_automatic(timings.memory_wait_s, self.buffer_wait_timeout_s(5.0))


def _configured_or_automatic[T](configured: T | None, automatic: T) -> T:
    return automatic if configured is None else configured


memory_budget = MemoryBudget()
"""The memory budget of this process. It is unlimited until the node calls `configure_for_role`."""
