"""The table of the small files in a host's folder: its configuration, its keys and its notes.

A server copies each of these files to all its folders (`api.host.folders`), and a work folder has them all. A new file
needs one row in `HOST_FILES`. The other files in `tls` have no row: they are copied too, and are needed.
"""

import os
from typing import NamedTuple

COPY_FILE = "cluster.copy"
"""Has a second copy of the small files in each folder of a server."""
MINIO_CONFIG_FILE = "minio-config.json"
"""Has what `mc admin config` has set (`api.operator.minio.config.stored`)."""
RETIRED_FILE = "credentials.retired"
"""Has a hash of each secret that `trilith key rotate-root` has replaced, so that no variable brings one back."""
APPLIED_VARIABLES_FILE = "variables.applied"
"""Names the settings that MinIO's variables have set. Each release has written it in servers, and only there."""
FIRST_LAYOUT_FILE = "layout.first"
"""States whether the cluster began as one of `trilith server` (`cluster.local.first_layout`)."""

LAYOUT_FILE = "layout.json"
"""Has the size of a server, and its change in progress (`cluster.local.server_layout`)."""

ROOT_KEY, CLUSTER_KEY, CERTIFICATE = "root key", "cluster key", "certificate"
AUTHORITY, MINIO_CONFIG = "key of the CA", "settings of mc admin config"


class HostFile(NamedTuple):
    """One file, by its usual path in the folder. `Config.host_file` returns its real path."""

    name: str
    is_needed: bool = False
    """No command deletes the file, so a server restores it from the copy if it is missing."""
    in_setup: bool = False
    """Mirrors and backups carry the file, so it returns after a recovery (`cluster.local.setup`)."""
    is_set_aside: bool = False
    """A recovery moves the file away, because the new cluster must not use it."""
    shared_as: str = ""
    """The item by which all hosts share the file (`api.steward.host_sync.items`). Its files are written in the table's
    order."""


HOST_FILES = (
    HostFile("cluster.key", is_needed=True, is_set_aside=True, shared_as=CLUSTER_KEY),
    HostFile("credentials.json.accepted", is_set_aside=True, shared_as=ROOT_KEY),
    HostFile("credentials.json", is_needed=True, in_setup=True, is_set_aside=True, shared_as=ROOT_KEY),
    HostFile(RETIRED_FILE, in_setup=True),
    HostFile("tls/ca.key", shared_as=AUTHORITY),
    HostFile("tls/public-ca.key", in_setup=True, shared_as=CERTIFICATE),
    HostFile("tls/public-ca.pem", in_setup=True, shared_as=CERTIFICATE),
    HostFile("tls/public.key", in_setup=True, shared_as=CERTIFICATE),
    HostFile("tls/public.pem", in_setup=True, shared_as=CERTIFICATE),
    HostFile(MINIO_CONFIG_FILE, in_setup=True, shared_as=MINIO_CONFIG),
    HostFile("metrics.token"),
    HostFile("recipient.secret", is_needed=True, is_set_aside=True),
    HostFile("shared.json", is_set_aside=True),
    HostFile("members.json", is_set_aside=True),
    HostFile("address.json"),
    HostFile("restored.json", is_needed=True, is_set_aside=True),
    HostFile("restoring"),
    HostFile("joining.json"),
    HostFile(APPLIED_VARIABLES_FILE, is_needed=True),
    HostFile(FIRST_LAYOUT_FILE, in_setup=True),
    HostFile(LAYOUT_FILE, is_needed=True),
    HostFile("settings.applied.toml"),
    HostFile("cluster.toml", is_needed=True, is_set_aside=True),  # last: it marks a cluster until all else is set aside
)

OWN_FILES = tuple(one.name for one in HOST_FILES if "/" not in one.name)
"""The names of the files outside `tls`."""


def is_server_folder(folder: str | os.PathLike[str]) -> bool:
    """Whether a cluster's folder or work folder has the layout of `trilith server`, also while `trilith up` runs it."""
    return any(os.path.exists(os.path.join(folder, name)) for name in (APPLIED_VARIABLES_FILE, COPY_FILE))
