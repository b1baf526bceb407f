"""`trilith disk set`, `drain` and `remove`: change a disk of a running cluster, from a host or from another machine."""

import os
from pathlib import Path
from urllib.parse import quote

import click
from msgspec.structs import replace

from api.cli.options import (
    TEXT,
    SelectedCluster,
    SizeType,
    dir_option,
    endpoint_option,
    load_cluster_config,
    pass_selected_cluster,
    plan_option,
    yes_option,
)
from api.cli.output import confirm, print_message
from api.cli.printer import Printer, pass_printer
from api.cli.slow_requests import post_long_running_request
from api.client.ports import find_remote_operator_settings
from api.client.progress import escape_for_terminal
from api.operator.admin.disks.requests import report_outcome
from api.operator.admin.schema import DiskDrain, DiskOutcome, DiskRemoval, DiskRequest, DiskSetting
from trilith._client.settings import ConnectionSettings
lazy from api.host.admin.cancel import cancel_removal
lazy from api.host.admin.disks import change_disk
lazy from api.host.admin.reshape import remove_server_folder
lazy from api.operator.admin.disks.server_state import find_removable_folder
lazy from cluster.local.takeover import enclosing_minio_folder

WEIGHT_RANGE = click.IntRange(0, 2**63 - 1)

_ROUTE_BY_REQUEST_TYPE = {DiskSetting: "set", DiskDrain: "drain", DiskRemoval: "remove"}


@click.command("set", short_help="Change the weight, the zone or the capacity of a disk.")
@click.argument("name", type=TEXT)
@click.option("--weight", type=WEIGHT_RANGE, help="The disk's share of the chunks, relative to other disks.")
@click.option("--zone", type=TEXT, help="The disk's failure zone.")
@click.option(
    "--capacity", type=SizeType(), help="Maximum amount of data on the disk, such as 500G; 0 uses the entire drive."
)
@click.option(
    "--force", is_flag=True, help="Make the change even if it leaves too few disks or too little space for a bucket."
)
@plan_option
@yes_option
@dir_option()
@endpoint_option()
@pass_printer
@pass_selected_cluster
def change(
    name: str,
    weight: int | None,
    zone: str | None,
    capacity: int | None,
    force: bool,
    plan: bool,
    yes: bool,
    cluster: SelectedCluster,
    printer: Printer,
) -> None:
    """Change the weight, the zone or the capacity of the disk NAME.

    After a change of weight or zone, the steward rebalances the replicas. The new values are stored in the cluster and
    override cluster.toml. A disk that has reached its capacity keeps its chunks, but accepts no new ones.

    The capacity includes the disk's trash and reserve. To move data off a disk that is above its capacity, lower its
    weight. `trilith server` sets the weights again at each change of its layout.
    """
    if weight is None and zone is None and capacity is None:
        raise click.UsageError("give --weight, --zone or --capacity")
    _execute_disk_request(cluster, name, DiskSetting(weight, zone, capacity, force, plan), printer, yes=yes)


@click.command(short_help="Move all data off a disk, so that you can remove it.")
@click.argument("name", type=TEXT)
@click.option(
    "--cancel",
    is_flag=True,
    help="Stop draining and use the disk again. Its share of the data moves back.",
)
@click.option("--force", is_flag=True, help="Drain the disk even if the other disks are too few or too full.")
@plan_option
@yes_option
@dir_option()
@endpoint_option()
@pass_printer
@pass_selected_cluster
def drain(
    name: str, cancel: bool, force: bool, plan: bool, yes: bool, cluster: SelectedCluster, printer: Printer
) -> None:
    """Move all chunks of the disk NAME to other disks, so that the disk can be removed.

    The disk gets no new chunks, but serves reads until you run `trilith disk remove`. `trilith disk list` shows how
    many chunks are left. With --force, a chunk stays on the disk if it fits nowhere else, or if moving it would leave
    all its replicas in one zone.
    """
    _execute_disk_request(cluster, name, DiskDrain(cancel, force, plan), printer, yes=yes)


