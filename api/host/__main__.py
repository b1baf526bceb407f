"""`python -m api.host SPEC`: runs a host that another process has started, such as `trilith up --detach`."""

import sys

from api.host.run import run
from api.host.spec import HostSpec
from api.terminal import reporting_errors
from cluster.linux import report_refused_calls_as_missing

if __name__ == "__main__":
    report_refused_calls_as_missing()
    with reporting_errors():
        run(HostSpec.decode(sys.argv[1]))
