"""The status section for erasure coding: whether there are enough disks for each scheme, and how much free space each
has."""

import trio

from api.core.data.coding.bucket_schemes import (
    parse_storage_scheme,
    storage_schemes_in_use,
)
from api.core.data.coding.placement import choose_automatic_erasure_coding, unsupported_coding_reason
from api.core.data.layout import usable_erasure_coded_bytes
from api.operator.schema import CodingFacts
from api.operator.status.repair import repair_command
from api.operator.status.report import SectionReport, StatusInputs, join_names
from api.runtime.http.counters import MetricDefinition
from cluster.local.server_layout import (
    ServerLayout,
    read_layout,
)
from cluster.text import plural
from cluster.work_folder import is_work_folder
from metaraft.protocol.model import ErasureCoded, Scheme, SpaceInfo, scheme_for_part

CACHE_S_PER_BUCKET = 0.01
"""The time per bucket for which the status caches its list of buckets: the cache lifetime is this value times the
number of buckets.

A longer list is thus read less often, and reading it takes the same share of the time in every cluster.
"""

ADVISED_BUCKETS_MAX = 50
"""The maximum number of buckets that are examined before another scheme is recommended. Each costs a query."""

_CODINGS: tuple[MetricDefinition[CodingFacts], ...] = (
    ("trilith_coding_buckets", "Buckets that use this erasure coding scheme.", lambda one: one.buckets),
    ("trilith_coding_carried", "Whether there are enough disks and zones for this scheme.", lambda one: one.carried),
    ("trilith_coding_usable_bytes", "Free space for new objects with this scheme.", lambda one: one.usable_bytes),
)


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Report the chunks that one more failure would destroy, and the schemes that lack disks."""
    if space.repair is not None and space.repair.fragile:
        chunks = plural(space.repair.fragile, "chunk")
        text, repair = (
            f"{chunks} would not survive the loss of another zone",
            repair_command(survey, report),
        )
        is_progress = not repair and all(one.state == "ok" for one in survey.facts.chunkds)
        report.add("degraded", text, *repair, passing=True, progress=is_progress, is_effect=True)
    survey.facts.bucket_copies = sorted(
        {scheme_for_part(scheme, 0).disks for scheme in await survey.read_once_per_poll(read_redundancy_schemes_in_use)}
    )
    layout = read_layout(survey.config) if is_work_folder(survey.config.base) else ServerLayout()
    limits, codings = survey.limits_for_usable_space, survey.facts.codings
    used = await read_erasure_schemes_in_use(survey)
    default = parse_storage_scheme(survey.config.coded) if "+" in survey.config.coded else None
    if survey.config.coded == "auto":
        default = choose_automatic_erasure_coding(space.disks)
    if isinstance(default, ErasureCoded) and not unsupported_coding_reason(default, space.disks):
        survey.facts.coded = f"{default.k}+{default.m}"
        # List the default erasure coding scheme, so that its usable space is reported even if the server has no bucket
        # yet.
        used.setdefault(default, [])
    for scheme, names in used.items():
        if reason := unsupported_coding_reason(scheme, space.disks):
            node = next(iter(layout.leaving), "")
            if names:
                text = f"too few disks for {plural(len(names), 'bucket')} with erasure coding ({join_names(names)})"
                report.add("degraded", f"{text}: {reason}", "disk", "add", "NEW_FOLDER", node=node)
            else:  # the rewrite gives the objects their bucket's scheme, which needs no other disk
                text = f"objects with a previous erasure coding are waiting to be rewritten, because {reason}"
                report.add("degraded", text, *("resume",) * space.paused, node=node, progress=not space.paused)
        usable = (
            usable_erasure_coded_bytes(space.disks, survey.writable_statuses, scheme, limits)
            if names or scheme == default
            else None
        )
        codings.append(CodingFacts(scheme.k, scheme.m, len(names), carried=reason is None, usable_bytes=usable))
    report.tables.append((("coding",), _CODINGS, [((f"{one.k}+{one.m}",), one) for one in codings]))


async def read_erasure_schemes_in_use(survey: StatusInputs) -> dict[ErasureCoded, list[str]]:
    """Return each erasure coding scheme in use with the names of its buckets, the fewest fragments first."""
    coded = {
        by: names
        for by, names in (await survey.read_once_per_poll(read_redundancy_schemes_in_use)).items()
        if isinstance(by, ErasureCoded)
    }
    return dict(sorted(coded.items(), key=lambda item: (item[0].disks, item[0].m)))


async def read_redundancy_schemes_in_use(survey: StatusInputs) -> dict[Scheme, list[str]]:
    """Return each redundancy scheme in use with the names of its buckets. The result is cached
    (`CACHE_S_PER_BUCKET`)."""
    fresh_until, names = survey.memory.schemes
    if trio.current_time() >= fresh_until:
        names = await storage_schemes_in_use(survey.calls)
        survey.memory.schemes = trio.current_time() + CACHE_S_PER_BUCKET * sum(map(len, names.values())), names
    return names