@click.command(short_help="Remove a drained or lost disk, or a folder of `trilith server`.")
@click.argument("name", type=TEXT)
@click.option(
    "--lose-chunks",
    is_flag=True,
    help="Remove the disk even if it has the only replica of some chunks, which are then lost.",
)
@click.option("--cancel", is_flag=True, help="Cancel the removal of a folder of `trilith server`, and keep the folder.")
@plan_option
@yes_option
@dir_option()
@endpoint_option()
@pass_printer
@pass_selected_cluster
def remove(
    name: str, lose_chunks: bool, cancel: bool, plan: bool, yes: bool, cluster: SelectedCluster, printer: Printer
) -> None:
    """Remove the disk NAME, after it was lost or after `trilith disk drain` has emptied it.

    On the disk's host, the disk's process stops and its section is removed from cluster.toml. The disk's folder is not
    deleted.

    A disk of `trilith server` needs no drain, and NAME may also be its folder, such as /mnt/d4 or ./d4. The server
    moves the data and the metadata to its other folders, adjusts the redundancy of its buckets to the remaining
    folders, and releases the folder.

    A server continues the removal after an interruption or a restart. It asks for confirmation if fewer than three
    working drives would remain, and uses the folder again only once it is empty. In any other cluster,
    `trilith disk add FOLDER --name NAME` brings a removed disk back with its chunks.
    """
    printer.warning_prefix = "at risk"
    is_local_disk = "/" not in name and not find_remote_operator_settings(*cluster)
    if is_local_disk and (found := find_removable_folder(load_cluster_config(cluster.directory), name)):
        name = str(enclosing_minio_folder(Path(found.path)))
    if cancel and (lose_chunks or "/" not in name):
        raise click.UsageError(
            "--cancel needs the path of a folder, and no --lose-chunks; "
            "`trilith disk drain NAME --cancel` cancels a drain"
        )
    if "/" in name:
        if find_remote_operator_settings(*cluster):
            raise click.UsageError("to remove a folder of `trilith server`, run this command on that server")
        printer.is_confirmed = yes
        config, folder = load_cluster_config(cluster.directory), Path(os.path.realpath(name))
        if cancel:
            cancel_removal(config, folder, printer, plan=plan)
        else:
            remove_server_folder(config, folder, printer, DiskRemoval(lose_chunks, plan))
        return
    _execute_disk_request(cluster, name, DiskRemoval(lose_chunks, plan), printer, yes=yes)


def _execute_disk_request(
    cluster: SelectedCluster, name: str, request: DiskRequest, printer: Printer, *, yes: bool
) -> None:
    if remote := find_remote_operator_settings(*cluster):
        _send_remote_disk_request(remote, name, request, printer, yes=yes)
    else:
        change_disk(load_cluster_config(cluster.directory), name, request, printer)


def _send_remote_disk_request(
    access: ConnectionSettings, name: str, request: DiskRequest, printer: Printer, *, yes: bool
) -> None:
    """Send a disk request to a remote operator API. Print the plan first, and ask for confirmation unless `yes` is set.

    Raises Refused (NotConfirmed) if the user declines.
    """
    path, planning = (
        f"/disks/{quote(name, safe='')}/{_ROUTE_BY_REQUEST_TYPE[type(request)]}",
        replace(request, plan=True),
    )
    planned = post_long_running_request(access, path, planning, DiskOutcome, changes=False)
    printer.warn_about_plan(planned)
    report_outcome(
        planned,
        planning,
        (lambda line: print_message(escape_for_terminal(line)))
        if printer.as_json and not request.plan
        else printer.result_line,
    )
    if not request.plan:
        planned.raise_if_risky(accepted=request.lose_chunks if isinstance(request, DiskRemoval) else request.force)
        if not yes:
            confirm()
        report_outcome(
            post_long_running_request(access, path, request, DiskOutcome, changes=True), request, printer.result_line
        )
