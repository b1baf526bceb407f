"""Whether a cluster began as one of `trilith server`. Blocking.

Such a cluster starts without a bucket, also serves over IPv6 at the address 0.0.0.0, and gets three copies with its
third host. The hosts that join it have the layout of `trilith up`, so a file in their folder states how it began.
"""

from cluster.config import Config
from cluster.disk import write_file
from cluster.host_files import FIRST_LAYOUT_FILE

LAYOUTS = {True: "server", False: "up"}
"""The contents of the file, by whether the cluster began as a server."""


def began_as_server(config: Config) -> bool:
    """Whether `trilith server` has created this cluster or runs this host. A folder of release 0.3 or earlier lacks the
    file until its next start. Only the dialect shows a server there, as it did for that release."""
    if config.is_server:
        return True
    try:
        return config.host_file(FIRST_LAYOUT_FILE).read_bytes() == LAYOUTS[True].encode()
    except OSError:
        return config.s3.like_minio


def note_first_layout(config: Config) -> None:
    """Write the file into a folder that lacks it, so that no later change of a setting changes the answer. Raises
    OSError if the drive is full or read-only."""
    if not config.is_server and not (file := config.host_file(FIRST_LAYOUT_FILE)).exists():
        write_file(file, LAYOUTS[began_as_server(config)].encode())
