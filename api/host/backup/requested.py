"""Makes a full backup, lists it or restores objects from it, for one request to the operator port.

The command line is `python -m api.host.backup.requested FOLDER add|runs|ls|get REQUEST HOST`. REQUEST is JSON. HOST is
the host that made the last backup run, and is empty for a new destination. The result is printed to standard output. On
failure, the error is printed there instead, and the exit code is 1.
"""

import sys
from itertools import islice
from pathlib import Path

import msgspec

from cluster.errors import Corrupt, Refused, TrilithError
from cluster.installed import run_like_a_command
from cluster.limits import LIST_LIMIT_MAX
lazy from api.host.backup.destination import Destination, RunManifest
lazy from api.host.backup.locks import Lock
lazy from api.host.backup.objects import open_backup_run
lazy from api.host.backup.opening import (
    backup_root_folder,
    is_bucket_destination,
    open_destination,
    scratch_parent_folder,
)
lazy from api.host.backup.requested_run import add_requested_run
lazy from api.host.backup.termination import interrupted_by_sigterm
lazy from api.host.backup.to_bucket import restore_into_bucket
lazy from api.host.backup.verify import report_backup_damage
lazy from api.operator.admin.schema import (
    BackupDestination,
    BackupGet,
    BackupListing,
    BackupLs,
    BackupOptions,
    Extracted,
    SavedObject,
    SavedRunFacts,
    SavedRuns,
)
lazy from api.runtime.http.timestamps import iso_time_in_seconds
lazy from api.steward.backups import host_name
lazy from cluster.config import FILE_NAME, Config, load
lazy from cluster.log import log_only_errors
lazy from trilith._client.names import Name

type Request = BackupDestination | BackupLs | BackupGet

_REQUESTS: dict[str, type[Request]] = {
    "add": BackupOptions,
    "runs": BackupDestination,
    "ls": BackupLs,
    "get": BackupGet,
}


def handle_backup_request(config: Config, request: Request, host: str) -> msgspec.Struct:
    is_missing = not is_bucket_destination(request.destination) and not backup_root_folder(request.destination).is_dir()
    # On the host of the last run, a new run decides itself whether the drive was replaced or is not mounted.
    if is_missing and not (isinstance(request, BackupOptions) and host in ("", host_name(config))):
        advice = "its drive may not be mounted" if host == host_name(config) else f"use the console of {host}"
        raise Refused("BadDestination", f"this host has no backup in {request.destination}; {advice}")
    if isinstance(request, BackupOptions):
        with interrupted_by_sigterm():
            return add_requested_run(config, request, is_new=not host)
    if isinstance(request, BackupDestination):
        unreadable: dict[str, Corrupt | Refused] = {}
        with open_destination(request.destination, scratch_parent_folder(config), config) as destination:
            return SavedRuns([*map(_describe_run, destination.list_runs(unreadable))], sorted(unreadable))
    return _read_backup(config, request)


def _describe_run(run: RunManifest) -> SavedRunFacts:
    time = iso_time_in_seconds(run.metadata.date_ms)
    return SavedRunFacts(run.name, time, run.is_intact, run.content_bytes, run.sent_bytes)


def _read_backup(config: Config, request: BackupLs | BackupGet) -> BackupListing | Extracted:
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
    runs = [*map(_describe_run, destination.list_runs({}))]
    with open_backup_run(destination, request.run or (runs[-1].name if runs else None)) as saved:
        if request.bucket:
            entries = saved.objects(Name(request.bucket, request.prefix), "/", request.after)
        else:
            entries = (SavedObject(name) for name in saved.buckets() if name > request.after)
        page = [*islice(entries, LIST_LIMIT_MAX)]
        return BackupListing(saved.run.name, runs, page, more=next(entries, None) is not None)


def main(folder: str, verb: str, text: str, host: str) -> None:
    log_only_errors()
    request = msgspec.json.decode(text, type=_REQUESTS[verb])
    try:
        sys.stdout.buffer.write(
            msgspec.json.encode(handle_backup_request(load(Path(folder, FILE_NAME)), request, host))
        )
    except (TrilithError, OSError) as error:
        code, message = (
            (error.code, error.message) if isinstance(error, TrilithError) else ("BadDestination", str(error))
        )
        sys.stdout.buffer.write(msgspec.json.encode((code, message)))
        sys.exit(1)


if __name__ == "__main__":
    run_like_a_command(lambda: main(*sys.argv[1:]))
