"""The status section for this host's folders, as its supervisor reports them (`api.host.folders`)."""

from api.operator.status.report import RootCause, SectionReport, StatusInputs
from cluster.work_folder import read_folder_problems


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report the folders that do not work, a change of the drives, and the files that were repaired."""
    for one in read_folder_problems(survey.config.unresolved_path(survey.config.run)):
        survey.covered.update(one.nodes)
        cause = RootCause(one.subject, one.nodes, one.remedy) if one.nodes or one.progress else None
        text = one.text if cause else one.text_with_remedy
        report.add(one.severity, text, *one.words, cause=cause, progress=one.progress, folder=one.folder)
