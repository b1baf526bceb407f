"""Sends a request about a disk: on a host straight to the nodes, and from another machine to the operator API."""

from urllib.parse import quote

import click
from msgspec.structs import replace

from api.admin.action import Plan
from api.admin.disks.requests import carry_out
from api.admin.schema import DiskDrain, DiskOutcome, DiskRemoval, DiskRequest, DiskSetting
from api.cli.output import confirm, say
from api.cli.session import administer
from api.cli.slow_requests import post_slow
from api.client.endpoint import Access
from api.client.progress import shown
from cluster.config import Config

_VERBS = {DiskSetting: "set", DiskDrain: "drain", DiskRemoval: "remove"}


def request_on_host(config: Config, name: str, request: DiskRequest) -> None:
    """Carry out the request, and print the outcome."""

    async def on_plan(plan: Plan) -> None:
        warn(plan, request)

    _print(administer(config, lambda admin: carry_out(admin, name, request, on_plan)), request)


def request_remotely(access: Access, name: str, request: DiskRequest, *, yes: bool) -> None:
    """Print the plan, ask unless `yes` is set, and carry out the request. Raises Refused (NotConfirmed)."""
    path, planning = f"/disks/{quote(name, safe='')}/{_VERBS[type(request)]}", replace(request, plan=True)
    planned = post_slow(access, path, planning, DiskOutcome, changes=False)
    warn(planned, request)
    _print(planned, planning)
    if not request.plan:
        planned.refuse_risk(accepted=request.lose_chunks if isinstance(request, DiskRemoval) else request.force)
        if not yes:
            confirm("nothing was changed; --yes continues without a question")
        _print(post_slow(access, path, request, DiskOutcome, changes=True), request)


def warn(plan: Plan, request: DiskRequest | None = None) -> None:
    """Print the warnings of a plan."""
    for warning in plan.warnings:
        say(f"{'at risk' if isinstance(request, DiskRemoval) else 'warning'}: {shown(warning)}")


def _print(outcome: DiskOutcome, request: DiskRequest) -> None:
    for line in outcome.lines:
        click.echo(shown(line))
    if request.plan and outcome.risk and not isinstance(request, DiskRemoval):  # a removal's lines have its risk
        click.echo(f"at risk: {shown(outcome.risk.reason)}")
