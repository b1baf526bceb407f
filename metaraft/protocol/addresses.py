"""The addresses of members. They come from the configuration, unless a later slot assignment has changed them."""

from pathlib import Path

from cluster.config import Address, Config, MemberConfig, TcpAddress, address
from cluster.disk import write_file
from cluster.errors import Refused
from cluster.identity import speaks_tcp
from cluster.local.hosts import LISTEN_FILE, moved_to
from metaraft.raft.membership import Membership


def dial_address(config: Config, member: MemberConfig, membership: Membership) -> Address:
    """The address to connect to a member at."""
    assignment = membership.assignments.get(member.slot)
    return address(
        assignment.address if assignment and assignment.address else member.dial or member.listen, config.base
    )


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
    if not speaks_tcp(config):
        raise Refused(
            "UnixOnly",
            f"{text} is a TCP address, but this cluster has no keys for TCP: its addresses are unix:PATH; "
            "`trilith init --transport tcp` creates a cluster that uses TCP",
        )
    if new.port == 0:
        raise Refused("BadAddress", f"members cannot connect to {text}: name the port, from 1 to 65535")
    return new
