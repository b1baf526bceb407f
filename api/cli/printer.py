"""Prints the progress of an action from `api.operator.admin`, and shows its confirmation prompts."""

import functools
from collections.abc import Callable

import click
from msgspec.structs import replace

from api.cli.options import json_option
from api.cli.output import confirm, print_json, print_message
from api.client.progress import escape_for_terminal
from api.operator.admin.action import ActionObserver, Plan
from api.operator.admin.schema import DiskOutcome


class Printer(ActionObserver):
    """Prints the output of an admin action line by line. With `as_json`, the output is only collected in `outcome`.
    With `yes`, confirmation prompts are skipped."""

    def __init__(self, *, as_json: bool = False, yes: bool = False) -> None:
        self.as_json, self.is_confirmed = as_json, yes
        self.outcome = DiskOutcome(lines=())
        self.warning_prefix = "warning"

    def result_line(self, text: str) -> None:
        self.outcome = replace(self.outcome, lines=(*self.outcome.lines, text))
        if not self.as_json:
            click.echo(escape_for_terminal(text))

    def notice(self, text: str) -> None:
        print_message(text)

    def warn_about_plan(self, plan: Plan) -> None:
        self.outcome = replace(self.outcome, risk=plan.risk, warnings=plan.warnings)
        for warning in plan.warnings:
            print_message(f"{self.warning_prefix}: {escape_for_terminal(warning)}")

    def confirm(self) -> None:
        if not self.is_confirmed:
            confirm()


def pass_printer(function: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command so that it receives a `Printer` as `printer`, and add the option --json, which prints the
    outcome in the operator API's JSON format."""

    @functools.wraps(function)
    def run(*, as_json: bool, **others: object) -> None:
        function(printer=(printer := Printer(as_json=as_json)), **others)
        if as_json:
            print_json(printer.outcome)

    return json_option(run)
