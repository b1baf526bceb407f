"""`python -P -m api.cli.nodes COMMAND`: `trilith node` runs it, with its arguments."""

import click

from api.cli.nodes.add import add
from api.cli.nodes.change import change, drain
from api.cli.nodes.listing import show
from api.cli.nodes.remove import remove
from api.cli.nodes.replace import replace


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """List, add, change, drain and remove chunk daemons, and replace their disks."""


for _command in (show, add, change, drain, remove, replace):
    main.add_command(_command)


if __name__ == "__main__":
    main(prog_name="trilith node")
