"""Reports the erasure codings of buckets in the status: whether the disks are enough for each coding, how much room
each has, and whether a server's buckets would take less space with another coding."""

from itertools import islice

import trio

from api.core.data.coding.bucket_schemes import is_chosen, losses_survived, parse_scheme, schemes_in_use, space_factor
from api.core.data.coding.placement import not_carried
from api.core.data.layout import usable_coded_bytes
from api.operator.schema import CodingFacts
from api.operator.status.repair import repair_command
from api.operator.status.report import Report, Survey, listed
from api.runtime.http.counters import Row
from cluster.local.server_layout import ServerLayout, default_for, default_of, parity_of, read_layout
from cluster.text import plural
from cluster.work_folder import is_work_folder
from metaraft.protocol.model import Coded, Scheme, SpaceInfo, scheme_for

FRESH_S_PER_BUCKET = 0.01
"""The status reuses its list of buckets for this time, multiplied by the number of buckets. A longer list is so read
less often, and reading it takes the same share of the time in each cluster."""

ADVISED_MAX = 50
"""The most buckets that the status examines before it advises another scheme for them (each costs a query)."""

_CODINGS: tuple[Row[CodingFacts], ...] = (
    ("trilith_coding_buckets", "Buckets with this erasure coding.", lambda one: one.buckets),
    ("trilith_coding_carried", "Whether the disks and zones are enough for it.", lambda one: one.carried),
    ("trilith_coding_usable_bytes", "Room for new objects with it.", lambda one: one.usable_bytes),
)


async def read(survey: Survey, space: SpaceInfo, report: Report) -> None:
    """Report the coded chunks that one more loss would destroy, and the codings that need more disks than there are."""
    if space.repair is not None and space.repair.fragile:
        chunks = plural(space.repair.fragile, "coded chunk")
        text, repair = f"{chunks} would not survive the loss of a further zone", repair_command(survey, report)
        is_progress = not repair and all(one.state == "ok" for one in survey.facts.chunkds)
        report.add("degraded", text, *repair, passing=True, progress=is_progress, is_effect=True)
    survey.facts.bucket_copies = sorted({scheme_for(scheme, 0).disks for scheme in await survey.shared(read_schemes)})
    layout = read_layout(survey.config) if is_work_folder(survey.config.base) else ServerLayout()
    if layout.follows(survey.config) and not layout.is_changing and len(survey.facts.hosts) == 1:
        await _advise_coding(survey, space, layout.drives, report)
    reserve, codings = survey.config.limits.disk_reserve_bytes, survey.facts.codings
    used = await read_codings(survey)
    default = parse_scheme(survey.config.coded) if "+" in survey.config.coded else None
    if isinstance(default, Coded) and default not in used and not not_carried(default, space.disks):
        used[default] = []  # so that the status has the space of a server without a bucket
    for scheme, names in used.items():
        if reason := not_carried(scheme, space.disks):
            buckets = f"{plural(len(names), 'coded bucket')} ({listed(names)})"
            text = f"too few disks for {buckets if names else 'objects that await their rewrite'}: {reason}"
            report.add("degraded", text, "disk", "add", "NEW_FOLDER", node=next(iter(layout.leaving), ""))
        usable = (
            usable_coded_bytes(space.disks, survey.statuses, scheme, reserve) if names or scheme == default else None
        )
        codings.append(CodingFacts(scheme.k, scheme.m, len(names), carried=reason is None, usable_bytes=usable))
    report.tables.append((("coding",), _CODINGS, [((f"{one.k}+{one.m}",), one) for one in codings]))


async def _advise_coding(survey: Survey, space: SpaceInfo, drives: int, report: Report) -> None:
    """Advise the coding that a new server with this number of `drives` would use, for the buckets that would take less
    space with it and survive as many losses. A bucket whose owner has chosen its scheme gets no advice."""
    present = default_of(survey.config)
    coding = parse_scheme(wanted := default_for(drives, parity_of(present)))
    if not isinstance(coding, Coded) or not_carried(coding, space.disks):
        return
    larger = (
        name
        for scheme, names in (await survey.shared(read_schemes)).items()
        if space_factor(scheme) > space_factor(coding) and losses_survived(scheme) <= coding.m
        for name in names
    )
    gain = f"would take only {space_factor(coding):.3g} times their size if they were coded {wanted}"
    if names := [name for name in islice(larger, ADVISED_MAX) if not await is_chosen(survey.calls, name)]:
        text = f"the large objects in {listed(names)} {gain}{'; convert each bucket like this' * (len(names) > 1)}"
        report.add("advice", text, "bucket", "set", names[0], "--coded", wanted)
    elif present != wanted:
        report.add("advice", f"the large objects in new buckets {gain}", "settings", "set", f"coded={wanted}")


async def read_codings(survey: Survey) -> dict[Coded, list[str]]:
    """Each coding in use, with the names of its buckets. The coding with the fewest fragments comes first."""
    coded = {by: names for by, names in (await survey.shared(read_schemes)).items() if isinstance(by, Coded)}
    return dict(sorted(coded.items(), key=lambda item: (item[0].disks, item[0].m)))


async def read_schemes(survey: Survey) -> dict[Scheme, list[str]]:
    """Each scheme in use, with the names of its buckets. The result may be a little old (`FRESH_S_PER_BUCKET`)."""
    fresh_until, names = survey.memory.schemes
    if trio.current_time() >= fresh_until:
        names = await schemes_in_use(survey.calls)
        survey.memory.schemes = trio.current_time() + FRESH_S_PER_BUCKET * sum(map(len, names.values())), names
    return names
