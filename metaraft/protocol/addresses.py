"""The names and addresses of the metadata members. They come from the configuration, unless a later membership change
in the Raft log overrides them.

A member that is added after the creation of the cluster is called `meta-SLOT`, so its slot can be derived from its
name.
"""

import os
import re
from pathlib import Path

import msgspec

from cluster.config import Address, Config, MemberConfig, TcpAddress, parse_address
from cluster.disk import write_file
from cluster.errors import UNDECODABLE, Refused
from cluster.identity import any_node_uses_tcp
from cluster.linux import fcntl
from cluster.local.hosts import LISTEN_FILE, is_this_host, moved_member_address
from metaraft.raft.membership import NO_MEMBERS, Membership

MEMBERS_FILE = "members.json"
"""The file in the cluster folder that caches the newest membership that a client on this host has seen. It lets clients
find the members even when all members listed in `cluster.toml` are gone."""

_ADDED_MEMBER_NAME = re.compile(r"meta-([1-9][0-9]{0,2})")


def added_member_config(slot: int, listen: str) -> MemberConfig:
    """Return the configuration section for a member that is added to a running cluster in this slot."""
    name = f"meta-{slot}"
    return MemberConfig(name=name, slot=slot, incarnation="", listen=listen, directory=name)


def slot_of_added_member(name: str) -> int | None:
    """Return the slot number in the name of an added member (`meta-SLOT`), or None if the name does not have that
    form."""
    found = _ADDED_MEMBER_NAME.fullmatch(name)
    return None if found is None else int(found[1])


def config_with_membership(config: Config, membership: Membership) -> Config:
    """Return the configuration with its list of members updated to match `membership`: removed members are dropped, and
    added members are included."""
    members = {member.slot: member for member in config.member if member.slot not in membership.removed}
    for slot, assignment in membership.assignments.items():
        if slot not in members and assignment.address:
            members[slot] = added_member_config(slot, assignment.address)
    if members.keys() == {member.slot for member in config.member}:
        return config
    founders = tuple(incarnation for _, incarnation in sorted(config.founding_member_incarnations.items()))
    return msgspec.structs.replace(config, member=tuple(members[slot] for slot in sorted(members)), founders=founders)


def load_cached_membership(config: Config) -> Membership:
    """Read the cached membership from `MEMBERS_FILE`. Returns `NO_MEMBERS` if the file has no membership for this
    cluster. Blocks; call it in a thread."""
    try:
        data = Path(config.base, MEMBERS_FILE).read_bytes()
        return msgspec.json.decode(data, type=dict[str, Membership]).get(config.cluster_id, NO_MEMBERS)
    except (OSError, *UNDECODABLE):
        return NO_MEMBERS


def save_cached_membership(config: Config, membership: Membership) -> None:
    """Write a committed membership to `MEMBERS_FILE`, unless the file already has a newer membership.

    Blocks; call it in a thread. Raises OSError if the file cannot be written, or if another client is writing it.
    """
    if not config.base:
        return
    folder = os.open(config.base, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        # Does not wait for the lock, because all clients on the host try to write the file at about the same time.
        fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if membership.index > load_cached_membership(config).index:
            write_file(Path(config.base, MEMBERS_FILE), msgspec.json.encode({config.cluster_id: membership}), 0o644)
    finally:
        os.close(folder)


def dial_address(config: Config, member: MemberConfig, membership: Membership) -> Address:
    """Return the address at which to connect to a member."""
    assignment = membership.assignments.get(member.slot)
    return parse_address(
        assignment.address if assignment and assignment.address else member.dial or member.listen, config.base
    )


def local_member_slots(config: Config, membership: Membership) -> set[int]:
    """Return the slots of the members whose address belongs to this host. Blocks; call it in a thread."""
    dials = {
        one.slot: dial_address(config, one, membership) for one in config_with_membership(config, membership).member
    }
    return {slot for slot, dial in dials.items() if not isinstance(dial, TcpAddress) or is_this_host(dial.host)}


def listen_address(config: Config, member: MemberConfig) -> Address:
    """Return the address that a member listens on. An address stored in the member's folder takes precedence over the
    configured address."""
    return parse_address(moved_member_address(config, member) or member.listen, config.base)


def write_listen_address(folder: Path, listen: str) -> None:
    """Store a member's listen address in its folder, and fsync it.

    Blocks; call it in a thread. Raises OSError if the file cannot be written.
    """
    write_file(folder / LISTEN_FILE, f"{listen}\n".encode())


def parse_member_address(config: Config, text: str) -> Address:
    """Parse and validate the new address of a member.

    Raises Refused: BadAddress if the address is malformed or has port 0, and UnixOnly for a TCP address in a cluster
    that has no TLS keys.
    """
    new = parse_address(text, config.base)
    if not isinstance(new, TcpAddress):
        return new
    # TLS keys may have been added since the cluster was created.
    has_keys = (config.path(config.identity.tls) / "ca.pem").exists()
    if not any_node_uses_tcp(config) and not has_keys:
        raise Refused(
            "UnixOnly",
            f"{text} is a TCP address, but this cluster has no keys for TCP: its addresses are unix:PATH; "
            "`trilith init --transport tcp` creates a cluster that uses TCP",
        )
    if new.port == 0:
        raise Refused("BadAddress", f"members cannot connect to {text}: specify a port from 1 to 65535")
    return new
