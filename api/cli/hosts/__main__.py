"""`python -P -m api.cli.hosts COMMAND`: `trilith node invite`, `join` and `host` run it, with their arguments."""

import sys

import click

from api.cli.hosts.host import host
from api.cli.hosts.invite import invite
from api.cli.hosts.join import join


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """Invite hosts to a cluster, and join it."""


for _command in (host, invite, join):
    main.add_command(_command)


if __name__ == "__main__":
    main(prog_name="trilith node" if sys.argv[1:2] == ["invite"] else "trilith")
