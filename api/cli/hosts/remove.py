"""`trilith host remove`: removes a host from the cluster."""

from functools import partial

import click

from api.cli.options import dir_option, json_option, load_cluster_config, plan_option, yes_option
from api.cli.output import confirm, print_json, print_message
from api.cli.printer import Printer
from api.host.admin.voters import plan_removal_of_host, remove_host
from api.host.first_start import stale_url_advice
from api.host.session import run_with_cluster
from api.operator.admin.hosts.removal_plan import HostRemovalPlan
from api.steward.host_sync.registration import rotation_advice
from cluster.local.hints import status_command
from cluster.local.hosts import own_host_address


@click.command(short_help="Remove a running or lost host from the cluster.")
@click.argument("host")
@click.option("--lose-chunks", is_flag=True, help="Remove a lost host even if it has chunks that no other host has.")
@plan_option
@dir_option()
@yes_option
@json_option
def remove(host: str, lose_chunks: bool, plan: bool, directory: str | None, yes: bool, as_json: bool) -> None:
    """Remove HOST from the cluster: move its data and its member to the other hosts, and revoke its keys.

    Run this on any host. The command waits until the data has been moved. If it is interrupted, run it again.

    HOST may be running or lost, or may not have finished joining. If it has no disk and no member, give the name of its
    first API process, such as api-4. Its member moves to a host that has none, or else is removed. To undo an
    interrupted removal, run `trilith disk drain NAME --cancel` for each disk that the host still has.
    """
    config = load_cluster_config(directory)
    planned = run_with_cluster(config, partial(plan_removal_of_host, config, host))
    for line in _describe_removal_plan(planned):
        (click.echo if plan and not as_json else print_message)(line)
    members = [{"name": name, "moves_to": successor and successor.host} for name, successor in planned.members.items()]
    summary = {"host": planned.host, "disks": [disk.node for disk in planned.disks], "members": members}
    if plan:
        if as_json:
            print_json(summary | {"removed": False, "locked_out": False})
        return
    if not yes:
        confirm()
    is_locked_out = run_with_cluster(
        config, partial(remove_host, config, planned.host, Printer(), lose_chunks=lose_chunks)
    )
    if as_json:
        print_json(summary | {"removed": True, "locked_out": is_locked_out})
    else:
        click.echo(f"{planned.host} is removed{' and locked out' if is_locked_out else ''}")
    print_message(
        f"If the host is still running, run `trilith down` on it. Keep its drives until {status_command(config.base)} "
        "reports ok."
    )
    if advice := stale_url_advice(config, [planned.host], own_host_address(config)):
        print_message(advice)
    print_message(
        rotation_advice() if is_locked_out else "The host's keys were not revoked, so erase its drives afterwards."
    )


def _describe_removal_plan(plan: HostRemovalPlan) -> list[str]:
    lines = [f"{plan.host} leaves the cluster:"]
    lines += [f"  the data of its disk {disk.node} moves to the other hosts" for disk in plan.disks]
    for name, successor in plan.members.items():
        lines.append(
            f"  its member {name} {f'is replaced by a new member on {successor.host}' if successor else 'is removed'}"
        )
    return [*lines, "  its keys are revoked, so it can rejoin only as a new host with an empty folder"]
