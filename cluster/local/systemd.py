"""Runs a host's processes as a systemd service: the unit, and the messages of a service of the type `notify`."""

import os
import socket
from collections.abc import Sequence

_UNIT = """\
[Unit]
Description=Trilith {what} in {folder}
Wants=network-online.target
# A cluster on several hosts recognises its nodes by the addresses of the host.
After=network-online.target

[Service]
Type=notify
User={user}
ExecStart={program} {arguments}
Restart=on-failure
# If the kernel kills one process for lack of memory, the supervisor restarts it and the others keep serving.
OOMPolicy=continue
# Recovery of a large database may take minutes.
TimeoutStartSec=infinity
# The supervisor ends the others in order; at once, requests in progress would be cut off.
KillMode=mixed
TimeoutStopSec=120
LimitNOFILE=65536
UMask=0077

ReadWritePaths={folder}
# Disks may be anywhere else.
ProtectSystem=full
ProtectHome=read-only
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
CapabilityBoundingSet={capabilities}
AmbientCapabilities={capabilities}
NoNewPrivileges=yes
LockPersonality=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM

[Install]
WantedBy=multi-user.target
"""


def unit(program: str, folder: str, user: str) -> str:
    """The unit that runs `trilith up` on a folder. `program` and `folder` are absolute paths."""
    return _filled(_UNIT, "object store", program, ("up", folder), folder, user)


def edge_unit(program: str, folder: str, user: str, options: Sequence[str], *, low_port: bool) -> str:
    """The unit that runs `trilith edge run` with these options. With `low_port` it may bind ports below 1024."""
    text = "".join(line for line in _UNIT.splitlines(keepends=True) if not line.startswith("#"))  # about a cluster
    capabilities = "CAP_NET_BIND_SERVICE" if low_port else ""
    return _filled(text, "edge", program, ("edge", "run", folder, *options), folder, user, capabilities)


def _filled(
    text: str, what: str, program: str, arguments: Sequence[str], folder: str, user: str, capabilities: str = ""
) -> str:
    return text.format(
        what=what,
        program=_word(program),
        arguments=" ".join(map(_word, arguments)).replace("$", "$$"),  # systemd expands variables only in arguments
        folder=_word(folder),
        user=user,
        capabilities=capabilities,
    )


def _word(path: str) -> str:
    """A path as one word without specifiers (systemd.syntax, 'Quoting'; systemd.unit, 'Specifiers')."""
    escaped = path.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
    return f'"{escaped}"' if set(path) & set(" \t\\'\"") else escaped


def notify(message: str) -> None:
    """Send a message to systemd, if systemd started this process. A lost message is not an error, because the service
    manager may be gone."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if path[:1] not in ("/", "@"):
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
        try:
            sender.sendto(message.encode(), "\0" + path[1:] if path[0] == "@" else path)
        except OSError:
            return
