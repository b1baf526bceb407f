"""`trilith alert`: tests the webhook that receives the cluster's alerts."""

import click
import trio

from api.cli.grammar import Verbs
from api.cli.options import config_of, dir_option
from api.operator.alerts.ledger import News
from api.operator.alerts.webhook import post
from cluster.errors import Refused
from cluster.outside_proxy import set_proxy


@click.group(cls=Verbs)
def alert() -> None:
    """Test the alert webhook, which is notified when a problem in `trilith status` starts and when it is resolved.

    \b
    trilith settings set alerts.webhook=https://chat.example.com/hooks/ID
    trilith alert test
    """


@alert.command("test")
@dir_option("the cluster")
def send_test(directory: str | None) -> None:
    """Send a test message from this host to the alert webhook."""
    config = config_of(directory)
    if not config.alerts.webhook:
        raise Refused("BadConfig", "there is no webhook; `trilith settings set alerts.webhook=URL` sets one")
    set_proxy(config.outbound)
    trio.run(post, config, "test", News({}, {}))
    click.echo("the webhook has accepted a test message")
