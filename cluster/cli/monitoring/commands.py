"""`trilith metrics`: prints what Prometheus and Grafana need (docs/monitoring.md)."""

import json
from pathlib import Path
from urllib.parse import urlsplit

import click

from cluster.cli.monitoring.dashboard import dashboard as build_dashboard
from cluster.cli.output import command, print_json, say
from cluster.client.access import directory_of
from cluster.config import FILE_NAME, load
from cluster.identity import make_token, read_token
from cluster.local.endpoints import read_endpoints
from cluster.local.hosts import local_nodes_only
from cluster.ports import join_listen, parse_listen

ALERTS = Path(__file__).with_name("alerts.yaml")
_ANY = ("0.0.0.0", "::")  # noqa: S104 - compared, not listened on


@click.group()
def metrics() -> None:
    """Print what Prometheus and Grafana need to watch the cluster."""


@metrics.command()
@command
def dashboard() -> None:
    """Print the Grafana dashboard (JSON)."""
    print_json(build_dashboard())


@metrics.command()
@click.option("--docs", default="docs", show_default=True, help="URL or folder where the linked pages are.")
@command
def alerts(docs: str) -> None:
    """Print the alert rules for Prometheus (YAML)."""
    text = ALERTS.read_text(encoding="utf-8")
    click.echo(text.replace("runbook_url: docs/", f"runbook_url: {docs.rstrip('/')}/"), nl=False)


@metrics.command("scrape-config")
@click.option("--dir", "directory", help="Folder of the running cluster (or TRILITH_DIR; default ./data).")
@command
def scrape_config(directory: str | None) -> None:
    """Print the scrape configuration for Prometheus (YAML). Creates the token for it, if there is none."""
    folder = directory_of(directory)
    scheme, targets = _targets(folder)
    config = load(folder / FILE_NAME)
    token = config.path(config.metrics.token_file)
    try:
        read_token(token)
    except FileNotFoundError:
        make_token(token)
        say(f"created {token}; copy it to the hosts of Prometheus and of the other API processes")
    lines = (
        "scrape_configs:",
        "  - job_name: trilith",
        f"    scheme: {scheme}",
        "    authorization:",
        f"      credentials_file: {json.dumps(str(token))}",
        "    static_configs:",
        f"      - targets: {json.dumps(targets)}",
    )
    click.echo("\n".join(lines))


def _targets(folder: Path) -> tuple[str, list[str]]:
    """The scheme, and the operator port of each host once. Raises Unavailable (NotRunning, NoApiHere)."""
    running = urlsplit(read_endpoints(folder).operator)
    config = load(folder / FILE_NAME)
    here = local_nodes_only(config).api
    found = [running.netloc]
    for node in config.api:
        if node in here and node.operator_listen == here[0].operator_listen:
            continue  # the running one, whose port may be chosen at the start
        host, port = parse_listen(node.operator_listen)
        found.append(join_listen(node.host if host in _ANY else host, port))
    return running.scheme, list(dict.fromkeys(found))
