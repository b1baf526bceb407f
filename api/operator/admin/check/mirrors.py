"""Checks the metadata mirrors. Each member verifies its own mirror."""

import math

import trio

from cluster.errors import Corrupt, TrilithError
from metaraft.protocol.client import MetaClient
from metaraft.protocol.messages import MemberStatus, Method


async def check_mirrors(meta: MetaClient, *, read: bool) -> tuple[list[str], list[str]]:
    """Return descriptions of the faulty metadata mirrors, and of the mirrors that could not be checked.

    With `read`, each member verifies every byte of its mirror. Members that do not respond are skipped, because the
    status reports them.
    """
    faults: list[str] = []
    unchecked: list[str] = []

    async def check(member: MemberStatus) -> None:
        if member.mirror is None:
            return
        if fault := member.mirror.describe_problem(member.name):
            faults.append(fault)
        elif read and member.mirror.state == "current":
            try:
                await meta.channel(member.slot).call(Method.SCRUB_MIRROR, b"", deadline=math.inf)
            except Corrupt as error:
                faults.append(f"{member.name} is replacing its corrupt metadata mirror: {error.message}")
            except TrilithError as error:
                unchecked.append(f"the metadata mirror of {member.name}: {error.message}")

    members = await meta.status()
    async with trio.open_nursery() as nursery:
        for member in members:
            nursery.start_soon(check, member)
    return sorted(faults), sorted(unchecked)
