"""Builds the hint that says on which host to run a command that does not work through a remote profile."""

import shlex
from collections.abc import Sequence

from api.client.ports import find_operator_port_settings
from api.operator.schema import HostFacts, StatusFacts
from cluster.errors import Refused, TrilithError
from trilith._client.http import HttpClient, decode

_HOST_LOCAL_COMMANDS = frozenset({"disk", "process", "down", "up", "service"})
"""Commands that act on the host where they run."""


def add_hint_which_host_to_use(refusal: Refused, words: Sequence[str]) -> Refused:
    """Return the NeedsShell error with the hosts on which to run the command line `words`.

    The error is returned unchanged if the cluster status cannot be read with the profile's key.
    """
    try:
        with HttpClient(find_operator_port_settings(None, None), attempts=1) as client:
            hosts = decode(client.call("GET", "/status"), StatusFacts).hosts
    except TrilithError:
        return refusal
    if own := [one for one in hosts if not {*one.members, *one.disks, *one.services}.isdisjoint(words)]:
        where = _format_hosts_with_folders(own)
    elif len(hosts) == 1:
        where = _format_hosts_with_folders(hosts)
    elif words[0] in _HOST_LOCAL_COMMANDS:
        where = f"the affected host, one of: {_format_hosts_with_folders(hosts)}"
    else:
        where = f"any of {_format_hosts_with_folders([one for one in hosts if one.state != 'down'])}"
    return Refused(refusal.code, f"{refusal.message}. Run it on {where}") if hosts else refusal


def _format_hosts_with_folders(hosts: Sequence[HostFacts]) -> str:
    return ", ".join(
        (one.name or "the cluster's only host") + (f" (--dir {shlex.quote(one.folder)})" if one.folder else "")
        for one in hosts
    )
