"""`python -P -m chunkd.prepare FOLDER --cluster-id ID`: makes an empty folder the first disk of a new chunk daemon.

Prints the id of the disk, for the daemon's section in the configuration. A folder that is a disk of the cluster already
stays as it is: the command that adds the daemon was interrupted, or the disk was removed from the cluster and returns.
"""

import secrets
from pathlib import Path

import click
import msgspec

from api.cli.output import command, print_json
from chunkd.store import layout
from cluster.errors import Refused

DISK_ID_BYTES = 16


class Prepared(msgspec.Struct, frozen=True):
    """The disk in a folder."""

    disk_id: str


def prepare(directory: Path, cluster_id: str) -> Prepared:
    """Raises Refused (DiskNotEmpty, BadFormat; OtherCluster for the disk of another cluster)."""
    try:
        found = layout.read_format(directory)
    except Refused as error:
        if error.code != "NoDisk":
            raise
        disk_id = secrets.token_hex(DISK_ID_BYTES)
        layout.prepare(directory, cluster_id, disk_id)
        return Prepared(disk_id)
    if found.cluster_id != cluster_id:
        raise Refused("OtherCluster", f"{directory} is a disk of cluster {found.cluster_id}")
    return Prepared(found.disk_id)


@click.command()
@click.argument("directory", metavar="FOLDER", type=click.Path(path_type=Path))
@click.option("--cluster-id", required=True, help="The cluster that gets the disk.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@command
def main(directory: Path, cluster_id: str, as_json: bool) -> None:
    """Make FOLDER the first disk of a new chunk daemon."""
    done = prepare(directory, cluster_id)
    if as_json:
        print_json(done)
    else:
        click.echo(f"disk {done.disk_id}")


if __name__ == "__main__":
    main()
