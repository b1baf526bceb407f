"""The status section for a takeover of MinIO's drives: the items that were not imported, with the user's consent, and
the files that MinIO has left."""

from pathlib import Path

import trio

from api.operator.status.report import NAMES_MAX, SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from cluster.config import Config, TakeoverConfig
from cluster.idle import is_avoiding_drive_access
from cluster.local.takeover import MINIO_NAME, REPORT_FILE, minio_folders, minio_may_have_run
from cluster.text import plural
from metaraft.protocol.model import SpaceInfo

# If inspecting MinIO's folders times out, nothing is reported here: the `folders` section reports a hanging drive.
_INSPECTION_TIMEOUT_S = 1.0
_LOSSES: MetricDefinition[int] = (
    "trilith_takeover_losses",
    "Items of MinIO whose loss was accepted at the takeover.",
    float,
)


async def read(survey: StatusInputs, _space: SpaceInfo, report: SectionReport) -> None:
    """Report the result of a finished takeover from MinIO, and the files that MinIO has left. Otherwise do nothing."""
    config = survey.config
    if not (state := config.takeover) or not state.finished:
        return
    report.add_metrics([_LOSSES], [state.losses])
    report.add("fact", f"this cluster took over the data of MinIO at {state.finished}")
    if state.losses:
        names = ", ".join(state.first_losses) + ", ..." * (state.losses > len(state.first_losses))
        text = f"the takeover from MinIO left out {plural(state.losses, 'item')}: {names}"
        report.add("advice", f"{text}; the reasons are in .trilith/{REPORT_FILE}")
    if (memory := survey.memory).minio_found is None or not is_avoiding_drive_access():
        with trio.move_on_after(_INSPECTION_TIMEOUT_S):
            memory.minio_found = await trio.to_thread.run_sync(
                _inspect_minio_folders, config, state, abandon_on_cancel=True, limiter=memory.minio_folders
            )
    folders, has_run = memory.minio_found or ([], False)
    where = ", ".join(map(str, folders))
    if has_run:
        advice = (
            "Trilith does not serve what MinIO stores. Unless you are exporting to it, stop MinIO, and restart "
            "Trilith, which then compares the data"
        )
        report.add("degraded", f"MinIO seems to have run in {where} since the takeover. {advice}")
    elif folders:
        names = ", ".join((MINIO_NAME, *state.first_buckets[:NAMES_MAX]))
        names += " and the folders of the other buckets" * (len(state.first_buckets) > NAMES_MAX)
        first = f"read .trilith/{REPORT_FILE}, and " * bool(state.losses or state.notes)
        if state.moves:
            text = f"the takeover has left MinIO's settings and everything that was not moved in {where}"
            report.add("advice", f"{text}. When you no longer need them, {first}delete {names} there. Keep .trilith")
        else:
            advice = f"When you no longer need to return to MinIO, {first}delete {names} there. Keep .trilith"
            report.add("advice", f"MinIO's files are still in {where}. {advice}")


def _inspect_minio_folders(config: Config, state: TakeoverConfig) -> tuple[list[Path], bool]:
    folders = minio_folders(config)
    return folders, minio_may_have_run(state, folders)
