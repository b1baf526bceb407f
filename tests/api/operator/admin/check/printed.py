"""The text of a check, as the command prints it."""

import sys

from api.operator.admin.check.text import AdvisoryLine, describe_report


def print_report(report, folder):
    for line in describe_report(report, folder):
        print(line, file=sys.stderr if isinstance(line, AdvisoryLine) else sys.stdout)
