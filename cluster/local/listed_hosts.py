"""The list of hosts of `trilith autojoin`. The status compares it with the hosts that the cluster has."""

import os
import re

from cluster.errors import Refused
from cluster.typed_files import read_text

LISTED_VARIABLE = "TRILITH_LISTED_HOSTS"
"""Gives the roles the value of `--hosts`. Unlike TRILITH_HOSTS, it is set only if `trilith autojoin` runs them."""

AUTOJOIN_FILE = "autojoin.process"
"""In `run`: the pid file of `trilith autojoin`, by which `trilith down` waits for the end of that command."""


def read_hosts(hosts: str) -> list[str]:
    """The names in the value of `--hosts`, or in the file that it names. Raises Refused (BadHosts)."""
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


def pass_on_hosts(hosts: str) -> None:
    """Give the value of `--hosts` to the processes that this one starts, whose working directory may differ."""
    os.environ[LISTED_VARIABLE] = os.path.abspath(hosts) if "/" in hosts else hosts
