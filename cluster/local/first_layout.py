"""Records whether `trilith server` created the cluster. All functions block.

Such a cluster starts without a bucket, also serves IPv6 when it listens on 0.0.0.0, and switches to three copies when
its third host joins. Joining hosts have the folder layout of `trilith up`, so a file in their folder records how the
cluster was created.
"""

from cluster.config import Config
from cluster.disk import write_file
from cluster.host_files import FIRST_LAYOUT_FILE

LAYOUTS = {True: "server", False: "up"}
"""The content of `layout.first`, keyed by whether `trilith server` created the cluster."""


def was_created_by_server_command(config: Config) -> bool:
    """Return whether `trilith server` created this cluster or runs this host.

    A folder of release 0.3 or earlier lacks `layout.first` until its next start. The `like_minio` setting then decides,
    as it did in that release.
    """
    if config.is_server:
        return True
    try:
        return config.host_file(FIRST_LAYOUT_FILE).read_bytes() == LAYOUTS[True].encode()
    except OSError:
        return config.s3.like_minio


def record_creating_command(config: Config) -> None:
    """Write `layout.first`, which records whether `trilith server` created the cluster, unless it exists. Later setting
    changes then cannot alter the result of `was_created_by_server_command`.

    Raises OSError if the drive is full or read-only.
    """
    if not config.is_server and not (file := config.host_file(FIRST_LAYOUT_FILE)).exists():
        write_file(file, LAYOUTS[was_created_by_server_command(config)].encode())
