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
from functools import partial
from pathlib import Path
from typing import Literal

import click

from api.cli.encryption_preserver import EncryptionPreserver
from api.cli.objects.equal_files import SyncedFileCache, open_synced_file_cache, stat_for_fingerprint
from api.cli.objects.exclusions import Exclusions
from api.cli.objects.objects import (
    FileToUpload,
    fetch_objects_into_folder,
    list_downloadable_objects,
    list_files_to_upload,
    refuse_unreadable_file,
    require_objects_below_prefix,
)
from api.cli.objects.sync_safeguards import (
    ProtectedFolders,
    backup_prefixes,
    find_unmounted_folders,
    record_mount_points,
)
from api.cli.objects.transfers import Transfers, jobs_option, quiet_option
from api.cli.options import SelectedCluster, plan_option, uses_object_port, warn
from api.cli.output import SkippedObjects, print_json, print_message, progress_meter
from api.cli.shell.names import complete_object_or_file_name
from api.client import comparison, names
from api.client.endpoint import find_connection_settings
from api.client.progress import ProgressMeter, escape_for_terminal
from api.client.removal import remove_objects
from api.client.value_warnings import leading_slash_warning
from cluster.errors import Refused
from cluster.text import human_bytes
from trilith._client import multipart, objects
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
    FOLDER or PREFIX.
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
        for line in () if as_json or quiet else _sync_result_lines(result, plan=plan):
            click.echo(line)
    if as_json:
        changes = [{"action": action, "name": name, "size": size} for action, name, size in result.done]
        failed = result.skipped.as_json()
        print_json({"changes": changes, "unchanged": result.unchanged, "failed": failed, "dry_run": plan})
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
    remote_objects, spared = _objects_below_prefix(client, target, options.excluded, checked=True)
    files, left_out = list_files_to_upload(folder, target, result.skipped, options.excluded)
    if options.delete and not files and not result.skipped.errors and remote_objects:
        raise Refused(
            "EmptyFolder",
            f"{folder} has no files{_besides_excluded(options)}, perhaps because its drive is not mounted; "
            f"nothing was deleted. To delete all objects, run `trilith rm -r {target}`",
        )
    kept = EncryptionPreserver(client, target.bucket)

    def store(
        file: Path, name: Name, entry: ObjectEntry | None, client: HttpClient, meter: ProgressMeter
    ) -> Change | None:
        with refuse_unreadable_file():
            if entry is not None and _is_file_already_uploaded(client, target.bucket, entry, file, options, equal):
                return None
            if not options.plan:
                headers = kept.using(client).encryption_headers(name, None if entry is None else name)
                _upload_file(access, client, file, name, meter, equal, headers, options.jobs)
            return "store", str(name), file.stat().st_size

    with (
        open_synced_file_cache(access.endpoint, folder, target, read_only=options.plan) as equal,
        Transfers(access, options.jobs, progress, result.skipped) as transfers,
    ):
        transfers.expect(str(folder), sum(one.size for one in files))
        for file, name, size in files:
            transfers.submit(
                str(file), size, partial(store, file, name, remote_objects.pop(name.key, None)), result.record
            )
    client.close()  # the server may have closed the idle connection
    gone = _select_objects_to_delete(folder, target, files, left_out, remote_objects, spared, options, result.skipped)
    for name in gone if options.plan else remove_objects(client, gone):
        result.done.append(("delete", f"{name.bucket}/{name.key}", remote_objects[name.key].size))


