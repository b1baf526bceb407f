"""`trilith edge add`, `list` and `remove`: the registry of edges at the origin."""

from urllib.parse import quote, urlsplit

import click

from api.cli.options import TEXT, SelectedCluster, uses_operator_port
from api.cli.output import format_table, print_json, print_message
from api.client.progress import escape_for_terminal
from api.protocols.origin.schema import EdgeAdded, EdgeFacts, EdgeList, NewEdge
from cluster.text import human_bytes, human_seconds
from trilith._client.http import decode

_COLUMNS = ("NAME", "STATE", "ADDRESS", "HIT RATE", "SERVED", "FETCHED", "CACHE", "LAST SEEN")


@click.command()
@click.argument("name", type=TEXT)
@click.option(
    "--origin",
    "origins",
    metavar="URL",
    type=TEXT,
    multiple=True,
    help=(
        "URL at which the edge reaches the cluster's object port; repeatable (default: each host, "
        "or the public URL if it has a DNS name)."
    ),
)
@uses_operator_port
def add(name: str, origins: tuple[str, ...], cluster: SelectedCluster, as_json: bool) -> None:
    """Register an edge, and print its token.

    The token contains the addresses of the cluster, and is shown only once. Pass it to `trilith edge run` on the edge's
    host.

    A running edge learns of new hosts, but a restarted edge knows only its token. So before you replace the last of
    those hosts, remove the edge and add it again. Its cache stays valid.
    """
    added = decode(cluster.operator().send_json("POST", "/edges", NewEdge(name, origins)), EdgeAdded)
    if as_json:
        print_json(added)
        return
    click.echo(added.token)
    print_message(
        escape_for_terminal(
            f"this token is shown only once; it points to {', '.join(added.origins)}. On the host of the edge, run:"
        )
    )
    print_message("  TRILITH_EDGE_TOKEN=... trilith edge run DIR --port 9000 --size 100GiB")
    if all(urlsplit(url).hostname in ("localhost", "127.0.0.1", "::1") for url in added.origins):
        print_message(
            "warning: only an edge on this machine can reach that address; use --origin URL to set another address"
        )


@click.command("list")
@uses_operator_port
def show(cluster: SelectedCluster, as_json: bool) -> None:
    """List the edges, with their hit rates."""
    found = decode(cluster.operator().call("GET", "/edges"), EdgeList)
    if as_json:
        print_json(found)
    elif not found.edges:
        print_message("no edges are registered; `trilith edge add NAME` adds one")
    else:
        rows = [_COLUMNS, *map(_edge_row, found.edges)]
        click.echo(format_table(rows))


@click.command()
@click.argument("name", type=TEXT)
@uses_operator_port
def remove(name: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove an edge, and revoke its token immediately."""
    cluster.operator().call("DELETE", f"/edges/{quote(name, safe='')}").body()
    print_json({"removed": name}) if as_json else print_message(escape_for_terminal(f"removed the edge {name}"))


def _edge_row(edge: EdgeFacts) -> tuple[str, ...]:
    if edge.silent_s is None:
        return edge.name, edge.state, *["-"] * 5, "never"
    return (
        edge.name,
        edge.state,
        edge.address,
        "-" if edge.hit_rate is None else f"{edge.hit_rate:.1%}",
        human_bytes(edge.served_bytes),
        human_bytes(edge.fetched_bytes),
        f"{human_bytes(edge.cached_bytes)} of {human_bytes(edge.size_bytes)}",
        f"{human_seconds(edge.silent_s)} ago",
    )
