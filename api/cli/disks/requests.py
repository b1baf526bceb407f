"""Sends a request about a disk: on a host straight to the nodes, and from another machine to the operator API."""

import functools
from collections.abc import Callable
from urllib.parse import quote

import click
from msgspec.structs import replace

from api.admin.action import Plan
from api.admin.disks.requests import carry_out
from api.admin.schema import DiskDrain, DiskOutcome, DiskRemoval, DiskRequest, DiskSetting
from api.admin.session import administer
from api.cli.options import json_option
from api.cli.output import confirm, print_json, say
from api.cli.slow_requests import post_slow
from api.client.endpoint import Access
from api.client.progress import shown
from cluster.config import Config

_VERBS = {DiskSetting: "set", DiskDrain: "drain", DiskRemoval: "remove"}


class Printer:
    """Prints what a command does to a disk: line by line, or at the end as the JSON of the operator API."""

    def __init__(self, *, as_json: bool = False) -> None:
        self.as_json = as_json
        self.outcome = DiskOutcome(lines=())

    def line(self, text: str) -> None:
        """Print a line of the outcome."""
        self.outcome = replace(self.outcome, lines=(*self.outcome.lines, text))
        if not self.as_json:
            click.echo(shown(text))

    def warn(self, plan: Plan, request: DiskRequest | None = None) -> None:
        """Print the warnings of a plan, and keep them with its risk."""
        self.outcome = replace(self.outcome, risk=plan.risk, warnings=plan.warnings)
        for warning in plan.warnings:
            say(f"{'at risk' if isinstance(request, DiskRemoval) else 'warning'}: {shown(warning)}")


def takes_printer(function: Callable[..., None]) -> Callable[..., None]:
    """The option --json, for the parameter `printer`."""

    @functools.wraps(function)
    def run(*, as_json: bool, **others: object) -> None:
        function(printer=(printer := Printer(as_json=as_json)), **others)
        if as_json:
            print_json(printer.outcome)

    return json_option(run)


def request_on_host(config: Config, name: str, request: DiskRequest, printer: Printer) -> None:
    """Carry out the request, and print the outcome."""

    async def on_plan(plan: Plan) -> None:
        printer.warn(plan, request)

    _print(administer(config, lambda admin: carry_out(admin, name, request, on_plan)), request, printer.line)


def request_remotely(access: Access, name: str, request: DiskRequest, printer: Printer, *, yes: bool) -> None:
    """Print the plan, ask unless `yes` is set, and carry out the request. Raises Refused (NotConfirmed)."""
    path, planning = f"/disks/{quote(name, safe='')}/{_VERBS[type(request)]}", replace(request, plan=True)
    planned = post_slow(access, path, planning, DiskOutcome, changes=False)
    printer.warn(planned, request)
    _print(planned, planning, (lambda line: say(shown(line))) if printer.as_json and not request.plan else printer.line)
    if not request.plan:
        planned.refuse_risk(accepted=request.lose_chunks if isinstance(request, DiskRemoval) else request.force)
        if not yes:
            confirm("nothing was changed; --yes continues without a question")
        _print(post_slow(access, path, request, DiskOutcome, changes=True), request, printer.line)


def _print(outcome: DiskOutcome, request: DiskRequest, print_line: Callable[[str], None]) -> None:
    for line in outcome.lines:
        print_line(line)
    if request.plan and outcome.risk and not isinstance(request, DiskRemoval):  # a removal's lines have its risk
        print_line(f"at risk: {outcome.risk.reason}")
