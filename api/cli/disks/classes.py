"""`trilith class`: defines storage classes and assigns disks to them."""

from collections.abc import Callable, Sequence

import click

from api.cli.class_table import format_class_table
from api.cli.grammar import CommandGroup
from api.cli.options import SelectedCluster, dir_option, load_cluster_config, uses_operator_port
from api.cli.output import print_json
from api.core.operations.dependents import check_no_rule_uses_class
from api.host.session import run_with_admin
from api.operator.admin.action import Admin
from api.operator.admin.disks.change import find_disk
from api.operator.schema import StatusFacts
from cluster.config import CODING_PATTERN
from cluster.errors import Unavailable
from metaraft.protocol.classes import CLASS_NAMES
from metaraft.protocol.commands.classes import AddClass, ClassCommand, RemoveClass, SetClassDisks
from metaraft.protocol.model import COPIES_MAX, ErasureCoded, Replicated, Scheme
from trilith._client.http import decode

_class_name_argument = click.argument("name", type=click.Choice(CLASS_NAMES[1:]), metavar="NAME")


def _disks_option[F: Callable[..., None]](*, required: bool) -> Callable[[F], F]:
    text = (
        "Comma-separated names of the class's disks, as in `trilith disk list`. Without disks, "
        "the class shares the disks of STANDARD."
    )
    return click.option("--disks", metavar="DISKS", multiple=True, required=required, help=text)


@click.group("class", cls=CommandGroup)
def main() -> None:
    """Define storage classes. A class is a set of disks with a number of replicas or an erasure coding scheme."""


@main.command(epilog=f"NAME is one of {', '.join(CLASS_NAMES[1:])}.")
@_class_name_argument
@_disks_option(required=False)
@click.option(
    "--coded", metavar="K+M", help="Erasure-code the class's objects into K data and M parity fragments, such as 4+2."
)
@click.option(
    "--copies", type=click.IntRange(2, COPIES_MAX), help="Number of replicas (default: the same as for new buckets)."
)
@click.option(
    "--archive", is_flag=True, help="Make it an archive class, whose objects must be restored before they can be read."
)
@dir_option()
def add(
    name: str, disks: Sequence[str], coded: str | None, copies: int | None, archive: bool, directory: str | None
) -> None:
    """Add the storage class NAME.

    The disks of the class stop accepting STANDARD data, and the steward moves their existing data to other disks. You
    cannot change the class's replicas or erasure coding later. Data that does not fit on the other disks stays where it
    is.

    --archive cannot change either; add another class, and move the objects. STANDARD must keep enough disks for its
    buckets. A new disk belongs to STANDARD, and a replacement to the class of the old disk. Objects that are stored in
    the metadata stay there in every class. An import keeps the class of an object if the cluster has that class.
    """
    scheme: Scheme = Replicated(copies or load_cluster_config(directory).copies)
    if coded is not None:
        if copies is not None:
            raise click.UsageError("give --coded or --copies, not both")
        if (match := CODING_PATTERN.fullmatch(coded)) is None or coded == "auto":
            raise click.UsageError("--coded must be like 4+2")
        scheme = ErasureCoded(int(match[1]), int(match[2]))
    _commit_class_command(directory, disks, lambda disk_ids: AddClass(name, scheme, disk_ids, archive))
    click.echo(f"added the class {name}")


@main.command("set")
@_class_name_argument
@_disks_option(required=True)
@dir_option()
def set_disks(name: str, disks: Sequence[str], directory: str | None) -> None:
    """Replace the set of disks of the storage class NAME.

    List all disks that the class should have. Disks that you omit return to STANDARD. The steward moves the data.
    """
    _commit_class_command(directory, disks, lambda disk_ids: SetClassDisks(name, disk_ids))
    click.echo(f"set the disks of the class {name}; `trilith status` shows the progress of moving its data")


@main.command()
@_class_name_argument
@dir_option()
def remove(name: str, directory: str | None) -> None:
    """Remove the storage class NAME, which no object and no lifecycle rule may use. Its disks return to STANDARD.

    Unfinished uploads count as objects, and so do versions that only a snapshot or a history has.
    """

    async def act(admin: Admin) -> None:
        await check_no_rule_uses_class(admin.meta, name)
        await admin.meta.commit(RemoveClass(name))

    run_with_admin(load_cluster_config(directory), act, quiet=True)
    click.echo(f"removed the class {name}")


@main.command("list")
@uses_operator_port
def show(cluster: SelectedCluster, as_json: bool) -> None:
    """List the storage classes with their disks and space.

    `content` includes the versions that are still being moved to the class. `used` is the used space of the entire file
    systems of its disks. `may be lost` is what the class survives without stopping, once all data has moved. For
    STANDARD, `scheme` and `usable` are those of new buckets.
    """
    classes = decode(cluster.operator().call("GET", "/status"), StatusFacts).classes
    if not classes:
        raise Unavailable("NoQuorum", "the cluster reports no classes, because it has no quorum")
    if as_json:
        print_json(classes)
    else:
        click.echo("\n".join(format_class_table(classes)))


def _commit_class_command(
    directory: str | None, disks: Sequence[str], build: Callable[[tuple[bytes, ...]], ClassCommand]
) -> None:
    async def act(admin: Admin) -> None:
        info, names = await admin.read_space(), " ".join(disks).replace(",", " ").split()
        await admin.meta.commit(build(tuple(find_disk(info, name, admin.config).disk_id for name in names)))

    run_with_admin(load_cluster_config(directory), act, quiet=True)
