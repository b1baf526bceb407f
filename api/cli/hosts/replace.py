"""`trilith host replace`: an invitation for one new host, which takes the place of a lost one."""

from pathlib import Path

import click

from api.admin.session import operate
from api.cli.options import Duration, config_of, dir_option
from api.cli.output import say
from api.host.joining.invite import prepared_invitation
from cluster.local.sudo import readable


@click.command(short_help="Put a new host in the place of a lost one.")
@click.argument("host")
@click.option("--expires", type=Duration(), default="1h", help="How long the new host may begin to join (default 1h).")
@click.option(
    "--secret-file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Print no token; the new host runs `trilith autojoin` with the secret in this file.",
)
@click.option("--force", is_flag=True, help="Even if the new host has too few disks for a bucket's copies or coding.")
@dir_option()
def replace(host: str, expires: int, secret_file: Path | None, force: bool, directory: str | None) -> None:
    """Print the command that makes a new host take the place of HOST, which is lost, and wait until it has joined.

    Run it on any other host. The printed token is a secret. If it was interrupted, run it again.
    """
    config = config_of(directory)
    with prepared_invitation(config, 1, expires, readable(secret_file), host, force=force) as serve:
        say(operate(config, serve))
