"""Divides the memory limit of a host among its processes, and the part of a process among its buffers and caches.

The processes at rest and one command come first. The rest of the limit is the host's *budget*, which the processes
divide by the weights of their roles. Each process computes its part when it starts, so nothing is stored. Without a
limit, each buffer and cache has its full size.
"""

import math
import os
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from cluster import machine
from cluster.limits import CHUNK_BYTES, KIB, MIB, Limits, Timings

ROLES_VARIABLE = "TRILITH_HOST_ROLES"
"""Environment variable in which the supervisor lists the roles of all its processes."""

STARTED_SHARE = 0.9
"""The share of `rest_bytes` that processes take before their first request (measured)."""

_SHARED_BYTES = 48 * MIB
"""The supervisor, and the modules that its forks share (measured)."""

_COMMAND_BYTES = 40 * MIB
"""For a command, a health check or a child of a role, and for the cached code of the programs (measured)."""

_KERNEL_BYTES = 12 * MIB
"""For page tables, and for the code that is running."""


class _Role(NamedTuple):
    rest_bytes: int  # after some use (measured)
    weight: int


_ROLES = {
    "api": _Role(48 * MIB, 20),
    "api.steward": _Role(16 * MIB, 4),
    "chunkd": _Role(14 * MIB, 4),
    "metaraft": _Role(20 * MIB, 1),
    "edge": _Role(8 * MIB, 20),
}

_BYTES_PER_WEIGHT_MIN = 2 * MIB
"""With a smaller budget, the buffers that cannot shrink any additional exceed it."""


def rest_bytes(roles: Iterable[str]) -> int:
    """The memory that a host with these roles takes without requests."""
    return _SHARED_BYTES + sum(_ROLES[role].rest_bytes for role in roles)


def needed_bytes(roles: Sequence[str]) -> int:
    """The lowest limit that these roles keep under load, in steps of 32 MiB."""
    needed = rest_bytes(roles) + _COMMAND_BYTES + _BYTES_PER_WEIGHT_MIN * _weight(roles)
    return needed + -needed % (32 * MIB)


def shortage(limit: int, roles: Sequence[str]) -> str:
    """What is wrong with a limit for these roles, or an empty string."""
    if limit >= (needed := needed_bytes(roles)):
        return ""
    return (
        f"the memory limit of {limit // MIB} MiB is too low: this host takes about {rest_bytes(roles) // MIB} MiB at "
        f"rest, and needs {needed // MIB} MiB under load; raise the limit of its container or service"
    )


def announce_roles(roles: Iterable[str]) -> None:
    """Pass the roles of this host to the processes that start from now on."""
    if os.environ.get(ROLES_VARIABLE) != (text := " ".join(roles)):
        os.environ[ROLES_VARIABLE] = text


def _weight(roles: Iterable[str]) -> int:
    return sum(_ROLES[role].weight for role in roles)


class MemoryBudget:
    """The `limit` and the `roles` of this host, its budget `host_bytes`, and this process's part `own_bytes`."""

    limit: int | None = None
    roles: Sequence[str] = ()
    host_bytes = own_bytes = math.inf

    def adopt(self, role: str) -> None:
        """Read the limit for a process of this role. A process without a supervisor has the limit to itself."""
        self.limit = machine.memory_limit()
        if self.limit is not None:
            announced = [one for one in os.environ.get(ROLES_VARIABLE, "").split() if one in _ROLES]
            self.roles = announced if role in announced else [role]
            left = max(0, self.limit - rest_bytes(self.roles) - _COMMAND_BYTES)
            # The margin is for `autojoin`, for TLS between hosts, and for restarted processes, which share no modules.
            self.host_bytes = left - min(96 * MIB, max(0, left - 128 * MIB) // 2)
            self.own_bytes = self.host_bytes * _weight([role]) // _weight(self.roles)

    def size(self, share: float, most: int, least: int = 0) -> int:
        """This share of the process's part in bytes, within the bounds."""
        return int(max(least, min(most, share * self.own_bytes)))

    def count(self, each_bytes: int, most: int, least: int = 1) -> int:
        """One for every `each_bytes` of the process's part, within the bounds."""
        return self.size(1 / each_bytes, most, least)

    def socket_bytes(self, number: int) -> int | None:
        """What the kernel may buffer in each direction for the n-th open connection. None: as much as it likes, which
        is several MiB. Version 2 of cgroups counts these buffers against the limit."""
        least = self.size(1 / (4 * number), 128 * KIB, 64 * KIB)
        size = self.size(1 / (16 * number), MIB, least)
        return size if size < MIB else None

    def has_room(self, size: int) -> bool:
        """Whether the limit allows `size` more bytes at this moment. For rare work that the budget does not cover."""
        return self.limit is None or machine.held_bytes() + size + _KERNEL_BYTES <= self.limit

    def wait_s(self, usual_s: float) -> float:
        """How long a request waits for a buffer or a place. Few buffers make an ordinary burst a long queue."""
        return usual_s if self.own_bytes >= 512 * MIB else 4 * usual_s

    # The limits that follow the memory, unless the configuration sets them.

    def transfer_memory_bytes_max(self, limits: Limits) -> int:
        return _set_or(limits.transfer_memory_bytes_max, self.size(1 / 2, 256 * MIB, 3 * CHUNK_BYTES) // MIB * MIB)

    def stalled_bytes_max(self, limits: Limits) -> int:
        return _set_or(limits.stalled_bytes_max, self.size(1 / 8, 256 * MIB, 4 * MIB))

    def connections_max(self, limits: Limits) -> int:
        return _set_or(limits.connections_max, self.count(256 * KIB, 4096, 640))

    def zips_max(self, limits: Limits) -> int:
        return _set_or(limits.zips_max, self.count(128 * MIB, 8, 2))

    def zip_entries_max(self, limits: Limits) -> int:
        return _set_or(limits.zip_entries_max, self.count(8 * KIB, 50_000, 5000))

    def verified_after_read_max(self, limits: Limits) -> int:
        return _set_or(limits.verified_after_read_max, self.count(2 * KIB, 100_000, 5000))

    def journal_cache_bytes(self, limits: Limits) -> int:
        return _set_or(limits.journal_cache_bytes, self.size(1 / 2, 16 * MIB, MIB))

    def memory_wait_s(self, timings: Timings) -> float:
        return _set_or(timings.memory_wait_s, self.wait_s(5.0))


def _set_or[T](configured: T | None, automatic: T) -> T:
    return automatic if configured is None else configured


memory_budget = MemoryBudget()
"""The budget of this process. It has no bound until a server calls `adopt`."""
