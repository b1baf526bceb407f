"""Finds out at a member's start whether the entire server runs on a copy of its folders (`cluster.local.copied`).

That is so if all members are on this host, and most of their databases are copies. Each such member checks before it
changes its stamp. So the first of them sees all the copies, and no majority can form before the mark is written.
"""

from functools import partial
from pathlib import Path

from cluster.config import Config
from cluster.errors import TrilithError
from cluster.local.copied import is_marked_as_copy, mark_as_copy
from cluster.log import get_logger
from metaraft.mirror.drive import DRIVE_TIMEOUT_S
from metaraft.protocol.addresses import config_with_membership, load_cached_membership, local_member_slots
from metaraft.rebuild.isolation import run_in_child_process
from metaraft.storage.stamp import read_stamp

_log = get_logger("metaraft")


def mark_server_if_copied(config: Config, folder: Path) -> None:
    """Mark the server as a copy if the member in `folder` and a majority of all members are copies. Blocks."""
    if not _is_copy(folder) or is_marked_as_copy(config):
        return
    nodes = config_with_membership(config, membership := load_cached_membership(config)).member
    if {node.slot for node in nodes} != local_member_slots(config, membership):
        return
    folders = [config.unresolved_path(node.directory) for node in nodes]
    if len(nodes) == 1 or 2 * sum(map(_may_be_copy, folders)) > len(nodes):
        try:
            mark_as_copy(config)
        except OSError as error:
            if not is_marked_as_copy(config):  # another member may have written it at the same time
                _log.error("copy_not_marked", reason=str(error))


def _may_be_copy(folder: Path) -> bool:
    try:
        return run_in_child_process(partial(_is_copy, folder), bool, DRIVE_TIMEOUT_S)
    except TrilithError, OSError:
        return True


def _is_copy(folder: Path) -> bool:
    stamp = read_stamp(folder)
    return stamp.was_database_replaced(folder) or stamp.is_in_other_volume(folder)
