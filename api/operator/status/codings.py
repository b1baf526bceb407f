"""The erasure codings that buckets use, in the status."""

import trio

from api.data.coding.bucket_schemes import schemes_in_use
from api.data.coding.placement import not_carried
from api.data.layout import usable_coded_bytes
from api.http.counters import Row
from api.operator.schema import CodingFacts
from api.operator.status.repair import repair_command
from api.operator.status.report import Report, Survey, listed
from cluster.text import plural
from metaraft.protocol.model import Coded, Scheme, SpaceInfo, scheme_for

FRESH_S_PER_BUCKET = 0.01
"""How long the list of buckets is reused, for each bucket in it. Reading the list then takes a fixed share of the time,
however many buckets there are."""

_CODINGS: tuple[Row[CodingFacts], ...] = (
    ("trilith_coding_buckets", "Buckets with this erasure coding.", lambda one: one.buckets),
    ("trilith_coding_carried", "Whether the disks and zones are enough for it.", lambda one: one.carried),
    ("trilith_coding_usable_bytes", "Room for new objects with it.", lambda one: one.usable_bytes),
)


async def read(survey: Survey, space: SpaceInfo, report: Report) -> None:
    """Report the stripes at risk, and the codings that the disks cannot carry."""
    if space.repair is not None and space.repair.fragile:
        chunks = plural(space.repair.fragile, "coded chunk")
        report.add(
            "degraded", f"{chunks} would not survive the loss of a further zone", *repair_command(survey), passing=True
        )
    survey.facts.bucket_copies = sorted({scheme_for(scheme, 0).disks for scheme in await survey.shared(read_schemes)})
    reserve, codings = survey.config.limits.disk_reserve_bytes, survey.facts.codings
    for scheme, names in (await read_codings(survey)).items():
        if reason := not_carried(scheme, space.disks):
            buckets = f"{plural(len(names), 'coded bucket')} ({listed(names)})"
            text = f"too few disks for {buckets if names else 'objects that await their rewrite'}: {reason}"
            report.add("degraded", text, "disk", "add", "NEW_FOLDER")
        usable = usable_coded_bytes(space.disks, survey.statuses, scheme, reserve) if names else None
        codings.append(CodingFacts(scheme.k, scheme.m, len(names), carried=reason is None, usable_bytes=usable))
    report.tables.append((("coding",), _CODINGS, [((f"{one.k}+{one.m}",), one) for one in codings]))


async def read_codings(survey: Survey) -> dict[Coded, list[str]]:
    """The coded schemes with the names of their buckets, narrowest first."""
    coded = {by: names for by, names in (await survey.shared(read_schemes)).items() if isinstance(by, Coded)}
    return dict(sorted(coded.items(), key=lambda item: (item[0].disks, item[0].m)))


async def read_schemes(survey: Survey) -> dict[Scheme, list[str]]:
    """The names of the buckets of each scheme."""
    fresh_until, names = survey.memory.schemes
    if trio.current_time() >= fresh_until:
        names = await schemes_in_use(survey.calls)
        survey.memory.schemes = trio.current_time() + FRESH_S_PER_BUCKET * sum(map(len, names.values())), names
    return names
