"""The status section that says when a better layout is available for the drives of `trilith server`."""

from copy import replace
from pathlib import Path

import trio

from api.core.data.coding.bucket_schemes import redundancy_of_scheme
from api.operator.admin.disks.server_state import read_bucket_usage, read_server_drives
from api.operator.status.codings import CACHE_S_PER_BUCKET, read_redundancy_schemes_in_use
from api.operator.status.report import SectionReport, StatusInputs
from cluster.config import FILE_NAME, load
from cluster.local.server_layout import read_layout
from cluster.planner.model import BucketUsage
from cluster.planner.plan import is_noticeably_better, plan_improvement
from cluster.planner.text import describe_gain, explain_unused_drives
from cluster.work_folder import server_folders
from metaraft.protocol.model import SpaceInfo


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Recommend a better layout, or else explain the drives that store no objects."""
    if len(folders := server_folders(survey.config.base)) < 2 or len(survey.facts.hosts) != 1:
        return
    config = survey.config
    # This process keeps the configuration of its start, which lacks the nodes that the server has added since.
    if not {name for one in folders for name in one.nodes} <= {node.name for node in config.nodes}:
        config = load(Path(config.base, FILE_NAME))
    layout, server = read_layout(config), read_server_drives(config, space, survey.statuses)
    if layout.is_changing or layout.drives < len(folders) or not all(one.works for one in server.drives):
        return
    # Most servers have nothing to improve, which their schemes alone show.
    schemes = await survey.read_once_per_poll(read_redundancy_schemes_in_use)
    empty = tuple(BucketUsage(names[0], redundancy_of_scheme(one)) for one, names in schemes.items() if names)
    if is_noticeably_better(plan_improvement(replace(server, buckets=empty))):
        plan = plan_improvement(replace(server, buckets=await _read_cached_usage(survey)))
        if is_noticeably_better(plan):
            report.add("advice", f"a better layout is available: {describe_gain(plan)}", "disk", "layout", "--improve")
            return
    for reason in explain_unused_drives(server):
        report.add("advice", reason)


async def _read_cached_usage(survey: StatusInputs) -> tuple[BucketUsage, ...]:
    fresh_until, buckets = survey.memory.bucket_usage
    if trio.current_time() >= fresh_until:
        buckets = await read_bucket_usage(survey.calls)
        survey.memory.bucket_usage = trio.current_time() + CACHE_S_PER_BUCKET * len(buckets), buckets
    return buckets
