"""The status section for the feature level: the upgrade of an old store, and a level that waits for an operator."""

from api.operator.schema import StatusFacts
from api.operator.status.report import SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from metaraft.protocol.upgrade import SAFETY_FIXES, upgrading_error

_LEVELS: tuple[MetricDefinition[StatusFacts], ...] = (
    ("trilith_feature_level", "Feature level.", lambda facts: facts.level or None),
    (
        "trilith_feature_level_max",
        "Feature level that the cluster can be raised to.",
        lambda facts: facts.level_max or None,
    ),
)


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report what the upgrade waits for, or else the safety fixes that wait for a higher level."""
    facts = survey.facts
    if survey.is_upgrading:
        error = upgrading_error(survey.members)
        report.add("unavailable", error.message, progress=error.code == "Upgrading")
    elif 0 < facts.level < facts.level_max:
        levels = range(facts.level + 1, facts.level_max + 1)
        fixes = "; ".join(fix for level in levels for fix in SAFETY_FIXES.get(level, ()))
        text = f"level {facts.level_max} is available once all hosts are upgraded"
        text += f", and these safety fixes wait for it: {fixes}" if fixes else ""
        report.add("advice", text, "level", "--raise", str(facts.level_max))
    report.add_metrics(_LEVELS, [facts])