def _select_objects_to_delete(
    folder: Path,
    target: Name,
    files: list[FileToUpload],
    left_out: set[Path],
    surplus: Iterable[str],
    spared: Iterable[str],
    options: SyncOptions,
    skipped: SkippedObjects,
) -> list[Name]:
    """Return the objects that an upload deletes, given the `surplus` keys that have no file.

    `spared` has the relative names of the excluded objects. Each folder whose drive may not be mounted is added to
    `skipped`. An upload without --delete only records the mount points.
    """
    prefix, deletes = names.with_trailing_slash(target.key), options.delete and not skipped.errors
    uploaded_backups = {one for file in files for one in backup_prefixes(file.name.key)}
    kept_backups: set[str] = set()
    keys: list[str] = []
    for key in surplus:
        path = folder / key.removeprefix(prefix)
        if not options.force and (backups := {*backup_prefixes(key)} - uploaded_backups):
            kept_backups |= backups
        elif left_out.isdisjoint((path, *path.parents)):
            keys.append(key)
    unmounted = find_unmounted_folders(
        folder,
        target,
        (file.path for file in files),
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
    return [] if unmounted else [Name(target.bucket, key) for key in keys]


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
) -> None:
    """Upload a file, and upload it again if it changed during a long upload. Raises Refused (FileChanged) if it changed
    during every attempt."""
    for _ in range(_UPLOAD_ATTEMPTS_MAX):
        before, started = stat_for_fingerprint(file), time.monotonic()
        stored = multipart.put_file(
            access, client, file, name, progress, headers, multipart.UploadOptions(jobs=jobs), print_message
        )
        after = stat_for_fingerprint(file)
        is_same = (before.st_ctime_ns, before.st_ino) == (after.st_ctime_ns, after.st_ino)
        if is_same:
            equal.record_file_matches_object(before, name.key, stored["etag"])
        if is_same or time.monotonic() - started < LONG_UPLOAD_S:
            return
    raise Refused("FileChanged", f"{file} changed during every upload attempt; sync it later")


def _is_file_already_uploaded(
    client: HttpClient, bucket: str, entry: ObjectEntry, file: Path, options: SyncOptions, equal: SyncedFileCache
) -> bool:
    file_stat = stat_for_fingerprint(file)
    if entry.unreadable is True or file_stat.st_size != entry.size:
        return False
    is_known = not options.checksum and equal.file_still_matches_object(file_stat, entry.key, entry.etag)
    if not is_known and not comparison.has_same_content(client, bucket, entry, file):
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
    prefix = names.with_trailing_slash(source.key)
    remote_objects, spared = _objects_below_prefix(client, source, options.excluded)
    if options.delete and not remote_objects:
        message = f"there are no objects below {source}{_besides_excluded(options)}; nothing was deleted"
        raise Refused("NoSuchKey", message, detail={"status": "404"})
    if not remote_objects and not spared:
        require_objects_below_prefix(client, Name(source.bucket, prefix))
    kept: list[Path] = []
    protected = ProtectedFolders(
        folder, (folder / key.removeprefix(prefix) for key in remote_objects), force=options.force
    )

    def fetch(key: str, file: Path, client: HttpClient, meter: ProgressMeter, *, is_new: bool) -> Change | None:
        entry = remote_objects[key]
        kept.append(file)
        if not is_new and file.is_file() and _is_object_already_downloaded(client, source.bucket, entry, file, options):
            return None
        if not is_new and (reason := protected.find(file.parent)):
            raise Refused("ProtectedFolder", f"{reason}; only --force replaces its files")
        if not options.plan:
            objects.get_file(client, Name(source.bucket, key), file, meter, is_new=is_new)
            time_ns = round(_object_creation_time_s(entry) * 1000) * 1_000_000
            os.utime(file, ns=(time_ns, time_ns))
        return "fetch", str(file), entry.size

    sizes = {key: entry.size for key, entry in remote_objects.items()}
    with Transfers(access, options.jobs, progress, result.skipped) as transfers:
        fetch_objects_into_folder(sizes, prefix, folder, transfers, fetch, result.record, plan=options.plan)
    if not options.plan:
        record_mount_points(folder, source, [*(key.removeprefix(prefix) for key in remote_objects), *spared])
    # The folder may not exist, because a dry run does not create it.
    if options.delete and not result.skipped.errors and folder.is_dir():
        _delete_extra_files(folder, kept, protected, options, result)


def _is_object_already_downloaded(
    client: HttpClient, bucket: str, entry: ObjectEntry, file: Path, options: SyncOptions
) -> bool:
    file_stat = file.stat()
    if file_stat.st_size != entry.size:
        return False
    if not options.checksum and _mtime_matches_creation_time(file_stat, _object_creation_time_s(entry)):
        return True
    return comparison.has_same_content(client, bucket, entry, file)


