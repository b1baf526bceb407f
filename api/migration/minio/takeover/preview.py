"""Describes the takeover that `trilith server` would carry out, for `--plan`. Changes nothing."""

from collections.abc import Sequence
from pathlib import Path

from api.host.admin.preview import LayoutPreview
from api.migration.minio.drives.volume import Volume
from api.migration.minio.takeover.findings import read_minio_data_and_settings
from api.migration.minio.takeover.plan import (
    TakeoverPlan,
    describe_losses,
    format_section,
    is_move_takeover_requested,
    require_no_objects_in_other_cluster,
)
from cluster.planner.model import Choices
from cluster.planner.text import describe_layout


def preview_takeover(
    minio_folders: Sequence[Path], folders: Sequence[Path], variables: dict[str, str], given: Choices
) -> LayoutPreview:
    """Return the layout that a takeover of MinIO's folders leads to. `folders` are the new cluster's folders. Blocks.

    Raises the error of `TakeoverPlan.find_obstacle`, and the errors of reading MinIO's drives.
    """
    require_no_objects_in_other_cluster(minio_folders)
    findings = read_minio_data_and_settings(Volume(minio_folders, variables))
    planned = TakeoverPlan.from_findings(findings, folders, given, moves=bool(is_move_takeover_requested()))
    if obstacle := planned.find_obstacle():
        raise obstacle
    server = planned.plan_layout().after
    texts = (
        format_section(planned.title, planned.describe()),
        describe_losses(findings.survey.losses),
        describe_layout(server),
        "  the usable space includes the space that MinIO's files take until they are deleted",
    )
    return LayoutPreview.of_server(server, [*filter(None, texts)])
