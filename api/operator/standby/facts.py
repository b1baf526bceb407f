"""Describes standbys for the status and the operator API."""

import time

from msgspec.structs import replace

from api.operator.schema import StandbyFacts
from api.operator.standby.gate import read_standby_contacts
from api.runtime.http.timestamps import iso_time_in_seconds
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.queries.standbys import ListStandbys
from metaraft.protocol.standbys import StandbyContacts, StandbyLag, StandbyReport

SILENT_S = 30.0

BEHIND_S = 60.0
"""The lag from which a standby counts as behind."""


async def read_standbys(meta: MetaCalls[MetaClient], fenced_by: str = "") -> list[StandbyFacts]:
    """Describe the standbys of this cluster. `fenced_by` names the standby that has replaced it, if any.

    Raises the errors of the metadata client.
    """
    found = await meta.read(ListStandbys())
    has_enrolled = any(one.recipient for one in found.standbys)
    contacts = await read_standby_contacts(meta) if has_enrolled else StandbyContacts(0, {})
    described = []
    for one in found.standbys:
        silent_s = contacts.leading_s if contacts.leading_s >= SILENT_S else None
        age_s, report = contacts.reports.get(one.name, (silent_s, one.report))
        if one.name == fenced_by:
            described.append(StandbyFacts(one.name, "promoted", one.bytes_per_s))
        else:
            facts = describe_standby(one.name, report, age_s, _current_lag(contacts, one.name), one.bytes_per_s)
            described.append(replace(facts, is_plain=one.name in contacts.plain))
    return described


def _current_lag(contacts: StandbyContacts, name: str) -> StandbyLag:
    if name not in contacts.reports:
        return StandbyLag(contacts.leading_s, is_known=False)
    age_s, report = contacts.reports[name]
    if lag := contacts.lags.get(name):
        return replace(lag, seconds=lag.seconds + age_s)
    # Version 0.5.0 reports only a date. A date that is far ahead shows that a clock was wrong.
    seconds = time.time() - report.complete_ms / 1000
    return StandbyLag(abs(seconds), is_known=seconds > -BEHIND_S)


def describe_standby(
    name: str, report: StandbyReport | None, silent_s: float | None, lag: StandbyLag, bytes_per_s: int
) -> StandbyFacts:
    """Describe a standby. `silent_s` is the time since its last call, or None if this site has only just started."""
    if report is None:
        return StandbyFacts(name, "new", bytes_per_s)
    states = (
        ("silent", (silent_s or 0) >= SILENT_S),
        ("failing", report.problem),
        ("connecting", silent_s is None),
        ("incomplete", report.missing_chunks),
        ("copying", report.is_copying),
        ("behind", lag.seconds >= BEHIND_S),
        ("connecting", not lag.is_known),
    )
    return StandbyFacts(
        name,
        next((state for state, applies in states if applies), "current"),
        bytes_per_s,
        lag_s=round(lag.seconds, 3) if lag.is_known and report.complete_ms else None,
        lag_bytes=report.behind_bytes,
        complete_until=iso_time_in_seconds(report.complete_ms) if report.complete_ms else None,
        missing_chunks=report.missing_chunks,
        problem=report.problem,
    )
