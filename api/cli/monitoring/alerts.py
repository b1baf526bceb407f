"""`trilith alert`: tests the webhook that receives the cluster's alerts."""

import click
import trio

from api.cli.grammar import CommandGroup
from api.cli.options import dir_option, load_cluster_config
from api.operator.alerts.ledger import AlertChanges
from api.operator.alerts.webhook import post_alert
from cluster.errors import Refused
from cluster.outside_proxy import apply_outbound_config


@click.group(cls=CommandGroup)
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
    config = load_cluster_config(directory)
    if not config.alerts.webhook:
        raise Refused("BadConfig", "there is no webhook; `trilith settings set alerts.webhook=URL` sets one")
    apply_outbound_config(config.outbound)
    trio.run(post_alert, config, "test", AlertChanges({}, {}))
    click.echo("the webhook has accepted a test message")
