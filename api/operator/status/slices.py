"""The status section for the division of repair, rewrite and replication work among the stewards."""

from api.operator.schema import ServiceFacts
from api.operator.status.report import SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.slices import ListStewardShares
from metaraft.protocol.slices import NO_SHARE, SLICES, Share

_SLICES: MetricDefinition[ServiceFacts] = (
    "trilith_steward_slices",
    "Partitions of the background work, out of 64, that the steward works on.",
    lambda one: one.slices,
)


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Report the slices (partitions of the background work) that no steward works on.

    A steward that is down is reported separately.
    """
    shares = await survey.read_once_per_poll(read_steward_partitions)
    stewards = [one for one in survey.facts.services if one.role == "steward"]
    for one in stewards:
        one.slices = 0 if one.state == "down" else shares.get(one.name, NO_SHARE).slices.bit_count()
    report.add_metrics([_SLICES], stewards, service="name")
    running = [one for one in stewards if one.state == "up"]
    free = SLICES - sum(share.slices.bit_count() for share in shares.values())
    # Report unassigned partitions only if they stay unassigned, because handing them over between stewards takes
    # seconds.
    if running and free and report.is_work_failing_persistently(*shares.values(), age_s=0.0):
        steward = min(running, key=lambda one: one.slices or 0)
        text = (
            f"no steward works on {free} of {SLICES} partitions of the background work, "
            "so work such as replication is delayed"
        )
        report.add("degraded", text, "process", "restart", steward.name, host=steward.host)


async def read_steward_partitions(survey: StatusInputs) -> dict[str, Share]:
    """Return the partitions of the background work that are assigned to each steward."""
    return (await survey.calls.read(ListStewardShares())).shares
