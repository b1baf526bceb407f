"""The folders of this host in the status, as its supervisor sees them (`api.host.folders`)."""

from contextlib import suppress

import msgspec

from api.operator.schema import Severity
from api.operator.status.report import Report, Survey
from cluster.errors import UNDECODABLE
from cluster.work_folder import FINDINGS_FILE


class _Found(msgspec.Struct, array_like=True):
    severity: Severity
    text: str
    words: list[str]
    covered: list[str] = []


def read(survey: Survey, report: Report) -> None:
    """Report the folders that do not work, and the files that were mended."""
    with suppress(OSError, *UNDECODABLE):
        data = (survey.config.place(survey.config.run) / FINDINGS_FILE).read_bytes()
        for one in msgspec.json.decode(data, type=list[_Found]):
            report.add(one.severity, one.text, *one.words)
            survey.covered.update(one.covered)
