"""Restarts an API process while its ports stay open.

The process executes itself again and inherits its listening sockets. New connections wait in their queues meanwhile, so
the next request of a script is not refused, and meets the new settings. The first API process of a server
inherits its object port from the supervisor in the same way (`cluster.ports.EarlyPort`).

SIGURG requests such a restart. By default that signal is ignored, so it does not end a process that is still starting.
"""

import json
import os
import socket
import sys
from weakref import WeakValueDictionary

from cluster.ports import KEPT_PORTS_VARIABLE

_listening = WeakValueDictionary[str, socket.socket]()
_kept: dict[str, int] = {}


def note_listening(listen: str, bound: socket.socket) -> None:
    _listening[listen] = bound


def inherited(listen: str) -> socket.socket | None:
    """The socket that listened at this address before the restart. Only the first call returns it."""
    descriptors = json.loads(os.environ.get(KEPT_PORTS_VARIABLE, "{}"))
    if listen not in descriptors:
        return None
    bound = socket.socket(fileno=descriptors.pop(listen))
    os.environ[KEPT_PORTS_VARIABLE] = json.dumps(descriptors)
    bound.set_inheritable(False)
    bound.setblocking(False)
    return bound


def close_unused() -> None:
    """Close the inherited sockets that the new settings lack. Connections would wait in their queues for ever."""
    for listen in json.loads(os.environ.get(KEPT_PORTS_VARIABLE, "{}")):
        if unused := inherited(listen):
            unused.close()


def was_restarted() -> bool:
    return KEPT_PORTS_VARIABLE in os.environ


def keep_ports() -> None:
    """Keep the ports open when the server closes its sockets."""
    for listen, bound in _listening.items():
        if listen not in _kept and bound.fileno() >= 0:
            _kept[listen] = os.dup(bound.fileno())


def are_kept() -> bool:
    return bool(_kept)


def restart_if_kept() -> None:
    """After `keep_ports`, execute this process's command line under the same pid. Raises OSError."""
    if _kept:
        _kept.update(json.loads(os.environ.get(KEPT_PORTS_VARIABLE, "{}")))  # inherited, and not opened yet
        for descriptor in _kept.values():
            os.set_inheritable(descriptor, True)
        variables = os.environ | {KEPT_PORTS_VARIABLE: json.dumps(_kept)}
        os.execve(sys.executable, sys.orig_argv, variables)  # noqa: S606 - ourselves
