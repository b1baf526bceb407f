"""The query on the record of backups. Members below level 4 lack it."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.commands.backups import BackupRecord, BackupRun


class BackupsFound(msgspec.Struct, frozen=True, tag="backups_found"):
    """The records in the order of their destinations, as of the date `now_ms`. The runs to the destinations in
    `withholding` keep chunks that would be garbage otherwise. Below level 4, `is_recorded` is False."""

    records: tuple[BackupRecord, ...] = ()
    now_ms: int = 0
    withholding: tuple[str, ...] = ()
    is_recorded: bool = False

    @property
    def full_backups(self) -> list[tuple[str, BackupRun]]:
        """Each destination of a full backup with its last good run, the newest first."""
        found = [(one.destination, one.good) for one in self.records if one.good is not None and one.good.full]
        return sorted(found, key=lambda pair: -pair[1].revision)


class ListBackups(Query[BackupsFound], frozen=True, tag="list_backups"):
    """The records of all destinations."""
