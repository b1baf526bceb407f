"""`trilith disk layout`: shows the layout of a server's drives, and changes to a better one."""

import click

from api.cli.options import dir_option, load_cluster_config
from api.cli.printer import Printer, pass_printer
from api.host.admin.layout import cancel_improvement, show_layout


@click.command(short_help="Show the layout of `trilith server`, or apply a better one.")
@click.option(
    "--improve", "improves", is_flag=True, help="Change to the better layout, while the server keeps serving."
)
@click.option("--cancel", is_flag=True, help="Cancel the change that --improve has started.")
@dir_option()
@pass_printer
def layout(improves: bool, cancel: bool, directory: str | None, printer: Printer) -> None:
    """Show the role of each drive of `trilith server`, the usable space, and which losses the server survives.

    If the drives allow more protection, more space or faster metadata, the command also shows that layout, and the
    steps that lead to it. Without --improve, it changes nothing.

    The usable space is for objects of 1 MiB or more, and excludes the reserves and other programs' files. Without
    --improve, a server keeps its layout until its drives change, even if a new version would choose another.

    The server keeps your own choices when its drives change, and in its backups. These are the scheme of a bucket, the
    settings `copies` and `coded`, and the lowest parity, which comes from MINIO_STORAGE_CLASS_STANDARD=EC:N or from
    MinIO's data. A scheme takes precedence over that parity, which is at most half of the drives. With coded=auto, the
    server prefers erasure coding to copies. After `trilith settings remove coded copies`, it chooses the scheme again
    at its next change of layout.
    """
    if improves and cancel:
        raise click.UsageError("give either --improve or --cancel")
    if cancel:
        cancel_improvement(load_cluster_config(directory), printer)
    else:
        show_layout(load_cluster_config(directory), printer, improves=improves)
