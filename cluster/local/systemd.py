"""Runs a host's processes as a systemd service: the unit, and the messages of a service of the type `notify`.

`systemctl start` returns once this host serves requests, or waits only for other hosts.
"""

import os
import re
import socket
from collections.abc import Sequence
from pathlib import Path

SYSTEM_FOLDERS = ("/usr", "/boot", "/efi", "/etc")
HOME_FOLDERS = ("/home", "/root", "/run/user")
"""The folders that the unit's ProtectHome= makes read-only. ProtectSystem= does the same for `SYSTEM_FOLDERS`."""

_NAME_MAX = 255
_LOW_PORTS_CAPABILITY = "CAP_NET_BIND_SERVICE"
"""The capability to bind ports below 1024.

A cluster's unit always has it, because the port may be changed to 443 after the unit was installed.
"""

_UNIT = """\
[Unit]
Description=Trilith {what} in {folder}
Wants=network-online.target
# The network must be up, because a host finds its nodes by its own addresses.
After=network-online.target
RequiresMountsFor={folder}

[Service]
Type=notify
User={user}
ExecStart={program} {arguments}
Restart=on-failure
# If the kernel kills one process for lack of memory, the supervisor restarts it and the others keep serving.
OOMPolicy=continue
# Recovery of a large database may take minutes.
TimeoutStartSec=infinity
# Only the supervisor gets SIGTERM. It stops the other processes in order, so that running requests can finish.
KillMode=mixed
TimeoutStopSec=120
LimitNOFILE=65536
UMask=0077

ReadWritePaths={folder}{writable}
# Only system and home folders are read-only, because disks may be mounted anywhere else.
ProtectSystem=full
ProtectHome=read-only
PrivateDevices=yes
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
# RestrictSUIDSGID=yes would refuse the call openat2, without which reads of cached files are slower.
SystemCallArchitectures=native
# adjtimex and clock_adjtime report whether the clock is synchronized. Without CAP_SYS_TIME they cannot set it.
# mincore tells which reads of the metadata need no thread.
SystemCallFilter=@system-service adjtimex clock_adjtime mincore
SystemCallErrorNumber=EPERM

[Install]
WantedBy=multi-user.target
"""


def cluster_systemd_unit(executable: str, folder: str, user: str, drives: Sequence[Path] = ()) -> str:
    """Return the text of the systemd unit that runs `trilith up` on a folder.

    The unit starts after the folders in `drives` are mounted, and can write to them even if they are in a home folder.
    All paths must be absolute.
    """
    points = {point for drive in drives for point in (drive, *drive.parents) if not Path(folder).is_relative_to(point)}
    after = "".join(f"After={name}\n" for name in sorted(map(_mount_unit_name, points)) if len(name) <= _NAME_MAX)
    why = "# Waits for these mounts if they exist, but starts even if a mount fails.\n" if after else ""
    outside = {one for one in drives if not one.is_relative_to(folder) and str(one).isprintable()}
    protected = sorted(one for one in outside if any(map(one.is_relative_to, SYSTEM_FOLDERS + HOME_FOLDERS)))
    text = _UNIT.replace("\n[Service]", f"{why}{after}\n[Service]")
    return _fill_unit_template(text, "object store", executable, ("up", folder), folder, user, writable=protected)


def _mount_unit_name(point: Path) -> str:
    """Return the name of a mount point's unit (systemd.unit, 'String Escaping'). WantsMountsFor= needs systemd 256."""
    escaped = re.sub(rb"^\.|[^\w:./]", lambda found: b"\\x%02x" % found[0][0], bytes(point).strip(b"/"))
    return f"{escaped.decode().replace('/', '-')}.mount"


def edge_systemd_unit(executable: str, folder: str, user: str, options: Sequence[str], *, low_port: bool) -> str:
    """Return the unit that runs `trilith edge run` with these options. With `low_port` it may bind ports below 1024."""
    # The comments in the systemd unit template apply only to a cluster's unit.
    text = "".join(line for line in _UNIT.splitlines(keepends=True) if not line.startswith("#"))
    text = text.replace("SystemCallArchitectures=", "RestrictSUIDSGID=yes\nSystemCallArchitectures=")
    capabilities = _LOW_PORTS_CAPABILITY if low_port else ""
    return _fill_unit_template(text, "edge", executable, ("edge", "run", folder, *options), folder, user, capabilities)


def _fill_unit_template(
    text: str,
    what: str,
    executable: str,
    arguments: Sequence[str],
    folder: str,
    user: str,
    capabilities: str = _LOW_PORTS_CAPABILITY,
    writable: Sequence[Path] = (),
) -> str:
    return text.format(
        what=what,
        program=quote_unit_value(executable),
        # Escape `$` only in the command's arguments, because systemd expands variables nowhere else in the unit.
        arguments=" ".join(map(quote_unit_value, arguments)).replace("$", "$$"),
        folder=quote_unit_value(folder),
        # The `-` prefix tells systemd that a writable folder may be missing.
        writable="".join(f" {quote_unit_value(f'-{one}')}" for one in writable),
        user=user,
        capabilities=capabilities,
    )


def quote_unit_value(path: str) -> str:
    """Quote and escape a path as one value of a unit file (systemd.syntax, 'Quoting'; systemd.unit, 'Specifiers')."""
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
