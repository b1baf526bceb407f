"""Sends a request about a disk from another machine to the operator API."""

from urllib.parse import quote

from msgspec.structs import replace

from api.admin.disks.requests import report_outcome
from api.admin.schema import DiskDrain, DiskOutcome, DiskRemoval, DiskRequest, DiskSetting
from api.cli.output import confirm, say
from api.cli.printer import Printer
from api.cli.slow_requests import post_slow
from api.client.endpoint import Access
from api.client.progress import shown

_VERBS = {DiskSetting: "set", DiskDrain: "drain", DiskRemoval: "remove"}


def request_remotely(access: Access, name: str, request: DiskRequest, printer: Printer, *, yes: bool) -> None:
    """Print the plan, ask unless `yes` is set, and carry out the request. Raises Refused (NotConfirmed)."""
    path, planning = f"/disks/{quote(name, safe='')}/{_VERBS[type(request)]}", replace(request, plan=True)
    planned = post_slow(access, path, planning, DiskOutcome, changes=False)
    printer.warn(planned)
    report_outcome(
        planned, planning, (lambda line: say(shown(line))) if printer.as_json and not request.plan else printer.line
    )
    if not request.plan:
        planned.refuse_risk(accepted=request.lose_chunks if isinstance(request, DiskRemoval) else request.force)
        if not yes:
            confirm("nothing was changed; --yes continues without a question")
        report_outcome(post_slow(access, path, request, DiskOutcome, changes=True), request, printer.line)
