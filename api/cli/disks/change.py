"""`trilith disk set`, `drain` and `remove`: change a disk while the cluster runs, on a host or from another machine."""

import os
from pathlib import Path
from urllib.parse import quote

import click
from msgspec.structs import replace

from api.cli.options import (
    TEXT,
    NamedCluster,
    Size,
    config_of,
    dir_option,
    endpoint_option,
    plan_option,
    takes_cluster,
    yes_option,
)
from api.cli.output import confirm, say
from api.cli.printer import Printer, takes_printer
from api.cli.slow_requests import post_slow
from api.client.endpoint import Access
from api.client.ports import find_remote_operator
from api.client.progress import shown
from api.operator.admin.disks.requests import report_outcome
from api.operator.admin.schema import DiskDrain, DiskOutcome, DiskRemoval, DiskRequest, DiskSetting

WEIGHT = click.IntRange(0, 2**63 - 1)

_VERBS = {DiskSetting: "set", DiskDrain: "drain", DiskRemoval: "remove"}


@click.command("set", short_help="Change the weight, the zone or the capacity of a disk.")
@click.argument("name", type=TEXT)
@click.option("--weight", type=WEIGHT, help="Its share of the chunks, relative to other disks.")
@click.option("--zone", type=TEXT, help="Its failure zone.")
@click.option("--capacity", type=Size(), help="The most that it stores, such as 500G; 0: all that its disk has.")
@click.option("--force", is_flag=True, help="Even if the disks are then too few or too full for a bucket.")
@plan_option
@yes_option
@dir_option()
@endpoint_option()
@takes_printer
@takes_cluster
def change(
    name: str,
    weight: int | None,
    zone: str | None,
    capacity: int | None,
    force: bool,
    plan: bool,
    yes: bool,
    cluster: NamedCluster,
    printer: Printer,
) -> None:
    """Change the weight, the zone or the capacity of the disk NAME.

    After a change of weight or zone the steward moves the replicas that belong elsewhere. The cluster keeps the values:
    they win over those in cluster.toml. A disk at its capacity is full, and keeps the chunks that it has.
    """
    if weight is None and zone is None and capacity is None:
        raise click.UsageError("give --weight, --zone or --capacity")
    _send(cluster, name, DiskSetting(weight, zone, capacity, force, plan), printer, yes=yes)


@click.command(short_help="Move all data of a disk to others, before you remove it.")
@click.argument("name", type=TEXT)
@click.option("--cancel", is_flag=True, help="Use the disk again; chunks that were moved stay where they are.")
@click.option("--force", is_flag=True, help="Drain it even if the other disks are too few or too full.")
@plan_option
@yes_option
@dir_option()
@endpoint_option()
@takes_printer
@takes_cluster
def drain(name: str, cancel: bool, force: bool, plan: bool, yes: bool, cluster: NamedCluster, printer: Printer) -> None:
    """Move all chunks of the disk NAME to others, so that it can be removed.

    It gets no new chunks, and serves reads until `trilith disk remove`. `trilith disk list` shows how many chunks are
    left.
    """
    _send(cluster, name, DiskDrain(cancel, force, plan), printer, yes=yes)


@click.command(short_help="Remove a disk that is drained or lost, or a folder of a server.")
@click.argument("name", type=TEXT)
@click.option("--lose-chunks", is_flag=True, help="Remove it even if chunks are lost that are on no other disk.")
@plan_option
@yes_option
@dir_option()
@endpoint_option()
@takes_printer
@takes_cluster
def remove(name: str, lose_chunks: bool, plan: bool, yes: bool, cluster: NamedCluster, printer: Printer) -> None:
    """Remove the disk NAME, which is lost, or which `trilith disk drain` has emptied.

    On the disk's host, its process ends, and its section leaves cluster.toml. Its folder stays.

    NAME may also be a folder of `trilith server`, such as /mnt/d4 or ./d4. The server then moves the data and the
    metadata to its other folders, fits its buckets to their number, and lets go of the folder.
    """
    printer.warning_prefix = "at risk"
    if "/" in name:
        from api.host.admin.reshape import take_out  # slow to import

        if find_remote_operator(*cluster):
            raise click.UsageError("a folder can be taken out only by a command on its server")
        printer.is_confirmed = yes
        take_out(config_of(cluster.directory), Path(os.path.realpath(name)), printer, DiskRemoval(lose_chunks, plan))
        return
    _send(cluster, name, DiskRemoval(lose_chunks, plan), printer, yes=yes)


def _send(cluster: NamedCluster, name: str, request: DiskRequest, printer: Printer, *, yes: bool) -> None:
    if remote := find_remote_operator(*cluster):
        _request_remotely(remote, name, request, printer, yes=yes)
    else:
        from api.host.admin.disks import change_disk  # slow to import, and another machine does not need it

        change_disk(config_of(cluster.directory), name, request, printer)


def _request_remotely(access: Access, name: str, request: DiskRequest, printer: Printer, *, yes: bool) -> None:
    """Send a request from another machine to the operator API: print the plan, ask unless `yes` is set, and carry out
    the request. Raises Refused (NotConfirmed)."""
    path, planning = f"/disks/{quote(name, safe='')}/{_VERBS[type(request)]}", replace(request, plan=True)
    planned = post_slow(access, path, planning, DiskOutcome, changes=False)
    printer.warn(planned)
    report_outcome(
        planned, planning, (lambda line: say(shown(line))) if printer.as_json and not request.plan else printer.line
    )
    if not request.plan:
        planned.refuse_risk(accepted=request.lose_chunks if isinstance(request, DiskRemoval) else request.force)
        if not yes:
            confirm()
        report_outcome(post_slow(access, path, request, DiskOutcome, changes=True), request, printer.line)
