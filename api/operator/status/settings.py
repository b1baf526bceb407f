"""The status section for settings whose meaning is unclear."""

from api.operator.status.report import SectionReport, StatusInputs
from cluster.local.settings import setting_value
from cluster.text import human_seconds, why_duration_ambiguous


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report each duration such as `1M` in this host's configuration, with the value that applies instead."""
    for key, text in survey.config.ambiguous_durations:
        used = human_seconds(setting_value(survey.config, key), is_exact=True)
        report.add(
            "degraded", f"the setting {key} is ambiguous: it counts as {used}, but {why_duration_ambiguous(text)}"
        )
