"""Injects the faults that destroy no data, and chooses their targets.

Each function takes the cluster under test and its own random generator, and undoes its fault before it returns. It
returns without injecting anything if all possible targets already have a fault.
"""

import signal
from collections.abc import Awaitable, Callable
from random import Random

import trio

from chaos.combined.site import ABSENT_AFTER_S, Site, poll
from chaos.faults.disk_errors import fail_calls
from chaos.faults.harness import JUMPS_S
from chaos.harness.network import BREAKS, SLOW, Change, hold_one_way
from chaos.harness.proxy import Proxy
from cluster.exit_codes import RoleExit

type Inject = Callable[[Site, Random], Awaitable[None]]
"""A function that injects one fault into the cluster under test, using the given random generator."""

ALL_MEMBERS_SHARE = 0.1
"""The share of kills that hit all members simultaneously."""

ABSENT_SHARE = 0.05
"""The share of killed chunk daemons that stay down long enough for their replicas to be recreated on other disks."""

DISK_S_MAX = 20.0
"""The time within which a process must notice a failed system call."""


async def kill(site: Site, rng: Random) -> None:
    """Kill a random process, or all members simultaneously, with SIGKILL, and restart them after a delay."""
    names = site.victims()
    victims = [rng.choice(names)] if names else []
    down_s = rng.uniform(0, 2)
    if rng.random() < ALL_MEMBERS_SHARE and {*site.roles.members} <= {*names}:
        victims = site.roles.members
    if victims and victims[0] in site.daemons and rng.random() < ABSENT_SHARE:
        down_s += ABSENT_AFTER_S
    if victims:
        with site.fault("kill", ", ".join(victims), victims):
            async with site.harness.killed(victims):
                await trio.sleep(down_s)


async def pause(site: Site, rng: Random) -> None:
    """Pause a random process with SIGSTOP for up to four seconds."""
    names = site.victims()
    seconds = rng.uniform(0.3, 4)
    if names:
        name = rng.choice(names)
        with site.fault("pause", name, [name]), site.harness.paused(name):
            await trio.sleep(seconds)


async def partition(site: Site, rng: Random) -> None:
    """Cut a member off from the other members and possibly from the API processes, or cut a chunk daemon off from the
    API processes."""
    members = site.roles.members
    names = [name for name in site.victims() if name in members or name in site.daemons]
    if not names:
        return
    name = rng.choice(names)
    links = site.idle(site.roles.links_of(name, with_apis=name not in members or rng.random() < 0.5))
    how, begin = rng.choice([*BREAKS.items(), ("stalled in one direction", hold_one_way)])
    await _change_links(site, "partition", f"links of {name} {how}", links, begin, rng.uniform(1, 5), name)


async def slow(site: Site, rng: Random) -> None:
    """Delay or throttle about a third of all network links for a few seconds."""
    nodes = [node.name for node in site.roles.config.nodes]
    links = [link for link in site.idle(site.roles.between(nodes, nodes)) if rng.random() < 1 / 3]
    what, begin = rng.choice([*SLOW.items()])
    await _change_links(site, "slow", f"{len(links)} links with {what}", links, begin, rng.uniform(1, 6))


async def _change_links(
    site: Site, kind: str, what: str, links: list[Proxy], begin: Change, seconds: float, *out: str
) -> None:
    """Apply the fault `begin` to the links for `seconds`, and then heal them.

    `out` names the processes that are unreachable during the fault.
    """
    if links:
        with site.fault(kind, what, [*links, *out]):
            for link in links:
                begin(link)
            await trio.sleep(seconds)
            for link in links:
                link.heal()


async def clock(site: Site, rng: Random) -> None:
    """Shift a random member's wall clock for a few seconds."""
    names = [name for name in site.roles.members if site.idle([f"clock of {name}"])]
    jump_s, seconds = rng.choice(JUMPS_S), rng.uniform(0.5, 5)
    if names:
        name = rng.choice(names)
        with site.fault("clock", f"{name} {jump_s:+g} s", [f"clock of {name}"]):
            site.harness.set_clocks([name], jump_s)
            await trio.sleep(seconds)
            site.harness.set_clocks([name], 0)


async def disk(site: Site, rng: Random) -> None:
    """Inject a disk error into a random member or chunk daemon.

    For a member, one fdatasync fails, which makes the member exit. For a chunk daemon, either one fdatasync fails or
    its disk is full for a few seconds.
    """
    names = [name for name in site.victims() if name in site.roles.members or name in site.daemons]
    is_full, seconds = rng.random() < 0.5, rng.uniform(1, 4)
    if not names:
        return
    name = rng.choice(names)
    process = site.roles.processes[name]
    if name in site.daemons and is_full:
        with site.fault("disk", f"the disk of {name} is full", [name]):
            async with fail_calls(process.pid, ("pwritev", "pwrite64"), "ENOSPC", "1+"):
                await trio.sleep(seconds)
        return
    with site.fault("disk", f"a failed fdatasync of {name}", [name]):
        async with fail_calls(process.pid, ("fdatasync",), "EIO", "1"):
            await poll(
                lambda: process.poll() is not None or bool(site.roles.log_entries(name, "disk_state")), DISK_S_MAX
            )
        if process.poll() is None:
            site.harness.signal(name, signal.SIGTERM)
        elif process.returncode != RoleExit.DISK:
            site.violation(f"{name} exited with the unexpected code {process.returncode} after a failed fdatasync")
        await site.harness.restart(name)