def _delete_extra_files(
    folder: Path, kept: list[Path], protected: ProtectedFolders, options: SyncOptions, result: SyncResult
) -> None:
    """Delete the files below the folder that are not in `kept`, protected or excluded, and the folders that this leaves
    empty."""

    def leave_out(error: OSError) -> None:
        print_message(f"left out: {escape_for_terminal(str(error.filename))} ({error.strerror})")

    needed = {file.resolve() for file in kept}  # a link may point to another file in the same folder
    # The file system may list a name in a different Unicode normalization form.
    alike = {fold_case_and_unicode(file): file for file in needed}

    def is_needed(file: Path) -> bool:
        twin = alike.get(fold_case_and_unicode(file))
        return file in needed or (twin is not None and twin.exists() and twin.samefile(file))

    plan = [  # list all files before deleting any, because a deletion could break symbolic links
        (root, [file for file in map(root.joinpath, files) if file.is_file() and not is_needed(file.resolve())])
        for root, _, files in options.excluded.walk(folder, on_error=leave_out)
    ]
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
    originals, spared = _objects_below_prefix(client, source, options.excluded)
    if options.delete and not originals:
        message = f"there are no objects below {source}{_besides_excluded(options)}; nothing was deleted"
        raise Refused("NoSuchKey", message, detail={"status": "404"})
    if not originals and not spared:
        require_objects_below_prefix(client, Name(source.bucket, old))
    copies, _ = _objects_below_prefix(client, target, options.excluded, checked=True)
    kept = EncryptionPreserver(client, target.bucket)

    def copy(
        entry: ObjectEntry, key: str, existing: ObjectEntry | None, client: HttpClient, _: object
    ) -> Change | None:
        origin, goal = Name(source.bucket, entry.key), Name(target.bucket, key)
        if existing is not None and comparison.is_copy_of(client, (goal, existing), (origin, entry)):
            return None
        if not options.plan:
            objects.copy(client, origin, goal, kept.using(client).encryption_headers(goal, origin))
        return "copy", str(goal), entry.size

    with Transfers(access, options.jobs, progress, result.skipped) as transfers:
        transfers.expect(str(source), len(originals))
        for entry in originals.values():
            key = new + entry.key.removeprefix(old)
            transfers.submit(entry.key, 1, partial(copy, entry, key, copies.pop(key, None)), result.record)
    if not options.delete or result.skipped.errors:
        return
    copied_backups = {one for key in originals for one in backup_prefixes(new + key.removeprefix(old))}
    backups = set() if options.force else {one for key in copies for one in backup_prefixes(key)} - copied_backups
    for backup in sorted(backups):
        _print_kept_folder(f"{target.bucket}/{backup} is a full backup")
    gone = [Name(target.bucket, key) for key in copies if backups.isdisjoint(backup_prefixes(key))]
    client.close()  # the server may have closed the idle connection
    for name in gone if options.plan else remove_objects(client, gone):
        result.done.append(("delete", str(name), copies[name.key].size))


def _objects_below_prefix(
    client: HttpClient, target: Name, excluded: Exclusions, *, checked: bool = False
) -> tuple[dict[str, ObjectEntry], list[str]]:
    """Return the objects to synchronize by their keys, and the relative names of the excluded objects."""
    below = Name(target.bucket, names.with_trailing_slash(target.key))
    found, spared = dict[str, ObjectEntry](), list[str]()
    for entry in list_downloadable_objects(client, below, checked=checked):
        if excluded.matches(name := entry.key.removeprefix(below.key)):
            spared.append(name)
        else:
            found[entry.key] = entry
    return found, spared


def _object_creation_time_s(entry: ObjectEntry) -> float:
    return datetime.fromisoformat(entry.created).timestamp()


def _mtime_matches_creation_time(file_stat: os.stat_result, created_s: float) -> bool:
    return file_stat.st_mtime_ns // 1_000_000 == round(created_s * 1000)
