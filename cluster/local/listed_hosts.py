"""The host list given to `trilith autojoin`. The status compares this list with the hosts that have joined."""

import os
import re

from cluster.errors import Refused
from cluster.input_files import read_text

LISTED_VARIABLE = "TRILITH_LISTED_HOSTS"
"""The environment variable that passes the value of `--hosts` to the nodes.

Unlike TRILITH_HOSTS, it is set only if `trilith autojoin` started the nodes.
"""

AUTOJOIN_FILE = "autojoin.process"
"""The pid file of `trilith autojoin` in `run`. `trilith down` uses it to wait for that command to exit."""


def read_hosts(hosts: str) -> list[str]:
    """Return the host names in the value of `--hosts`, which is a list or the path of a file.

    Raises Refused (BadHosts) if the file is unreadable, or the list is empty or has duplicates.
    """
    text = hosts
    if "/" in hosts:
        try:
            text = read_text(hosts)
        except OSError as error:
            raise Refused("BadHosts", f"{hosts} cannot be read: {error.strerror}") from None
    names = re.sub("#.*", "", text).replace(",", " ").split()
    if not names or len(set(names)) != len(names):
        raise Refused("BadHosts", f"--hosts {hosts!r} is not a list of different hosts, such as host-1,host-2,host-3")
    return names


def export_hosts_variable(hosts: str) -> None:
    """Export the value of `--hosts` to child processes. A path is made absolute, as their working directory may
    differ."""
    os.environ[LISTED_VARIABLE] = os.path.abspath(hosts) if "/" in hosts else hosts
