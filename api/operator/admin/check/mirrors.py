"""Checks the mirrors of the metadata. Each member reads its own."""

import math

import trio

from cluster.errors import Corrupt, TrilithError
from metaraft.protocol.client import MetaClient
from metaraft.protocol.messages import MemberStatus, Method


async def check_mirrors(meta: MetaClient, *, read: bool) -> tuple[list[str], list[str]]:
    """The faults of the mirrors, and what could not be read. `read` has each byte verified. A member that does not
    respond is left to the status."""
    faults: list[str] = []
    unchecked: list[str] = []

    async def check(member: MemberStatus) -> None:
        if member.mirror is None:
            return
        if fault := member.mirror.fault(member.name):
            faults.append(fault)
        elif read and member.mirror.state == "current":
            try:
                await meta.channel(member.slot).call(Method.SCRUB_MIRROR, b"", deadline=math.inf)
            except Corrupt as error:
                faults.append(f"{member.name} replaces its mirror: {error.message}")
            except TrilithError as error:
                unchecked.append(f"the mirror of {member.name}: {error.message}")

    members = await meta.status()
    async with trio.open_nursery() as nursery:
        for member in members:
            nursery.start_soon(check, member)
    return sorted(faults), sorted(unchecked)
