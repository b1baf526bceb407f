"""Restarts an API process while its ports stay open.

The process re-executes itself and inherits its listening sockets. Meanwhile, new connections wait in the listen
backlog. So the next request of a script is not refused, and is served with the new settings. The first API process of a
server inherits its object port from the supervisor in the same way (`cluster.ports.StartupListenSocket`).

SIGURG requests such a restart. That signal is ignored by default, so it does not terminate a process that is still
starting.
"""

import json
import os
import socket
import sys
from weakref import WeakValueDictionary

from cluster.ports import KEPT_PORTS_VARIABLE

_listening = WeakValueDictionary[str, socket.socket]()
_kept: dict[str, int] = {}


def register_listener(listen: str, bound: socket.socket) -> None:
    _listening[listen] = bound


def take_inherited_socket(listen: str) -> socket.socket | None:
    """Return the socket that listened on this address before the restart, or None. Each socket is returned only
    once."""
    descriptors = json.loads(os.environ.get(KEPT_PORTS_VARIABLE, "{}"))
    if listen not in descriptors:
        return None
    bound = socket.socket(fileno=descriptors.pop(listen))
    os.environ[KEPT_PORTS_VARIABLE] = json.dumps(descriptors)
    bound.set_inheritable(False)
    bound.setblocking(False)
    return bound


def close_unused_inherited_sockets() -> None:
    """Close the inherited sockets that the new settings do not use. Otherwise connections would wait in their backlogs
    forever."""
    for listen in json.loads(os.environ.get(KEPT_PORTS_VARIABLE, "{}")):
        if unused := take_inherited_socket(listen):
            unused.close()


def was_process_reexecuted() -> bool:
    return KEPT_PORTS_VARIABLE in os.environ


def keep_ports_open() -> None:
    """Duplicate the listening sockets, so that the ports stay open when the server closes its own sockets."""
    for listen, bound in _listening.items():
        if listen not in _kept and bound.fileno() >= 0:
            _kept[listen] = os.dup(bound.fileno())


def has_ports_kept_open_for_restart() -> bool:
    return bool(_kept)


def reexec_if_ports_kept_open() -> None:
    """If `keep_ports_open` has kept any ports, re-execute this process's command line with the same pid. Raises OSError
    if the exec fails."""
    if _kept:
        # Inherited sockets that this process has not reused yet.
        _kept.update(json.loads(os.environ.get(KEPT_PORTS_VARIABLE, "{}")))
        for descriptor in _kept.values():
            os.set_inheritable(descriptor, True)
        variables = os.environ | {KEPT_PORTS_VARIABLE: json.dumps(_kept)}
        os.execve(sys.executable, sys.orig_argv, variables)  # noqa: S606 - re-executes this process's own command line
