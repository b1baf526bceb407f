"""`trilith disk list`: prints a table of the cluster's disks."""

import click

from api.cli.options import SelectedCluster, load_cluster_config, uses_operator_port
from api.cli.output import describe_space, format_table, print_json
from api.client.ports import find_remote_operator_settings
from api.host.session import run_with_cluster
from api.operator.admin.disks.listing import list_disks
from api.operator.admin.schema import DiskList, ListedDisk
from cluster.text import human_bytes, human_seconds, plural
from trilith._client.http import HttpClient, decode


@click.command("list")
@uses_operator_port
def show(cluster: SelectedCluster, as_json: bool) -> None:
    """List the disks of all hosts, with their space, state, drive and folder."""
    if remote := find_remote_operator_settings(*cluster):
        with HttpClient(remote) as client:
            found = decode(client.call("GET", "/disks"), DiskList)
    else:
        found = run_with_cluster(load_cluster_config(cluster.directory), list_disks)
    if as_json:
        print_json(found.disks)
        return
    heading = ("name", "zone", "weight", "capacity", "free", "chunks", "state", "drive", "folder")
    click.echo(format_table([heading, *map(_disk_row, found.disks)]))
    if found.capacity.file_systems:
        click.echo(describe_space(found.capacity))


def _disk_row(node: ListedDisk) -> tuple[str, ...]:
    total, free = ("-" if size is None else human_bytes(size) for size in (node.bytes_total, node.bytes_free))
    chunks = "-" if node.chunks is None else str(node.chunks)
    location = ":".join(filter(None, (node.host, node.folder))) or "-"
    return (
        node.name,
        node.zone,
        str(node.weight),
        total,
        free,
        chunks,
        describe_disk_state(node),
        node.drive or "-",
        location,
    )


def describe_disk_state(node: ListedDisk) -> str:
    """Return the text for a disk's "state" column, such as "up" or "draining, 5 chunks left"."""
    parts = []
    if not node.up:
        parts.append("down" if node.down_s is None else f"down for {human_seconds(node.down_s)}")
    elif node.disk_state not in (None, "ok"):
        parts.append(str(node.disk_state).replace("_", "-"))
    if node.state == "draining":
        left = node.chunks_left
        if left == 0:
            parts.append("drained: it can be removed")
        else:
            parts.append("draining" if left is None else f"draining, {plural(left, 'chunk')} left")
    return ", ".join(parts) or "up"
