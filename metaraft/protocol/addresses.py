"""The members and their addresses. They come from the configuration, unless the log has changed them since.

A member that is added after the creation of the cluster is called `meta-SLOT`, so its name alone tells its slot.
"""

import os
import re
from pathlib import Path

import msgspec

from cluster.config import Address, Config, MemberConfig, TcpAddress, address
from cluster.disk import write_file
from cluster.errors import UNDECODABLE, Refused
from cluster.identity import speaks_tcp
from cluster.linux import fcntl
from cluster.local.hosts import LISTEN_FILE, is_this_host, moved_to
from metaraft.raft.membership import NO_MEMBERS, Membership

MEMBERS_FILE = "members.json"
"""File in the cluster folder with the newest membership that a client of this host has seen. With it the clients find
the members even when all those in `cluster.toml` are gone."""

_ADDED_NAME = re.compile(r"meta-([1-9][0-9]{0,2})")


def added_member(slot: int, listen: str) -> MemberConfig:
    """The section of a member that is added in this slot."""
    name = f"meta-{slot}"
    return MemberConfig(name=name, slot=slot, incarnation="", listen=listen, directory=name)


def added_slot(name: str) -> int | None:
    """The slot that an added member with this name has; None if no added member can have the name."""
    found = _ADDED_NAME.fullmatch(name)
    return None if found is None else int(found[1])


def with_members(config: Config, membership: Membership) -> Config:
    """The configuration without the members that were removed, and with those that were added."""
    members = {member.slot: member for member in config.member if member.slot not in membership.removed}
    for slot, assignment in membership.assignments.items():
        if slot not in members and assignment.address:
            members[slot] = added_member(slot, assignment.address)
    if members.keys() == {member.slot for member in config.member}:
        return config
    founders = tuple(incarnation for _, incarnation in sorted(config.first_incarnations.items()))
    return msgspec.structs.replace(config, member=tuple(members[slot] for slot in sorted(members)), founders=founders)


def remembered(config: Config) -> Membership:
    """The membership in `MEMBERS_FILE`; `NO_MEMBERS` if the file has none of this cluster. Blocking."""
    try:
        data = Path(config.base, MEMBERS_FILE).read_bytes()
        return msgspec.json.decode(data, type=dict[str, Membership]).get(config.cluster_id, NO_MEMBERS)
    except (OSError, *UNDECODABLE):
        return NO_MEMBERS


def remember(config: Config, membership: Membership) -> None:
    """Write a committed membership to `MEMBERS_FILE`, unless that has a newer one. Blocking. Raises OSError."""
    if not config.base:
        return
    folder = os.open(config.base, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)  # all clients of the host learn of a change at about once
        if membership.index > remembered(config).index:
            write_file(Path(config.base, MEMBERS_FILE), msgspec.json.encode({config.cluster_id: membership}), 0o644)
    finally:
        os.close(folder)


def dial_address(config: Config, member: MemberConfig, membership: Membership) -> Address:
    """The address to connect to a member at."""
    assignment = membership.assignments.get(member.slot)
    return address(
        assignment.address if assignment and assignment.address else member.dial or member.listen, config.base
    )


def local_slots(config: Config, membership: Membership) -> set[int]:
    """The slots whose members have an address of this host. Blocking."""
    dials = {one.slot: dial_address(config, one, membership) for one in with_members(config, membership).member}
    return {slot for slot, dial in dials.items() if not isinstance(dial, TcpAddress) or is_this_host(dial.host)}


def listen_address(config: Config, member: MemberConfig) -> Address:
    """The address that a member listens at. An address in the member's folder takes precedence over the configured
    one."""
    return address(moved_to(config, member) or member.listen, config.base)


def write_listen(folder: Path, listen: str) -> None:
    """Set the listen address of the member in a folder. Blocking; fsynced on return. Raises OSError."""
    write_file(folder / LISTEN_FILE, f"{listen}\n".encode())


def new_address(config: Config, text: str) -> Address:
    """Parse the new address of a member. Raises Refused (BadAddress, UnixOnly)."""
    new = address(text, config.base)
    if not isinstance(new, TcpAddress):
        return new
    has_keys = (config.path(config.identity.tls) / "ca.pem").exists()  # a running cluster can be opened to other hosts
    if not speaks_tcp(config) and not has_keys:
        raise Refused(
            "UnixOnly",
            f"{text} is a TCP address, but this cluster has no keys for TCP: its addresses are unix:PATH; "
            "`trilith init --transport tcp` creates a cluster that uses TCP",
        )
    if new.port == 0:
        raise Refused("BadAddress", f"members cannot connect to {text}: name the port, from 1 to 65535")
    return new
