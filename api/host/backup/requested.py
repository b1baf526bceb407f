"""Lists or restores objects of a full backup for one request to the operator port.

The command line is `python -m api.host.backup.requested FOLDER ls|get REQUEST HOST`. REQUEST is JSON, and HOST is the
host that made the last backup run. The result is printed to standard output. On failure, the error is printed there
instead, and the exit code is 1.
"""

import sys
from functools import partial
from itertools import islice
from pathlib import Path

import msgspec

from api.client.names import Name
from api.host.backup.destination import Destination
from api.host.backup.locks import Lock
from api.host.backup.objects import open_backup_run
from api.host.backup.opening import backup_root_folder, is_bucket_destination, open_destination, scratch_parent_folder
from api.host.backup.to_bucket import restore_into_bucket
from api.host.backup.verify import report_backup_damage
from api.operator.admin.schema import BackupGet, BackupListing, BackupLs, Extracted, SavedObject, SavedRunFacts
from api.runtime.http.timestamps import iso_time_in_seconds
from cluster.config import FILE_NAME, Config, load
from cluster.errors import Refused, TrilithError
from cluster.limits import LIST_LIMIT_MAX
from cluster.log import log_only_errors


def handle_backup_request(config: Config, request: BackupLs | BackupGet) -> BackupListing | Extracted:
    if not is_bucket_destination(request.destination) and not backup_root_folder(request.destination).is_dir():
        raise Refused("BadDestination", f"this host has no backup in {request.destination}")
    name = Name(request.bucket, request.prefix)
    with open_destination(request.destination, scratch_parent_folder(config), config) as destination:
        try:
            if isinstance(request, BackupLs):
                return _list_backup_page(destination, request)
            with (
                Lock(destination.store, exclusive=False).held(if_writable=True),
                open_backup_run(destination, request.run) as saved,
            ):
                return restore_into_bucket(
                    config, saved, name, request.into or name.bucket, overwrite=request.overwrite
                )
        finally:
            if destination.damaged:
                report_backup_damage(destination, config)


def _list_backup_page(destination: Destination, request: BackupLs) -> BackupListing:
    runs = [
        SavedRunFacts(one.name, iso_time_in_seconds(one.metadata.date_ms), one.is_intact)
        for one in destination.list_runs({})
    ]
    with open_backup_run(destination, request.run or (runs[-1].name if runs else None)) as saved:
        if request.bucket:
            entries = saved.objects(Name(request.bucket, request.prefix), "/", request.after)
        else:
            entries = (SavedObject(name) for name in saved.buckets() if name > request.after)
        page = [*islice(entries, LIST_LIMIT_MAX)]
        return BackupListing(saved.run.name, runs, page, more=next(entries, None) is not None)


def main(folder: str, verb: str, text: str, host: str) -> None:
    log_only_errors()
    decode = partial(msgspec.json.decode, text)
    request = decode(type=BackupLs) if verb == "ls" else decode(type=BackupGet)
    try:
        sys.stdout.buffer.write(msgspec.json.encode(handle_backup_request(load(Path(folder, FILE_NAME)), request)))
    except (TrilithError, OSError) as error:
        code, message = (
            (error.code, error.message) if isinstance(error, TrilithError) else ("BadDestination", str(error))
        )
        message += f"; the last backup to this destination was made on {host}, so use the console of that host" * (
            code == "BadDestination"
        )
        sys.stdout.buffer.write(msgspec.json.encode((code, message)))
        sys.exit(1)


if __name__ == "__main__":
    main(*sys.argv[1:])
