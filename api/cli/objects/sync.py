"""`trilith sync`: synchronizes a folder to a prefix of a bucket, or a prefix to a folder or to another prefix.

A file and an object of the same size count as identical, without being read, in two cases:

* In a download, the file's modification time equals the object's creation time. `sync` sets that time on the files that
  it downloads. An upload cannot rely on this, because some programs keep the modification time of a file they edit.
* In an upload, an earlier run has stored or compared the file, and neither the file nor the object has changed since
  (`open_synced_file_cache`).

Otherwise, and always with --checksum, the checksums are compared. A file that is older than its object may still differ
from the object, for example if it was restored from a backup. Nothing is deleted until all transfers have succeeded.

An upload also stores each file whose object the cluster cannot read.

A path that is neither a file nor a folder, such as a link to a folder or a broken link, has unknown content. So
--delete keeps that path, and all objects at and below its name. The module `sync_safeguards` describes what else
it keeps.

What --exclude matches is neither transferred nor deleted, on either side, and even with --force.
"""

import os
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from functools import cache, partial
from itertools import chain
from pathlib import Path
from typing import Literal

import click

from api.cli.encryption_preserver import EncryptionPreserver
from api.cli.objects.equal_files import SyncedFileCache, open_synced_file_cache, stat_for_fingerprint
from api.cli.objects.exclusions import Exclusions
from api.cli.objects.folders import (
    FileToUpload,
    StoredListing,
    fetch_objects_into_folder,
    list_files_to_upload,
    refuse_unreadable_file,
)
from api.cli.objects.objects import list_downloadable_objects, put_any_file, require_objects_below_prefix
from api.cli.objects.sync_safeguards import (
    ProtectedFolders,
    backup_prefixes,
    find_unmounted_folders,
    record_mount_points,
)
from api.cli.objects.transfers import Transfers, delete_objects, jobs_option, quiet_option
from api.cli.options import SelectedCluster, plan_option, uses_object_port, warn
from api.cli.output import JsonList, SkippedObjects, print_lines, print_message, progress_meter
from api.cli.shell.names import complete_object_or_file_name
from api.client import comparison, names
from api.client.endpoint import find_connection_settings
from api.client.progress import ProgressMeter, escape_for_terminal
from api.client.value_warnings import leading_slash_warning
from cluster.errors import Corrupt, Refused
from cluster.text import human_bytes
from trilith._client import batches, multipart
from trilith._client.batches import Steps
from trilith._client.http import HttpClient
from trilith._client.name_collisions import fold_case_and_unicode
from trilith._client.names import Name
from trilith._client.settings import ConnectionSettings
from trilith._protocol.schema import ObjectEntry

LONG_UPLOAD_S = 150
"""The upload duration above which a file that changed during its upload is uploaded again immediately. After a shorter
upload, the next run of `sync` picks up the change (not measured)."""

_UPLOAD_ATTEMPTS_MAX = 3

type Change = tuple[Literal["store", "fetch", "copy", "delete"], str, int]
"""An action, the name of its file or object, and the size."""


@dataclass(frozen=True)
class SyncOptions:
    """The command-line options of `trilith sync`."""

    checksum: bool
    delete: bool
    plan: bool
    force: bool = False
    excluded: Exclusions = field(default_factory=Exclusions)
    jobs: int | None = None


@dataclass
class SyncResult:
    """The transfers and deletions that a sync has made, or that a dry run would make."""

    done: list[Change] = field(default_factory=list)
    unchanged: int = 0
    skipped: SkippedObjects = field(default_factory=SkippedObjects)

    def record(self, change: Change | None) -> None:
        """Record a transfer, or with None a file that needed none."""
        if change is None:
            self.unchanged += 1
        else:
            self.done.append(change)


