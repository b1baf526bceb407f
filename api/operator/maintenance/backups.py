"""Lists a backup or brings objects back, for a request. That gets a process of its own (`api.backup.requested`)."""

import sys

import msgspec
import trio

from api.admin.action import Admin
from api.admin.schema import BackupGet, BackupListing, BackupLs, Extracted
from cluster.errors import UNDECODABLE, Refused, Unavailable
from metaraft.protocol.queries.backups import BackupsFound, ListBackups


async def ask_backup(admin: Admin, turn: trio.Lock, request: BackupLs | BackupGet) -> msgspec.Struct:
    """Only recorded destinations are opened, so a caller cannot name other folders of the host. Requests take a `turn`,
    because each needs much memory. Raises Refused, Unavailable (BackupUnread)."""
    records = (await admin.meta.read_or(ListBackups(), BackupsFound())).records
    good = next((one.good for one in records if one.destination == request.destination), None)
    if good is None or not good.full or "://" in request.destination:
        raise Refused("BadDestination", "the cluster has no full backup in a folder or a target of this name")
    verb = "ls" if isinstance(request, BackupLs) else "get"
    line = [sys.executable, "-P", "-X", "utf8", "-m", "api.backup.requested", admin.config.base, verb]
    try:
        async with turn:
            done = await trio.run_process(line, stdin=msgspec.json.encode(request), capture_stdout=True, check=False)
        if not done.returncode:
            return msgspec.json.decode(done.stdout, type=BackupListing if verb == "ls" else Extracted)
        code, message = msgspec.json.decode(done.stdout, type=tuple[str, str])
    except (OSError, *UNDECODABLE) as error:
        raise Unavailable("BackupUnread", f"the process that reads the backup has failed: {error}") from error
    if code == "BadDestination":
        raise Refused(code, f"{message}; its last run was made on {good.host}, so use the console of that host")
    # The code may be another store's, such as AccessDenied, and must not pass for this port's own.
    raise Refused("NotInBackup" if code == "NotInBackup" else "BackupUnread", message)
