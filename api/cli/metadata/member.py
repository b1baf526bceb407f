"""`trilith member`: lists and changes the metadata members."""

import click

from api.cli.grammar import CommandGroup
from api.cli.options import dir_option, json_option, load_cluster_config, yes_option
from api.cli.output import print_json
from api.cli.printer import Printer
from api.client.progress import escape_for_terminal
from api.host.admin.replace_member import move_leadership, prepare_member, replace_member
from api.host.admin.voters import add_next_member, remove_member
from api.host.session import run_with_members
from cluster.config import FILE_NAME
from metaraft.members.operator import MemberListing, MembershipClient


@click.group(cls=CommandGroup)
def member() -> None:
    """Manage the metadata members, which form the quorum.

    To move a member, add one on the new host, and remove the old one. With five members, remove the old one first.
    Never stay at two voters, because the loss of either stops the cluster.

    `trilith status --all` shows a member's sync time above 25 ms, which is usual for a hard drive, and calls the drive
    slow above 250 ms. If that member is the leader, move the leadership to another.

    A member that has missed more changes than the others keep in their logs copies the database, and needs 1.25 times
    its size in free space.
    """


@member.command(name="list")
@dir_option()
@json_option
def list_members(directory: str | None, as_json: bool) -> None:
    """Show the voters, the leader, and the replication lag of each member.

    A learner is still catching up, and the status is degraded until it votes. A joining member waits for a second new
    one, and its failure does not affect the cluster. A stranger has data with an unexpected id. `lacks` is the number
    of changes that a member is behind.
    """
    members = run_with_members(load_cluster_config(directory), MembershipClient.list_members)
    if as_json:
        print_json(members)
        return
    for one in members:
        _print_member(one)


def _print_member(member: MemberListing) -> None:
    lacks = "" if not member.lacks else f"  lacks {member.lacks}"
    error = f"  {escape_for_terminal(member.error)}" if member.error else ""
    click.echo(
        f"{member.slot}  {member.name:<12} {member.state:<8} {member.role:<11} {member.incarnation[:12]:<12}  "
        f"{escape_for_terminal(member.address)}{lacks}{error}"
    )


@member.command()
@click.option(
    "--socket",
    default="",
    metavar="tcp:HOST:PORT",
    help="Address of the new member (default: a free one on this host).",
)
@dir_option()
def add(socket: str, directory: str | None) -> None:
    """Add a metadata member on this host. New members become voters in pairs, so the number of voters grows from one to
    three, and from three to five.

    If the command is interrupted, run it again.

    Four voters tolerate no more failures than three, so the first of a pair is joining until both have caught up.
    """
    click.echo(f"{add_next_member(load_cluster_config(directory), socket, Printer())} is a member")


@member.command()
@click.argument("name")
@dir_option()
@yes_option
def remove(name: str, directory: str | None, yes: bool) -> None:
    """Permanently remove the member NAME. Its folder is not deleted.

    If the command is interrupted, run it again.

    The command works on any host. If that is not the member's own, repeat it there, which deletes the member from that
    host's cluster.toml. A joining member votes in place of the removed one.
    """
    remove_member(load_cluster_config(directory), name, Printer(yes=yes))
    click.echo(f"{name} is removed")


@member.command(name="move-leader")
@click.argument("name")
@dir_option()
def move_leader(name: str, directory: str | None) -> None:
    """Make member NAME the leader.

    Before you stop the leader's host, this avoids the pause of an election.
    """
    move_leadership(load_cluster_config(directory), name)
    click.echo(f"{name} is the leader")


@member.command()
@click.argument("name")
@click.option(
    "--socket",
    "address",
    default="",
    metavar="tcp:HOST:PORT",
    help="New address of the member.",
)
@click.option("--other-host", is_flag=True, help="Run the replacement member on another host, at --socket.")
@click.option(
    "--new-successor",
    is_flag=True,
    help="Abandon the new member of an unfinished replacement, and start over with another.",
)
@dir_option()
@yes_option
def replace(name: str, address: str, other_host: bool, new_successor: bool, directory: str | None, yes: bool) -> None:
    """Replace the metadata member NAME with an empty one while the cluster runs. Use this after a drive failure or
    corruption, or to move the member to another host.

    To resume an interrupted replacement, repeat the command. With --new-successor, the replacement starts over with
    another new member.
    You need that option if the new member is corrupt, has a wrong address, or has lost its folder.

    If the host has run in a fork, it adopts the cluster's keys and settings again. It keeps the fork's key as
    cluster.key.ID, which only backups of the fork need. If hosts or addresses changed in the fork, use
    `trilith host replace` instead.

    To move a member to another host under its name, first run `trilith process cert NAME --renew` there. A host outside
    the cluster needs a folder with cluster.toml and tls/ca.pem. Without tls/ca.key, copy the member's key and
    certificate instead, and renew them before you remove the old host. Then run this command on the old host with
    --socket and --other-host. On the new host, run the command that it prints, and start the member. If this command
    has stopped waiting by then, repeat it.
    """
    config = load_cluster_config(directory)
    replace_member(config, name, address, Printer(yes=yes), other_host=other_host, new_successor=new_successor)


@member.command()
@click.argument("name")
@click.argument("incarnation")
@click.option(
    "--socket",
    "listen",
    default="",
    metavar="tcp:HOST:PORT",
    help="Address of the member, if it differs from cluster.toml.",
)
@dir_option()
def prepare(name: str, incarnation: str, listen: str, directory: str | None) -> None:
    """Create the folder of the member that replaces NAME. Run this on the new host, with the INCARNATION that
    `trilith member replace --other-host` printed."""
    folder = prepare_member(load_cluster_config(directory), name, incarnation, listen)
    click.echo(f"created {folder}; start it: python -P -m metaraft --config {FILE_NAME} --node {name}")