@click.command()
@click.argument("source", shell_complete=complete_object_or_file_name)
@click.argument("target", shell_complete=complete_object_or_file_name)
@click.option("--delete", is_flag=True, help="Delete from TARGET what SOURCE does not have.")
@click.option(
    "--exclude",
    "patterns",
    multiple=True,
    metavar="PATTERN",
    help="Neither transfer nor delete what matches this pattern, such as '*.tmp' or 'cache/'. Repeatable.",
)
@click.option(
    "--checksum", is_flag=True, help="Compare all files by checksum, not only the files that may have changed."
)
@click.option(
    "--force",
    is_flag=True,
    help="Also delete or replace what seems to belong to an unmounted drive, a cluster or a full backup.",
)
@jobs_option
@quiet_option
@plan_option
@uses_object_port
def sync(
    source: str,
    target: str,
    delete: bool,
    patterns: tuple[str, ...],
    checksum: bool,
    force: bool,
    jobs: int | None,
    quiet: bool,
    plan: bool,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Transfer new and changed files between a folder and a bucket, or between two buckets.

    \b
    trilith sync FOLDER BUCKET/PREFIX
    trilith sync BUCKET/PREFIX FOLDER
    trilith sync s3://BUCKET/PREFIX s3://BUCKET/PREFIX

    To resume after an interruption, run the same command again. If FOLDER could be mistaken for a bucket name, write
    ./FOLDER.

    A pattern of --exclude matches a name or a path at any depth. With a leading slash, it matches only directly in
    FOLDER or PREFIX. Patterns are case-sensitive, and have the wildcards *, ? and [abc].

    What differs in TARGET is replaced, even if it is newer. An object whose content the cluster has lost is uploaded
    again. Links to folders, devices, and keys such as a//b or ../a are skipped; fetch such an object with
    `trilith get BUCKET/KEY FILE`.

    --delete refuses an empty source. Unless you add --force, it also keeps the objects of a drive that seems to be
    unmounted, a full backup and the files of a cluster.

    Exit code 8: some files have failed. The command lists them, and deletes nothing.
    """
    options = SyncOptions(checksum, delete, plan, force, Exclusions(patterns), jobs)
    kinds = _classify_arguments(source, target)
    access = find_connection_settings(*cluster)
    result = SyncResult()
    try:
        with (
            HttpClient(access) as client,
            progress_meter(quiet=as_json or quiet, in_bytes="folder" in kinds) as progress,
        ):
            if kinds[1] == "bucket":
                warn(leading_slash_warning(names.parse_name(target).key))
            if "folder" not in kinds:
                origin, goal = names.parse_name(source), names.parse_name(target)
                _sync_between_buckets(access, client, origin, goal, options, result, progress)
            elif kinds[0] == "folder":
                sync_to_bucket(access, client, Path(source), names.parse_name(target), options, result, progress)
            else:
                _sync_to_folder(access, client, names.parse_name(source), Path(target), options, result, progress)
    finally:
        print_lines(() if as_json or quiet else _sync_result_lines(result, plan=plan))
    if as_json:
        changes = JsonList({"action": action, "name": name, "size": size} for action, name, size in result.done)
        failed = result.skipped.as_json()
        changes.print_as("changes", {"unchanged": result.unchanged, "failed": failed, "dry_run": plan})
    elif not quiet:
        print_message(f"{len(result.done)} changed, {result.unchanged} unchanged{' (dry run)' if plan else ''}")
    result.skipped.exit_if_any_skipped()


def _sync_result_lines(result: SyncResult, *, plan: bool) -> Iterator[str]:
    words = {"store": "stored", "fetch": "fetched", "copy": "copied", "delete": "deleted"}
    for action, name, size in result.done:
        yield f"{f'would {action}' if plan else words[action]} {escape_for_terminal(name)} {human_bytes(size)}"


def _classify_arguments(source: str, target: str) -> list[Literal["folder", "bucket"] | None]:
    """Return what the source and the target are. Raises click.UsageError if that is ambiguous."""
    if not (source and target):
        raise click.UsageError("SOURCE and TARGET cannot be empty; for the current folder, write a dot")
    kinds = [_classify_as_folder_or_bucket(source), _classify_as_folder_or_bucket(target)]
    if None in kinds and kinds != [None, None]:
        known = next(kind for kind in kinds if kind)
        kinds = [kind or ("bucket" if known == "folder" else "folder") for kind in kinds]
    elif kinds == [None, None]:
        kinds = ["folder" if Path(text).is_dir() else "bucket" for text in (source, target)]
        if "folder" not in kinds:
            fault = "is not a folder" if Path(source).exists() else "does not exist"
            raise click.UsageError(
                f"{source!r} {fault}; to download a bucket into a new folder, write ./FOLDER, "
                "and to sync two buckets, write s3:// before both"
            )
    if kinds == ["folder", "folder"]:
        raise click.UsageError(
            f"one of {source!r} and {target!r} must be a folder and the other a bucket; write ./FOLDER or "
            "s3://BUCKET/PREFIX"
        )
    return kinds


def _classify_as_folder_or_bucket(text: str) -> Literal["folder", "bucket"] | None:
    """Classify an argument as a folder or a bucket by its syntax alone. Return None if it could be either."""
    if names.is_local_path(text):
        return "folder"
    return "bucket" if text.startswith(("s3://", "trilith://")) else None


def sync_to_bucket(
    access: ConnectionSettings,
    client: HttpClient,
    folder: Path,
    target: Name,
    options: SyncOptions,
    result: SyncResult,
    progress: ProgressMeter,
) -> None:
    """Upload the new and changed files of a folder, and record them in `result`."""
    files, left_out = list_files_to_upload(folder, target, result.skipped, options.excluded)
    prefix, kept = names.with_trailing_slash(target.key), EncryptionPreserver(client, target.bucket)
    stored = _ObjectsAtTarget(client, target, options.excluded)

    def store(
        file: Path, name: Name, entry: ObjectEntry | None, client: HttpClient, meter: ProgressMeter
    ) -> Steps[Change | None]:
        with refuse_unreadable_file():
            if entry and (yield from _is_file_already_uploaded(client, target.bucket, entry, file, equal)):
                return None
            if options.plan:
                return "store", str(name), file.stat().st_size
            headers = yield from kept.using(client).encryption_headers(name, None if entry is None else name)
            size = yield from _upload_file(access, client, file, name, meter, equal, headers, options.jobs)
            return "store", str(name), size

    with (
        open_synced_file_cache(access.endpoint, folder, target, read_only=options.plan) as equal,
        Transfers(access, options.jobs, progress, result.skipped) as transfers,
    ):
        transfers.expect(str(folder), sum(one.size for one in files), len(files))
        for relative, size in files:
            entry = stored.take(prefix + relative)
            if entry and not options.checksum and equal.confirm_if_unchanged(os.path.join(folder, relative), entry):
                result.record(None)
                progress.add(size)
                continue
            file, name = folder / relative, Name(target.bucket, prefix + relative)
            transfers.submit(str(file), size, partial(store, file, name, entry), result.record)
        surplus = stored.take_surplus()
        if options.delete and not files and not result.skipped.errors and surplus:
            raise Refused(
                "EmptyFolder",
                f"{folder} has no files{_besides_excluded(options)}, perhaps because its drive is not mounted; "
                f"nothing was deleted. To delete all objects, run `trilith rm -r {target}`",
            )
    client.close()  # the server may have closed the idle connection
    gone = _select_objects_to_delete(folder, target, files, left_out, surplus, stored.spared, options, result.skipped)
    _delete_from_bucket(access, target.bucket, gone, surplus, options, result, progress)


class _ObjectsAtTarget:
    """Reads the listing of a target while the keys of the source are looked up in ascending order.

    The listing is always ahead of the writes. `spared` has the relative names of the excluded objects.
    """

    def __init__(self, client: HttpClient, target: Name, excluded: Exclusions) -> None:
        self.spared: list[str] = []
        self._entries = _objects_below_prefix(client, target, excluded, self.spared, checked=True)
        self._next = next(self._entries, None)
        self._surplus: dict[str, int] = {}

    def take(self, key: str | None) -> ObjectEntry | None:
        """Return the object with this key, if there is one. The objects before it have no source."""
        while (entry := self._next) is not None and (key is None or entry.key <= key):
            self._next = next(self._entries, None)
            if entry.key == key:
                return entry
            self._surplus[entry.key] = entry.size
        return None

    def take_surplus(self) -> dict[str, int]:
        """Read the rest of the listing, and return the size of each object that has no source, by its key."""
        self.take(None)
        return self._surplus


def _delete_from_bucket(
    access: ConnectionSettings,
    bucket: str,
    keys: list[str],
    sizes: dict[str, int],
    options: SyncOptions,
    result: SyncResult,
    progress: ProgressMeter,
) -> None:
    def record(key: str) -> None:
        result.done.append(("delete", f"{bucket}/{key}", sizes[key]))

    if options.plan:
        for key in keys:
            record(key)
    elif keys:
        result.skipped.what = "could not be deleted"
        with Transfers(access, options.jobs, progress, result.skipped) as transfers:
            delete_objects(transfers, bucket, keys, record)


def _select_objects_to_delete(
    folder: Path,
    target: Name,
    files: list[FileToUpload],
    left_out: set[Path],
    surplus: Iterable[str],
    spared: Iterable[str],
    options: SyncOptions,
    skipped: SkippedObjects,
) -> list[str]:
    """Return the keys that an upload deletes, given the `surplus` keys that have no file.

    `spared` has the relative names of the excluded objects. Each folder whose drive may not be mounted is added to
    `skipped`. An upload without --delete only records the mount points.
    """
    prefix, deletes = names.with_trailing_slash(target.key), options.delete and not skipped.errors
    uploaded_backups = {one for file in files for one in backup_prefixes(prefix + file.key)}
    kept_backups: set[str] = set()
    keys: list[str] = []
    for key in surplus:
        if not options.force and (backups := {*backup_prefixes(key)} - uploaded_backups):
            kept_backups |= backups
        elif not left_out or left_out.isdisjoint((path := folder / key.removeprefix(prefix), *path.parents)):
            keys.append(key)
    unmounted = find_unmounted_folders(
        folder,
        target,
        (file.key for file in files),
        (key.removeprefix(prefix) for key in keys),
        spared,
        forget=deletes and options.force,
        read_only=options.plan,
    )
    if not deletes:
        return []
    for backup in sorted(kept_backups):
        _print_kept_folder(f"{target.bucket}/{backup} is a full backup")
    if unmounted:
        skipped.what = f"{'folder' if len(unmounted) == 1 else 'folders'} prevented --delete"
    for one in unmounted:
        skipped.errors[one] = Refused(
            "NotMounted",
            "the files of this folder are missing, perhaps because its drive is not mounted; nothing was deleted. "
            "If you have removed the files, run `trilith sync --delete` once with --force",
        )
    return [] if unmounted else keys


def _besides_excluded(options: SyncOptions) -> str:
    return " that are not excluded" if options.excluded else ""


def _print_kept_folder(description: str) -> None:
    print_message(f"kept: {escape_for_terminal(description)}, which is deleted only with --force")


def _upload_file(
    access: ConnectionSettings,
    client: HttpClient,
    file: Path,
    name: Name,
    progress: ProgressMeter,
    equal: SyncedFileCache,
    headers: dict[str, str],
    jobs: int | None,
) -> Steps[int]:
    """Upload a file, and upload it again if it changed during a long upload. Returns its size. Raises Refused
    (FileChanged) if it changed during every attempt."""
    for _ in range(_UPLOAD_ATTEMPTS_MAX):
        before, started = stat_for_fingerprint(file), time.monotonic()
        stored = yield from put_any_file(
            access, client, file, name, progress, headers, multipart.UploadOptions(jobs=jobs), print_message
        )
        after = stat_for_fingerprint(file)
        is_same = (before.st_ctime_ns, before.st_ino) == (after.st_ctime_ns, after.st_ino)
        if is_same:
            equal.record_file_matches_object(before, name.key, stored["etag"])
        if is_same or time.monotonic() - started < LONG_UPLOAD_S:
            return after.st_size
    raise Refused("FileChanged", f"{file} changed during every upload attempt; sync it later")


def _is_file_already_uploaded(
    client: HttpClient, bucket: str, entry: ObjectEntry, file: Path, equal: SyncedFileCache
) -> Steps[bool]:
    file_stat = stat_for_fingerprint(file)
    if not (yield from comparison.has_same_content(client, bucket, entry, file)):
        return False
    equal.record_file_matches_object(file_stat, entry.key, entry.etag)
    return True


def _sync_to_folder(
    access: ConnectionSettings,
    client: HttpClient,
    source: Name,
    folder: Path,
    options: SyncOptions,
    result: SyncResult,
    progress: ProgressMeter,
) -> None:
    prefix, spared = names.with_trailing_slash(source.key), list[str]()
    listing = _list_source(client, source, options, spared)

    def relative_names() -> Iterator[str]:
        return (entry.key.removeprefix(prefix) for entry in listing)

    protected = ProtectedFolders(folder, relative_names(), force=options.force)

    def fetch(
        entry: ObjectEntry, file: Path, client: HttpClient, meter: ProgressMeter, *, is_new: bool
    ) -> Steps[Change | None]:
        if not is_new and (yield from _is_object_already_downloaded(client, source.bucket, entry, file, options)):
            return None
        if not is_new and (reason := protected.find(file.parent)):
            raise Refused("ProtectedFolder", f"{reason}; only --force replaces its files")
        if not options.plan:
            yield from batches.get_file(client, Name(source.bucket, entry.key), file, meter, is_new=is_new)
            time_ns = round(_object_creation_time_s(entry) * 1000) * 1_000_000
            os.utime(file, ns=(time_ns, time_ns))
        return "fetch", str(file), entry.size

    with Transfers(access, options.jobs, progress, result.skipped) as transfers:
        fetch_objects_into_folder(listing, prefix, folder, transfers, fetch, result.record, plan=options.plan)
    if not options.plan:
        record_mount_points(folder, source, chain(relative_names(), spared))
    # The folder may not exist, because a dry run does not create it.
    if options.delete and not result.skipped.errors and folder.is_dir():
        _delete_extra_files(folder, relative_names(), protected, options, result)


def _list_source(client: HttpClient, source: Name, options: SyncOptions, spared: list[str]) -> StoredListing:
    """Return the objects to transfer. Raises Refused (NoSuchKey) if the prefix is empty, or if --delete would delete
    everything."""
    listing = StoredListing(_objects_below_prefix(client, source, options.excluded, spared))
    if options.delete and not listing:
        message = f"there are no objects below {source}{_besides_excluded(options)}; nothing was deleted"
        raise Refused("NoSuchKey", message, detail={"status": "404"})
    if not listing and not spared:
        require_objects_below_prefix(client, Name(source.bucket, names.with_trailing_slash(source.key)))
    return listing


def _is_object_already_downloaded(
    client: HttpClient, bucket: str, entry: ObjectEntry, file: Path, options: SyncOptions
) -> Steps[bool]:
    if not file.is_file() or (file_stat := file.stat()).st_size != entry.size:
        return False
    if not options.checksum and _mtime_matches_creation_time(file_stat, _object_creation_time_s(entry)):
        return True
    return (yield from comparison.has_same_content(client, bucket, entry, file))


def _delete_extra_files(
    folder: Path, kept: Iterable[str], protected: ProtectedFolders, options: SyncOptions, result: SyncResult
) -> None:
    """Delete the files below the folder that are not among the relative names `kept`, protected or excluded, and the
    folders that this leaves empty."""

    def leave_out(error: OSError) -> None:
        print_message(f"left out: {escape_for_terminal(str(error.filename))} ({error.strerror})")

    real_folder = cache(os.path.realpath)

    def resolve(path: str) -> str:  # a link may point to another file in the same folder
        parent, name = os.path.split(path)
        return os.path.realpath(path) if os.path.islink(path) else os.path.join(real_folder(parent), name)

    needed = {resolve(os.path.join(folder, name)) for name in kept}
    candidates = [  # list all files before deleting any, because a deletion could break symbolic links
        (root, {root / name: real for name in files if (real := resolve(os.path.join(root, name))) not in needed})
        for root, _, files in options.excluded.walk(folder, on_error=leave_out)
    ]
    # The file system may list a name in a different case or Unicode normalization form.
    folded = {fold_case_and_unicode(real) for _, files in candidates for real in files.values()}
    alike = {name: file for file in needed if (name := fold_case_and_unicode(file)) in folded}

    def is_extra(file: Path, real: str) -> bool:
        twin = alike.get(fold_case_and_unicode(real))
        return file.is_file() and not (twin is not None and os.path.exists(twin) and file.samefile(twin))

    plan = [(root, [file for file, real in files.items() if is_extra(file, real)]) for root, files in candidates]
    plan.reverse()  # a folder can be removed only after its subfolders
    for reason in sorted({protected.find(root) for root, others in plan if others} - {""}):
        _print_kept_folder(reason)
    for root, others in (each for each in plan if not protected.find(each[0])):
        for file in others:
            result.done.append(("delete", str(file), file.lstat().st_size))
            if not options.plan:
                file.unlink()
        if others and root != folder and not options.plan and not any(root.iterdir()):
            root.rmdir()


def _sync_between_buckets(
    access: ConnectionSettings,
    client: HttpClient,
    source: Name,
    target: Name,
    options: SyncOptions,
    result: SyncResult,
    progress: ProgressMeter,
) -> None:
    old, new = names.with_trailing_slash(source.key), names.with_trailing_slash(target.key)
    if source.bucket == target.bucket and (old.startswith(new) or new.startswith(old)):
        raise click.UsageError(f"{source} and {target} overlap; neither may contain the other")
    originals = _list_source(client, source, options, [])
    copies, kept = _ObjectsAtTarget(client, target, options.excluded), EncryptionPreserver(client, target.bucket)

    def copy(
        entry: ObjectEntry, key: str, existing: ObjectEntry | None, client: HttpClient, _: object
    ) -> Steps[Change | None]:
        origin, goal = Name(source.bucket, entry.key), Name(target.bucket, key)
        if existing is not None and (yield from comparison.is_copy_of(client, (goal, existing), (origin, entry))):
            return None
        if not options.plan:
            headers = yield from kept.using(client).encryption_headers(goal, origin)
            yield from batches.copy(client, origin, goal, headers)
        return "copy", str(goal), entry.size

    copied_backups: set[str] = set()
    with Transfers(access, options.jobs, progress, result.skipped) as transfers:
        transfers.expect(str(source), len(originals), len(originals))
        for entry in originals:
            key = new + entry.key.removeprefix(old)
            copied_backups.update(backup_prefixes(key))
            step = partial(copy, entry, key, copies.take(key))
            transfers.submit(entry.key, 1, step, result.record, may_group=entry.size <= batches.SMALL_BYTES)
        surplus = copies.take_surplus() if options.delete else {}
    if result.skipped.errors:
        return
    backups = set() if options.force else {one for key in surplus for one in backup_prefixes(key)} - copied_backups
    for backup in sorted(backups):
        _print_kept_folder(f"{target.bucket}/{backup} is a full backup")
    gone = [key for key in surplus if backups.isdisjoint(backup_prefixes(key))]
    _delete_from_bucket(access, target.bucket, gone, surplus, options, result, progress)


def _objects_below_prefix(
    client: HttpClient, target: Name, excluded: Exclusions, spared: list[str], *, checked: bool = False
) -> Iterator[ObjectEntry]:
    """Yield the objects to synchronize in the order of their keys. Add the relative names of the excluded objects to
    `spared`."""
    below, previous = Name(target.bucket, names.with_trailing_slash(target.key)), ""
    for entry in list_downloadable_objects(client, below, checked=checked):
        if entry.key <= previous:  # --delete would take this object for one without a source
            raise Corrupt("BadAnswer", f"the listing of {target} is not in the order of its keys")
        previous = entry.key
        if excluded and excluded.matches(name := entry.key.removeprefix(below.key)):
            spared.append(name)
        else:
            yield entry


def _object_creation_time_s(entry: ObjectEntry) -> float:
    return datetime.fromisoformat(entry.created).timestamp()


def _mtime_matches_creation_time(file_stat: os.stat_result, created_s: float) -> bool:
    return file_stat.st_mtime_ns // 1_000_000 == round(created_s * 1000)
