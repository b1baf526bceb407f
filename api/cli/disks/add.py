"""`trilith disk add` and `trilith disk replace`: put a new drive of this host into use."""

import os
from pathlib import Path
from typing import Any

import click

from api.cli.disks.change import WEIGHT_RANGE
from api.cli.local.host_options import discard_newer_option
from api.cli.options import dir_option, load_cluster_config, plan_option
from api.cli.printer import Printer, pass_printer
from api.host.admin.cancel import cancel_growth, cancel_replacement
from api.host.admin.disks import NewDiskOptions, add_disk_in_folder, register_remote_disk
from api.host.admin.layout import adapt_to_replaced_drive
from api.host.admin.replace_disk import replace_disk


def _parse_disk_folder(_ctx: click.Context, _parameter: click.Parameter, text: str | None) -> str | None:
    if text is not None and "/" not in text and not Path(text).is_dir():
        raise click.BadParameter(
            f"the directory {text!r} does not exist; write ./{text} to create it, or --name {text} to name the disk"
        )
    return text and os.path.abspath(text)


@click.command()
@click.argument("directory", required=False, metavar="[FOLDER]", callback=_parse_disk_folder)
@click.option("--name", help="Name of the disk (default: the next free chunk-N).")
@click.option("--zone", help="Failure zone of the disk (default: this host's zone; on a single machine, a new zone).")
@click.option(
    "--weight", type=WEIGHT_RANGE, help="The disk's relative share of the chunks (default: proportional to its size)."
)
@click.option(
    "--socket",
    "listen",
    metavar="SOCKET",
    help=(
        "Socket of the disk's process: tcp:HOST:PORT or unix:PATH (default: the same kind as this host's other disks)."
    ),
)
@click.option(
    "--remote", metavar="SOCKET", help="Only register a disk that already runs on another host, at this socket."
)
@click.option(
    "--cancel", is_flag=True, help="Cancel the growth of `trilith server`, and release all folders that it is adding."
)
@discard_newer_option
@plan_option
@dir_option(name="directory_option")
@pass_printer
def add(
    remote: str | None,
    cancel: bool,
    discard_newer: bool,
    plan: bool,
    directory_option: str | None,
    printer: Printer,
    **given: Any,
) -> None:
    """Add a disk on this host, while the cluster runs.

    FOLDER is an empty folder on the new drive, such as /mnt/disk-2. The default is a new folder in the cluster folder.
    Data is rebalanced to the disk automatically. After a recovery, FOLDER may be a disk of the old cluster.

    If the command is interrupted, run it again.
    """
    config, new = load_cluster_config(directory_option), NewDiskOptions(**given)
    if cancel and (new != NewDiskOptions() or remote or discard_newer):
        raise click.UsageError("--cancel applies to all new folders, so it accepts no folder and no settings of a disk")
    if cancel:
        cancel_growth(config, printer, plan=plan)
    elif remote is None:
        add_disk_in_folder(config, new, printer, plan=plan, discard_newer=discard_newer)
    elif new.name is None:
        raise click.UsageError("--remote needs the name of the disk")
    else:
        register_remote_disk(config, new, remote, printer, plan=plan)


@click.command(short_help="Replace a lost disk with a new one that is mounted at the same path.")
@click.argument("name")
@dir_option()
@click.option(
    "--disk-id",
    help="Id of the disk to replace, if several are registered under NAME.",
)
@click.option(
    "--lose-chunks",
    is_flag=True,
    help="Replace the disk even if it has the only replica of some chunks, which are then lost.",
)
@click.option(
    "--cancel",
    is_flag=True,
    help="Stop rebuilding a new drive of `trilith server`, and release the drive. NAME may be its folder.",
)
@plan_option
@pass_printer
def replace(
    name: str, directory: str | None, disk_id: str | None, lose_chunks: bool, cancel: bool, plan: bool, printer: Printer
) -> None:
    """Replace the disk NAME with a new, empty one.

    First mount the new drive at the folder of NAME. If you mount a previously used disk there instead, this command
    puts that disk back into service with all its chunks. A new disk keeps the weight, the zone and the capacity of the
    old one.

    Run `trilith process stop NAME` before you unmount the old drive, because a failed disk keeps serving what it can
    read. If the old disk is an ordinary folder, rename it, and create an empty one in its place.

    The command checks that other disks have each chunk, but does not read those replicas, which would delay the repair
    by hours. So keep the old drive until the status is ok.
    """
    if cancel and (disk_id or lose_chunks):
        raise click.UsageError("--cancel cannot be combined with --disk-id or --lose-chunks")
    config = load_cluster_config(directory)
    if cancel:
        cancel_replacement(config, os.path.realpath(name) if "/" in name else name, printer, plan=plan)
    else:
        replace_disk(config, name, printer, disk_id=disk_id, lose_chunks=lose_chunks, plan=plan)
        if not plan:
            adapt_to_replaced_drive(config, name)
