"""Completes a sole voter's journal after a crash in which only its mirror has stored the last entries.

Both get new entries at the same time (`metaraft.mirror.synchronous`), so this is no damage, and needs no new database.
The functions block.
"""

from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from cluster.config import Config, MemberConfig
from cluster.disk import Disk
from cluster.errors import TrilithError
from metaraft.journal.journal import Journal
from metaraft.mirror.drive import device_id_of
from metaraft.mirror.pair_records import read_partner
from metaraft.mirror.reader import LastWrite, Mirror
from metaraft.raft.log import Entry
from metaraft.rebuild.isolation import run_in_child_process
from metaraft.rebuild.logs import LogPosition
from metaraft.repair.diagnosis import mirrors_of_host
from metaraft.storage.member_folder import journal_directory


class _LockedDisk(Disk):
    """The drive of a journal that this process has already locked."""

    def lock(self, path: Path) -> int:
        return self.open(path)


def adopt_last_mirror_write(config: Config, node: MemberConfig, end: LogPosition, timeout_s: float) -> bool:
    """Append to the journal what it lacks of the last write of the mirror that ends at `end`.

    Returns False, and changes nothing, if the journal lacks more than that or has another history. The caller holds the
    journal's lock. Raises OSError if the member's drive fails.
    """
    writes = list[tuple[str, LastWrite]]()
    with suppress(TrilithError, OSError):
        writes = run_in_child_process(partial(_read_last_writes, config, node), list[tuple[str, LastWrite]], timeout_s)
    folder = journal_directory(config, node)
    with closing(
        Journal.open(
            folder, cluster_id=config.cluster_id, slot=node.slot, limits=config.limits, disk=_LockedDisk(), skim=True
        )
    ) as journal:
        for incarnation, write in writes:
            ends = [LogPosition(one.term, one.index) for one in write.entries[-1:]]
            if incarnation == journal.incarnation and ends == [end] and _continues(write, journal):
                if end.term > journal.term:
                    journal.set_term(end.term, node.slot)
                for one in write.entries[journal.last_index - write.before.entry :]:
                    journal.add(one.index, one.term, one.data)
                journal.sync()
                return True
    return False


def _read_last_writes(config: Config, node: MemberConfig) -> list[tuple[str, LastWrite]]:
    folder = config.path(node.directory)
    partner = read_partner(folder)

    def is_synchronous(mirror: Mirror) -> bool:  # any other mirror is ahead only of a damaged journal
        is_partner = partner is not None and mirror.folder.name.endswith(f".{partner.mirror}")
        return is_partner or device_id_of(mirror.folder) != device_id_of(folder)

    found = ((one, one.read_last_write()) for one in mirrors_of_host(config) if is_synchronous(one))
    return [(one.read_last_record()[0].incarnation, write) for one, write in found if write is not None]


def _continues(write: LastWrite, journal: Journal) -> bool:
    def agrees(entry: Entry) -> bool:
        # The first entry of a rebuilt journal has no data.
        return not journal.first_index < entry.index <= journal.last_index or journal.entry(entry.index) == entry

    known = (*filter(None, [write.earlier]), *write.entries)
    is_longer = write.entries[-1].index > journal.last_index
    return is_longer and journal.term_at(write.before.entry) == write.before.term and all(map(agrees, known))
