"""The query that lists the backup records."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.commands.backups import BackupRecord, BackupRun


class BackupsFound(msgspec.Struct, frozen=True, tag="backups_found"):
    """The backup records, sorted by destination, as of the time `now_ms`.

    `withholding` lists the destinations whose running backups currently keep chunks from being garbage collected.
    """

    records: tuple[BackupRecord, ...] = ()
    now_ms: int = 0
    withholding: tuple[str, ...] = ()
    is_recorded: bool = True  # the commands of release 0.5.0 refuse a full backup without it

    @property
    def full_backups(self) -> list[tuple[str, BackupRun]]:
        """The (destination, run) pairs whose last successful run was a full backup, newest first."""
        found = [(one.destination, one.good) for one in self.records if one.good is not None and one.good.full]
        return sorted(found, key=lambda pair: -pair[1].revision)


class ListBackups(Query[BackupsFound], frozen=True, tag="list_backups"):
    """List the backup records of all destinations."""
