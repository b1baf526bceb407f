"""`trilith disk set` and `trilith disk drain`: change a disk while the cluster runs."""

import click

from api.admin.action import Admin, Plan
from api.admin.disks.change import apply_change, plan_change, plan_drain
from api.admin.disks.movement import rebalancing
from api.cli.options import Size, config_of, dir_option, plan_option
from api.cli.output import say
from api.cli.session import administer
from cluster.text import human_bytes

WEIGHT = click.IntRange(0, 2**63 - 1)


@click.command("set", short_help="Change the weight, the zone or the capacity of a disk.")
@click.argument("name")
@click.option("--weight", type=WEIGHT, help="Its share of the chunks, relative to other disks.")
@click.option("--zone", help="Its failure zone.")
@click.option("--capacity", type=Size(), help="The most that it stores, such as 500G; 0: all that its disk has.")
@click.option("--force", is_flag=True, help="Even if the disks are then too few or too full for a bucket.")
@plan_option
@dir_option()
def change(
    name: str,
    weight: int | None,
    zone: str | None,
    capacity: int | None,
    force: bool,
    plan: bool,
    directory: str | None,
) -> None:
    """Change the weight, the zone or the capacity of the disk NAME.

    After a change of weight or zone the steward moves the replicas that belong elsewhere. The cluster keeps the values:
    they win over those in cluster.toml. A disk at its capacity is full, and keeps the chunks that it has.
    """
    if weight is None and zone is None and capacity is None:
        raise click.UsageError("give --weight, --zone or --capacity")

    async def act(admin: Admin) -> list[str]:
        planned = await plan_change(admin, name, weight=weight, zone=zone, capacity=capacity)
        if not plan:
            await apply_change(admin, planned, force=force)
        warn(planned)
        disk, has = planned.disk, "would have" if plan else "has"
        what = f"a capacity of {human_bytes(capacity)}" if capacity else "the capacity of its disk"
        lines = [] if capacity is None else [f"{disk.node} {has} {what}"]
        if planned.command is not None:
            moved = f"; {(await rebalancing(admin, disk)).describe(admin.config)}" if plan else ""
            lines.append(f"{name} {has} weight {disk.weight} and zone {disk.zone}{moved}")
        return lines + _at_risk(planned) if plan else lines

    click.echo("\n".join(administer(config_of(directory), act, quiet=not plan)))


@click.command(short_help="Move all data of a disk to others, before you remove it.")
@click.argument("name")
@click.option("--cancel", is_flag=True, help="Use the disk again; chunks that were moved stay where they are.")
@click.option("--force", is_flag=True, help="Drain it even if the other disks are too few or too full.")
@plan_option
@dir_option()
def drain(name: str, cancel: bool, force: bool, plan: bool, directory: str | None) -> None:
    """Move all chunks of the disk NAME to others, so that it can be removed.

    It gets no new chunks, and serves reads until `trilith disk remove`. `trilith disk list` shows how many chunks are
    left.
    """

    async def act(admin: Admin) -> str:
        planned = await plan_drain(admin, name, cancel=cancel)
        if not plan:
            await apply_change(admin, planned, force=force)
        if cancel:
            return f"{name} {'would get' if plan else 'gets'} new chunks again"
        moved = planned.moved.describe(admin.config)
        return "\n".join([moved, *_at_risk(planned)]) if plan else f"{name} is being drained: {moved}"

    click.echo(administer(config_of(directory), act, quiet=cancel))


def warn(plan: Plan) -> None:
    """Print the warnings of a plan."""
    for warning in plan.warnings:
        say(f"warning: {warning}")


def _at_risk(plan: Plan) -> list[str]:
    return [] if plan.risk is None else [f"at risk: {plan.risk.reason}"]
