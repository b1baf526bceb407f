"""Injects the faults that destroy no data, and chooses their targets.

Each function takes the cluster under test and its own random generator, and undoes its fault before it returns. It
returns without injecting anything if all possible targets already have a fault.
"""

import signal
from collections.abc import Awaitable, Callable
from random import Random

import trio

from chaos.combined.site import ABSENT_AFTER_S, ClusterUnderTest, wait_for_condition
from chaos.faults.disk_errors import failing_system_calls
from chaos.faults.harness import CLOCK_JUMPS_S
from chaos.harness.network import LINK_BREAKS, LINK_SLOWDOWNS, LinkFault, stall_one_direction
from chaos.harness.proxy import Proxy
from cluster.exit_codes import RoleExit

type InjectFault = Callable[[ClusterUnderTest, Random], Awaitable[None]]
"""A function that injects one fault into the cluster under test, using the given random generator."""

ALL_MEMBERS_SHARE = 0.1
"""The fraction of kill faults that kill all metadata members simultaneously."""

LONG_OUTAGE_SHARE = 0.05
"""The share of killed chunk daemons that stay down long enough for their replicas to be recreated on other disks."""

DISK_ERROR_TIMEOUT_S = 20.0
"""The time within which a process must notice that a system call failed because of an injected disk error."""


async def inject_kill(site: ClusterUnderTest, rng: Random) -> None:
    """Kill a random process, or all members simultaneously, with SIGKILL, and restart them after a delay."""
    names = site.processes_eligible_for_fault()
    victims = [rng.choice(names)] if names else []
    down_s = rng.uniform(0, 2)
    if rng.random() < ALL_MEMBERS_SHARE and {*site.roles.members} <= {*names}:
        victims = site.roles.members
    if victims and victims[0] in site.daemon_names and rng.random() < LONG_OUTAGE_SHARE:
        down_s += ABSENT_AFTER_S
    if victims:
        with site.recording_fault("kill", ", ".join(victims), victims):
            async with site.harness.killing_processes(victims):
                await trio.sleep(down_s)


async def inject_pause(site: ClusterUnderTest, rng: Random) -> None:
    """Pause a random process with SIGSTOP for up to four seconds."""
    names = site.processes_eligible_for_fault()
    seconds = rng.uniform(0.3, 4)
    if names:
        name = rng.choice(names)
        with site.recording_fault("pause", name, [name]), site.harness.pausing_process(name):
            await trio.sleep(seconds)


async def inject_partition(site: ClusterUnderTest, rng: Random) -> None:
    """Cut a member off from the other members and possibly from the API processes, or cut a chunk daemon off from the
    API processes."""
    members = site.roles.members
    names = [name for name in site.processes_eligible_for_fault() if name in members or name in site.daemon_names]
    if not names:
        return
    name = rng.choice(names)
    links = site.select_fault_free_parts(
        site.roles.links_of_node(name, with_apis=name not in members or rng.random() < 0.5)
    )
    how, begin = rng.choice([*LINK_BREAKS.items(), ("stalled in one direction", stall_one_direction)])
    await _apply_link_fault(site, "partition", f"links of {name} {how}", links, begin, rng.uniform(1, 5), name)


async def inject_slow_links(site: ClusterUnderTest, rng: Random) -> None:
    """Delay or throttle about a third of all network links for a few seconds."""
    nodes = [node.name for node in site.roles.config.nodes]
    links = [
        link
        for link in site.select_fault_free_parts(site.roles.links_between_groups(nodes, nodes))
        if rng.random() < 1 / 3
    ]
    what, begin = rng.choice([*LINK_SLOWDOWNS.items()])
    await _apply_link_fault(site, "slow", f"{len(links)} links with {what}", links, begin, rng.uniform(1, 6))


async def _apply_link_fault(
    site: ClusterUnderTest,
    kind: str,
    description: str,
    links: list[Proxy],
    start_fault: LinkFault,
    seconds: float,
    *unreachable: str,
) -> None:
    """Apply the fault `start_fault` to the links for `seconds`, and then heal them.

    `unreachable` names the processes that are unreachable during the fault.
    """
    if links:
        with site.recording_fault(kind, description, [*links, *unreachable]):
            for link in links:
                start_fault(link)
            await trio.sleep(seconds)
            for link in links:
                link.heal()


async def inject_clock_jump(site: ClusterUnderTest, rng: Random) -> None:
    """Shift a random member's wall clock for a few seconds."""
    names = [name for name in site.roles.members if site.select_fault_free_parts([f"clock of {name}"])]
    jump_s, seconds = rng.choice(CLOCK_JUMPS_S), rng.uniform(0.5, 5)
    if names:
        name = rng.choice(names)
        with site.recording_fault("clock", f"{name} {jump_s:+g} s", [f"clock of {name}"]):
            site.harness.set_clocks([name], jump_s)
            await trio.sleep(seconds)
            site.harness.set_clocks([name], 0)


async def inject_disk_error(site: ClusterUnderTest, rng: Random) -> None:
    """Inject a disk error into a random member or chunk daemon.

    For a member, one fdatasync fails, which makes the member exit. For a chunk daemon, either one fdatasync fails or
    its disk is full for a few seconds.
    """
    names = [
        name for name in site.processes_eligible_for_fault() if name in site.roles.members or name in site.daemon_names
    ]
    is_full, seconds = rng.random() < 0.5, rng.uniform(1, 4)
    if not names:
        return
    name = rng.choice(names)
    process = site.roles.processes[name]
    if name in site.daemon_names and is_full:
        with site.recording_fault("disk", f"the disk of {name} is full", [name]):
            async with failing_system_calls(process.pid, ("pwritev", "pwrite64"), "ENOSPC", "1+"):
                await trio.sleep(seconds)
        return
    with site.recording_fault("disk", f"a failed fdatasync of {name}", [name]):
        async with failing_system_calls(process.pid, ("fdatasync",), "EIO", "1"):
            await wait_for_condition(
                lambda: process.poll() is not None or bool(site.roles.log_entries(name, "disk_state")),
                DISK_ERROR_TIMEOUT_S,
            )
        if process.poll() is None:
            site.harness.send_signal(name, signal.SIGTERM)
        elif process.returncode != RoleExit.DISK:
            site.record_violation(
                f"{name} exited with the unexpected code {process.returncode} after a failed fdatasync"
            )
        await site.harness.restart(name)
