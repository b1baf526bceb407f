"""Builds the only member of a two-drive server from its complete mirror, after the member's drive was lost.

The supervisor decides on a failover by giving the member a folder beside the mirror's disk
(`api.host.folders.failover`). `metaraft.mirror.pair` explains why no change is lost. All functions block.

* The folder appears with one rename, so an interrupted failover leaves no member behind.
* The member keeps its cluster id and its incarnation. It is not a copy, so nothing is paused.
"""

import shutil
import time
from contextlib import suppress
from pathlib import Path

from cluster.config import Config, MemberConfig
from cluster.disk import sync_directory, sync_file
from cluster.errors import Corrupt
from cluster.log import get_logger
from metaraft.mirror.pair_records import CompleteMirror, find_complete_mirrors, record_failover, unmark_complete
from metaraft.mirror.reader import Mirror
from metaraft.protocol.messages import Mended
from metaraft.repair.errors import not_repaired_error
from metaraft.repair.install import create_rebuilt_journal
from metaraft.repair.surviving_files import SurvivingFiles
from metaraft.storage.filesystem import disable_copy_on_write
from metaraft.storage.inodes import read_inode_id
from metaraft.storage.stamp import Stamp, database_file_path, write_stamp

_CAUSE = "its folder was lost"

_log = get_logger("metaraft")


def maybe_fail_over(config: Config, node: MemberConfig) -> None:
    """Create the folder of a member that has none from a complete mirror on a disk beside it, if there is one.

    Raises Corrupt (`NOT_REPAIRED`) if the mirror is damaged or lists other members, Unavailable if the build is killed,
    UnknownMeaning if a later release wrote the log, and OSError if the drive fails.
    """
    folder = config.path(node.directory)
    if (source := _find_source(config, node, folder)) is None:
        return
    _log.warning("failover_started", reason=_CAUSE)
    draft = folder.with_name(f".{folder.name}.failover")
    shutil.rmtree(draft, ignore_errors=True)
    try:
        repaired = _build_member(config, node, source, draft)
        draft.rename(folder)
        sync_directory(folder.parent)
    finally:
        shutil.rmtree(draft, ignore_errors=True)
    unmark_complete(source.folder)
    _log.warning("failover_finished", reason=repaired.describe(node.name))


def _find_source(config: Config, node: MemberConfig, folder: Path) -> CompleteMirror | None:
    with suppress(OSError):
        if folder.exists() and any(folder.iterdir()):
            return None
        disks = (config.unresolved_path(one.directory) for one in config.chunkd)
        beside = config.unresolved_path(node.directory).parent
        for disk in (one for one in disks if beside in (one, one.parent)):
            for one in find_complete_mirrors(disk):
                if (one.folder.cluster_id, one.folder.slot) == (config.cluster_id, node.slot):
                    return one
    return None


def _build_member(config: Config, node: MemberConfig, source: CompleteMirror, draft: Path) -> Mended:
    draft.mkdir(mode=0o700)
    with suppress(OSError):  # if this fails, `metaraft.__main__` logs a warning at each start
        disable_copy_on_write(draft)
    surviving, mirror = SurvivingFiles(config), Mirror.from_folder(source.folder)
    surviving.add_only_mirror(mirror)
    try:
        _, last = mirror.read_last_record()
    except Corrupt as error:
        raise not_repaired_error(f"{_CAUSE}; {error.message}") from error
    whole = next((one for one in surviving.list_rebuild_candidates() if one.route.end.entry == last.index), None)
    if whole is None or (built := surviving.build_database(whole, draft / "store")) is None:
        raise not_repaired_error("; ".join([_CAUSE, f"the mirror {mirror.folder} is damaged", *surviving.faults]))
    if built.membership.assignments.keys() != {node.slot}:
        raise not_repaired_error(f"{_CAUSE}; the metadata lists other members, which may have newer changes")
    incarnation, end = built.membership.assignments[node.slot].incarnation, whole.route.end
    create_rebuilt_journal(draft, config, node.slot, incarnation, end, max(end.term, last.term) + 1)
    with database_file_path(draft).open("rb") as file:
        sync_file(file)
    sync_directory(draft / "store")
    repaired = Mended(time.time_ns() // 1_000_000, _CAUSE, whole.sources, is_failover=True)
    write_stamp(draft, Stamp(read_inode_id(database_file_path(draft)), mended=repaired))
    record_failover(draft, source, end.entry)
    return repaired
