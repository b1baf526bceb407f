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
    """Manage the metadata members, which form the quorum."""


@member.command(name="list")
@dir_option()
@json_option
def list_members(directory: str | None, as_json: bool) -> None:
    """Show the voters, the leader, and the replication lag of each member."""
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
    """
    click.echo(f"{add_next_member(load_cluster_config(directory), socket, Printer())} is a member")


@member.command()
@click.argument("name")
@dir_option()
@yes_option
def remove(name: str, directory: str | None, yes: bool) -> None:
    """Permanently remove the member NAME. Its folder is not deleted.

    If the command is interrupted, run it again.
    """
    remove_member(load_cluster_config(directory), name, Printer(yes=yes))
    click.echo(f"{name} is removed")


@member.command(name="move-leader")
@click.argument("name")
@dir_option()
def move_leader(name: str, directory: str | None) -> None:
    """Make member NAME the leader."""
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
