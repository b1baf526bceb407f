"""`trilith host list`: prints the hosts with their disks and members, as reported by the cluster status."""

import click

from api.cli.local.status import critical_host_warning_lines
from api.cli.options import SelectedCluster, uses_operator_port
from api.cli.output import format_table, print_json
from api.client.progress import escape_for_terminal
from api.operator.schema import HostFacts, StatusFacts
from api.operator.status.hosts import describe_down_host
from cluster.text import human_bytes
from trilith._client.http import decode


@click.command()
@uses_operator_port
def show(cluster: SelectedCluster, as_json: bool) -> None:
    """List the hosts with their state, disks and members."""
    facts = decode(cluster.operator().call("GET", "/status"), StatusFacts)
    if as_json:
        print_json(facts.hosts)
        return
    rows = [("host", "state", "capacity", "free", "disks", "members"), *map(_host_row, facts.hosts)]
    click.echo(format_table(rows))
    for line in (describe_down_host(host) for host in facts.hosts if host.state == "down"):
        click.echo(escape_for_terminal(line))
    for line in critical_host_warning_lines(facts):
        click.echo(line)


def _host_row(host: HostFacts) -> tuple[str, ...]:
    space = [human_bytes(count) if host.total_bytes else "-" for count in (host.total_bytes, host.free_bytes)]
    return host.name or "localhost", host.state, *space, ",".join(host.disks) or "-", ",".join(host.members) or "-"
