"""The object commands `trilith put`, `get`, `cat`, `rm` and `stat`."""

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import click
import msgspec

from api.cli.encryption_preserver import EncryptionPreserver
from api.cli.objects import sharing
from api.cli.objects.chunks import show_chunks
from api.cli.objects.encryption_options import encryption_options
from api.cli.objects.exclusions import Exclusions
from api.cli.objects.folders import (
    StoredListing,
    fetch_objects_into_folder,
    list_files_to_upload,
    refuse_unreadable_file,
)
from api.cli.objects.transfers import Transfers, delete_objects, jobs_option, quiet_option
from api.cli.options import (
    SelectedCluster,
    SizeType,
    bypass_option,
    parse_object_or_prefix,
    partial_name_option,
    plan_option,
    refuse_version_with_recursive,
    require_recursive_for_partial_name,
    uses_object_port,
    version_option,
    warn,
)
from api.cli.output import JsonList, SkippedObjects, print_json, print_lines, print_message, progress_meter
from api.cli.shell.names import complete_file, complete_object_name
from api.client import comparison, names
from api.client.endpoint import find_connection_settings
from api.client.progress import ProgressMeter, escape_for_terminal
from api.client.value_warnings import leading_slash_warning
from api.core.operations.permissions.sharing_schema import SharingChange
from cluster.errors import Refused
from cluster.text import human_bytes, plural
from trilith._client import batches, listings, multipart, objects
from trilith._client.batches import Steps, run_alone
from trilith._client.http import HttpClient
from trilith._client.name_collisions import NameCollisionGuard
from trilith._client.settings import ConnectionSettings
from trilith._protocol.content_types import guess_content_type
from trilith._protocol.schema import ObjectEntry

class_option = click.option(
    "--class", "storage_class", metavar="NAME", default="", help="The storage class (default: STANDARD)."
)


@click.command()
@click.argument("source", shell_complete=complete_file)
@click.argument("target", shell_complete=complete_object_name)
@click.option("-r", "--recursive", is_flag=True, help="Upload the folder SOURCE to the prefix TARGET.")
@click.option("--content-type", help="Content type of the object (default: guessed from the file name).")
@click.option(
    "--part-size", type=SizeType(), help="Part size for files above 64 MiB (default: depends on the file size)."
)
@jobs_option
@quiet_option
@click.option("--no-resume", is_flag=True, help="Abort an interrupted upload, and start from scratch.")
@class_option
@encryption_options(writes=True)
@uses_object_port
def put(
    source: str,
    target: str,
    recursive: bool,
    content_type: str | None,
    part_size: int | None,
    jobs: int | None,
    quiet: bool,
    no_resume: bool,
    storage_class: str,
    encryption: dict[str, str],
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Upload a file, or standard input (-), as BUCKET/KEY.

    A file above 64 MiB is uploaded in parts. After an interruption, the same command resumes the upload, unless the
    file has changed. An upload from standard input may have at most 5 GiB, and cannot be resumed.

    With --recursive, files that are already stored are skipped. If a file fails, the others are still uploaded, and
    the exit code is 8.
    """
    access = access_with_encryption_and_storage_class(cluster, encryption, storage_class)
    options = multipart.UploadOptions(part_size, jobs, resume=not no_resume)
    upload(access, [source], target, content_type, options, recursive=recursive, as_json=as_json, quiet=quiet)


def upload(
    access: ConnectionSettings,
    sources: Sequence[str],
    target: str,
    content_type: str | None,
    options: multipart.UploadOptions,
    *,
    recursive: bool,
    as_json: bool,
    quiet: bool,
    keeps_encryption: bool = True,
    plan: bool = False,
) -> None:
    """Upload files, a folder or standard input, for `trilith put` and `trilith cp`. With `keeps_encryption`, a file
    gets the encryption of the object that it replaces."""
    source, goal = sources[0], names.parse_name(target)
    if recursive and source == "-":
        raise click.UsageError("standard input (-) is not a directory; leave out --recursive")
    headers = {"Content-Type": content_type} if content_type else {}
    results = Results(partial(_upload_result_line, plan=plan), as_json=as_json, quiet=quiet, plan=plan)
    equal: list[str] = []
    with results.printed_on_exit(), HttpClient(access) as client, progress_meter(quiet=as_json or quiet) as progress:
        kept = EncryptionPreserver(client, goal.bucket)

        def put_file(
            file: Path, name: names.Name, client: HttpClient, meter: ProgressMeter, *, replaces: bool = True
        ) -> Steps[dict[str, Any]]:
            if plan:
                objects.require_regular_file(file)
                return {"bucket": name.bucket, "key": name.key, "size": file.stat().st_size}
            previous = name if replaces and keeps_encryption else None
            sent = headers | (yield from kept.using(client).encryption_headers(name, previous))
            return (yield from put_any_file(access, client, file, name, meter, sent, options, results.notices.append))

        def put_if_changed(
            file: Path, name: names.Name, client: HttpClient, meter: ProgressMeter
        ) -> Steps[dict[str, Any] | str]:
            entry = (yield from find_stored(client, name)) if recursive else None
            with refuse_unreadable_file():
                if (
                    entry
                    and entry.content_type == (content_type or guess_content_type(file.name))
                    and (yield from comparison.has_same_content(client, name.bucket, entry, file))
                ):
                    return str(name)
                return (yield from put_file(file, name, client, meter, replaces=entry is not None or not recursive))

        def record(result: dict[str, Any] | str) -> None:
            if isinstance(result, str):
                equal.append(result)
            else:
                results.add(result)

        def put_files(title: str, files: Iterable[tuple[Path, names.Name]], sizes: Sequence[int]) -> None:
            with Transfers(access, options.jobs, progress, results.skipped) as transfers:
                transfers.expect(title, sum(sizes), len(sizes))
                for (file, name), size in zip(files, sizes, strict=True):
                    transfers.submit(str(file), size, partial(put_if_changed, file, name), record)

        warn(leading_slash_warning(goal.key))
        prefix = names.with_trailing_slash(goal.key)
        if source == "-":
            name = names.parse_name_with_key(target)
            sent = headers | run_alone(kept.encryption_headers(name, name if keeps_encryption else None))
            results.add(objects.upload_standard_input(client, name, progress, sent))
        elif recursive:
            folder = Path(source)
            files, _ = list_files_to_upload(folder, goal, results.skipped, Exclusions())
            find_stored = comparison.make_object_lookup(client, goal)
            named = ((folder / one.key, names.Name(goal.bucket, prefix + one.key)) for one in files)
            put_files(source, named, [one.size for one in files])
        elif len(sources) > 1:
            named = ((Path(one), names.Name(goal.bucket, prefix + Path(one).name)) for one in sources)
            put_files(target, named, [os.path.getsize(one) if os.path.isfile(one) else 0 for one in sources])
        else:
            name = names.copy_destination(goal, names.with_forward_slashes(source))
            results.add(run_alone(put_file(Path(source), name, client, progress)))
    if equal and not (as_json or quiet):
        print_message(f"skipped, because already stored: {len(equal)}")
    results.finish("stored", {"unchanged": equal} if recursive else {}, are_several=recursive or len(sources) > 1)


def put_any_file(
    access: ConnectionSettings,
    client: HttpClient,
    file: Path,
    name: names.Name,
    meter: ProgressMeter,
    headers: dict[str, str],
    options: multipart.UploadOptions,
    notify: Callable[[str], None],
) -> Steps[dict[str, Any]]:
    """Upload a file in a batch, with its own request or in parts, depending on its size."""
    return batches.put_file(
        file, name, headers, lambda sent: multipart.put_file(access, client, file, name, meter, sent, options, notify)
    )


class Results:
    """What a command has transferred or skipped. Only the form that will be printed is kept, to save memory."""

    def __init__(self, line: Callable[[dict[str, Any]], str], *, as_json: bool, quiet: bool, plan: bool) -> None:
        self._line, self._as_json, self._quiet, self._plan = line, as_json, quiet, plan
        self._lines: list[str] = []
        self._documents = JsonList()
        self.notices: list[str] = []
        self.skipped = SkippedObjects()

    def add(self, result: dict[str, Any]) -> None:
        """Record a transfer."""
        if self._as_json:
            self._documents.append(result)
        elif not self._quiet:
            self._lines.append(self._line(result))

    @contextlib.contextmanager
    def printed_on_exit(self) -> Iterator[None]:
        """On exit, print the lines for the work done so far, even after an error. Then print the notices to standard
        error."""
        try:
            yield
        finally:
            print_lines(self._lines)
            for notice in self.notices:
                print_message(escape_for_terminal(notice))

    def finish(self, field: str, more: dict[str, Any], *, are_several: bool) -> None:
        """Print the JSON document, with the transfers in `field`. Exit with INCOMPLETE if anything was skipped."""
        if self._as_json:
            failed = {"failed": self.skipped.as_json()} if are_several else {}
            self._documents.print_as(field, more | failed | ({"dry_run": True} if self._plan else {}))
        self.skipped.exit_if_any_skipped()


def access_with_encryption_and_storage_class(
    cluster: SelectedCluster, encryption: dict[str, str], storage_class: str = ""
) -> ConnectionSettings:
    """Return the cluster's endpoint and credentials, with the encryption headers and storage class to send."""
    return replace(
        find_connection_settings(*cluster), encryption=tuple(encryption.items()), storage_class=storage_class
    )


def _upload_result_line(stored: dict[str, Any], *, plan: bool) -> str:
    name = escape_for_terminal(f"{stored['bucket']}/{stored['key']}")
    line = f"{'would store' if plan else 'stored'} {name} {human_bytes(stored['size'])}"
    if "parts" in stored:
        line += f" in {plural(stored['parts'], 'part')}"
        line += f", {stored['resumed_parts']} of them uploaded earlier" if stored["resumed_parts"] else ""
    return line


@click.command()
@click.argument("source", shell_complete=complete_object_name)
@click.argument("target", default=".", shell_complete=complete_file)
@click.option("-r", "--recursive", is_flag=True, help="Download the folder SOURCE into the folder TARGET.")
@partial_name_option
@version_option()
@jobs_option
@quiet_option
@encryption_options()
@uses_object_port
def get(
    source: str,
    target: str,
    recursive: bool,
    is_partial: bool,
    version: str | None,
    jobs: int | None,
    quiet: bool,
    encryption: dict[str, str],
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Download BUCKET/KEY to a file, a folder or standard output.

    TARGET defaults to the current folder; - is standard output.

    With --recursive, an object that cannot be read, or whose key is not a valid file name, is skipped, and the exit
    code is 8.
    """
    download(
        access_with_encryption_and_storage_class(cluster, encryption),
        [source],
        target,
        version,
        jobs,
        recursive=recursive,
        is_partial=is_partial,
        as_json=as_json,
        quiet=quiet,
    )


def download(
    access: ConnectionSettings,
    sources: Sequence[str],
    target: str,
    version: str | None,
    jobs: int | None,
    *,
    recursive: bool,
    is_partial: bool,
    as_json: bool,
    quiet: bool,
    plan: bool = False,
) -> None:
    """Download objects or a folder, for `trilith get` and `trilith cp`."""
    source = sources[0]
    name = names.parse_name(source, is_partial=is_partial)
    require_recursive_for_partial_name(recursive=recursive, is_partial=is_partial)
    if recursive and target == "-":
        raise click.UsageError("standard output (-) is not a directory; leave out --recursive")
    if not (recursive or name.key or target == "-"):
        raise click.UsageError(f"{source!r} has no key; write BUCKET/KEY, or fetch the whole bucket with -r")
    refuse_version_with_recursive(version, recursive=recursive)
    results = Results(partial(_download_result_line, plan=plan), as_json=as_json, quiet=quiet, plan=plan)
    with results.printed_on_exit(), HttpClient(access) as client, progress_meter(quiet=as_json or quiet) as progress:
        if target == "-":
            objects.download_to_standard_output(client, names.parse_name_with_key(source, version), progress)
            return

        def fetch(
            entry: ObjectEntry, file: Path, client: HttpClient, meter: ProgressMeter, *, is_new: bool
        ) -> Steps[dict[str, Any]]:
            origin = origins.get(entry.key) or names.Name(name.bucket, entry.key)
            size = entry.size if plan else (yield from batches.get_file(client, origin, file, meter, is_new=is_new))
            return {"key": origin.key, "file": str(file), "size": size}

        origins: dict[str, names.Name] = {}
        if recursive or len(sources) > 1:
            if not recursive:
                origins = {one.key.rpartition("/")[2]: one for one in map(names.parse_name_with_key, sources)}
                listing = _describe_objects(access, origins, jobs, results.skipped)
            elif not (listing := StoredListing(list_downloadable_objects(client, name))):
                require_objects_below_prefix(client, name)
            prefix = name.key if recursive else ""
            with Transfers(access, jobs, progress, results.skipped) as transfers:
                fetch_objects_into_folder(listing, prefix, Path(target), transfers, fetch, results.add, plan=plan)
        else:
            with _suggest_recursive_on_error(client, name):
                file, origin = _single_download_target(name, target), names.Name(name.bucket, name.key, version)
                size = (
                    objects.stat(client, origin)["size"] if plan else objects.get_file(client, origin, file, progress)
                )
                results.add({"key": name.key, "file": str(file), "size": size})
    results.finish("fetched", {}, are_several=recursive or len(sources) > 1)


def _describe_objects(
    access: ConnectionSettings, origins: Mapping[str, names.Name], jobs: int | None, skipped: SkippedObjects
) -> StoredListing:
    """Return a listing of the objects that can be read, in which each has its key in `origins`."""

    def describe(key: str, client: HttpClient, _: object) -> Steps[ObjectEntry]:
        return msgspec.convert((yield from batches.stat(client, origins[key])) | {"key": key}, ObjectEntry)

    entries: list[ObjectEntry] = []
    with Transfers(access, jobs, ProgressMeter(None), skipped) as transfers:
        transfers.expect("", 0, len(origins))
        for key in sorted(origins):
            transfers.submit(str(origins[key]), 0, partial(describe, key), entries.append)
    return StoredListing(entries)


def list_downloadable_objects(client: HttpClient, name: names.Name, *, checked: bool = False) -> Iterator[ObjectEntry]:
    """Yield the objects that can be downloaded as files. This skips the empty objects whose keys end with a slash,
    which some programs store as folder markers."""
    entries = listings.select_objects(client, name, checked=checked)
    return (entry for entry in entries if entry.size or not entry.key.endswith("/"))


def require_objects_below_prefix(client: HttpClient, prefix: names.Name) -> None:
    """Check that at least one key begins with the prefix, and raise Refused (NoSuchKey) otherwise. An empty prefix
    always passes, because a bucket may be empty."""
    if not prefix.key or listings.first_key(client, prefix) is not None:
        return
    message = f"there are no objects below {prefix}"
    single = names.Name(prefix.bucket, prefix.key.removesuffix("/"))
    with contextlib.suppress(Refused):  # an access policy may allow listing the prefix only with its trailing slash
        if single != prefix and listings.first_key(client, single) == single.key:
            message += f"; {single} is one object, so use `trilith get` or `trilith cp` without -r"
    raise Refused("NoSuchKey", message, detail={"status": "404"})


@contextlib.contextmanager
def _suggest_recursive_on_error(client: HttpClient, name: names.Name) -> Iterator[None]:
    """If the name is a folder of keys and not an object, replace the error by one that suggests `get -r`."""
    try:
        yield
    except Refused as error:
        folder, below = names.Name(name.bucket, names.with_trailing_slash(name.key)), None
        if error.code == "NoSuchKey" or (error.code == "UnsafeKey" and folder == name):
            with contextlib.suppress(Refused):  # a user who may read objects may lack the permission to list them
                below = listings.first_key(client, folder)
        if below is None:
            raise
        message = f"{name} is a folder of objects; `trilith get -r` fetches them"
        raise Refused(error.code, message, detail=error.detail) from error


def _single_download_target(name: names.Name, target: str) -> Path:
    folder = Path(target)
    if not (names.with_forward_slashes(target).endswith("/") or folder.is_dir()):
        return folder
    file = names.local_file_for_key(folder, name.key, name.key)
    NameCollisionGuard(folder).reserve_path(file.name)
    return file


def _download_result_line(fetched: dict[str, Any], *, plan: bool) -> str:
    return (
        f"{'would fetch' if plan else 'fetched'} {escape_for_terminal(fetched['file'])} {human_bytes(fetched['size'])}"
    )


@click.command()
@click.argument("name", shell_complete=complete_object_name)
@version_option()
@encryption_options()
@uses_object_port
def cat(name: str, version: str | None, encryption: dict[str, str], cluster: SelectedCluster, as_json: bool) -> None:
    """Print the contents of BUCKET/KEY, like `get BUCKET/KEY -`."""
    with (
        HttpClient(access_with_encryption_and_storage_class(cluster, encryption)) as client,
        progress_meter(quiet=as_json) as progress,
    ):
        objects.download_to_standard_output(client, names.parse_name_with_key(name, version), progress)


@click.command()
@click.argument("name", shell_complete=complete_object_name)
@click.option("-r", "--recursive", is_flag=True, help="Delete the folder BUCKET/KEY with all its objects.")
@partial_name_option
@version_option("Delete this version permanently.")
@bypass_option
@click.option("--keep-sharing", is_flag=True, help="Keep the public access, the links and the permissions of the name.")
@jobs_option
@quiet_option
@plan_option
@uses_object_port
def rm(
    name: str,
    recursive: bool,
    is_partial: bool,
    version: str | None,
    bypass: bool,
    keep_sharing: bool,
    jobs: int | None,
    quiet: bool,
    plan: bool,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Delete BUCKET/KEY. A missing key is not an error. With versioning, previous versions are kept.

    With --recursive, a missing folder is not an error. If an object cannot be deleted, the others are still deleted,
    and the exit code is 8.

    The links to a deleted object or folder end, and so do the folder's public access and the permissions on it.
    """
    where = parse_object_or_prefix(name, version, recursive=recursive, is_partial=is_partial)
    with cluster.client() as client:

        def end_sharing() -> list[SharingChange]:
            if keep_sharing or version is not None:
                return []
            changes = sharing.end_sharing(
                client, where.bucket, sharing.removal_of(where, recursive=recursive), plan=plan
            )
            sharing.print_sharing(changes)
            return changes

        keys, changes = [where.key], []
        if recursive:
            keys = [entry.key for entry in listings.select_objects(client, where)]
            changes = end_sharing()
        is_missing = not recursive and objects.is_missing(client, where)
        removed, skipped = [] if is_missing else keys, SkippedObjects("could not be deleted")
        if recursive and not plan:
            removed = []
            with (
                progress_meter(quiet=as_json or quiet, in_bytes=False) as progress,
                Transfers(find_connection_settings(*cluster), jobs, progress, skipped) as transfers,
            ):
                delete_objects(transfers, where.bucket, keys, removed.append, bypass=bypass)
        elif removed and not plan:
            objects.remove(client, where, bypass=bypass)
        if not recursive:  # a refused delete must leave the object's links
            changes = end_sharing()
    if is_missing and not quiet:
        what, hint = ("no such version of", "") if version else ("no object", "; --recursive removes a folder")
        print_message(f"there is {what} {escape_for_terminal(str(where))}, so nothing was removed{hint}")
    if as_json:
        more = ({"failed": skipped.as_json()} if skipped.errors else {}) | sharing.sharing_field(changes)
        print_json(
            {"removed": [f"{where.bucket}/{key}" for key in removed], **({"dry_run": True} if plan else {}), **more}
        )
    elif plan:
        print_lines(f"would delete {escape_for_terminal(f'{where.bucket}/{key}')}" for key in removed)
    elif recursive and not quiet:
        print_message(f"removed {plural(len(removed), 'object')}")
    skipped.exit_if_any_skipped()


@click.command()
@click.argument("name", shell_complete=complete_object_name)
@click.option("--chunks", is_flag=True, help="Verify the object's replicas, and show the disk, file and state of each.")
@version_option()
@encryption_options()
@uses_object_port
def stat(
    name: str, chunks: bool, version: str | None, encryption: dict[str, str], cluster: SelectedCluster, as_json: bool
) -> None:
    """Show the metadata of BUCKET/KEY, or of BUCKET.

    Only an administrator may use --chunks. The exit code is then 8 if a replica is corrupt or missing, and 5 if a
    replica could not be verified. It is 7 if a chunk has too few intact replicas to be read.

    --chunks makes the disks read every replica, which takes about as long as a download. It needs trilith:RunChecks and
    the permission to read the object, but no encryption key. A chunk begins at OFFSET in FILE on HOST, and small chunks
    share a file. An erasure-coded chunk has a line for each fragment. A corrupt or missing replica is then repaired.
    """
    if chunks:
        with cluster.client() as client:
            show_chunks(client, names.parse_name_with_key(name, version), as_json=as_json)
        return
    with HttpClient(access_with_encryption_and_storage_class(cluster, encryption)) as client:
        metadata = objects.stat(
            client, names.parse_name(name) if version is None else names.parse_name_with_key(name, version)
        )
    if as_json:
        print_json(metadata)
        return
    metadata = {fact: value for fact, value in metadata.items() if value is not None}
    if "retention" in metadata:
        metadata["retention"] = "{mode} until {until}".format(**metadata["retention"])
    if isinstance(stored := metadata.get("encryption"), dict):
        metadata["encryption"] = " with the key ".join(filter(None, (stored.get("mode"), stored.get("key"))))
    for fact, value in metadata.items():
        if text := _format_json_value(value):
            click.echo(f"{fact:<16} {escape_for_terminal(text)}")


def _format_json_value(value: object) -> str:
    """Format a JSON value as text, and leave out its null fields."""
    if isinstance(value, dict):
        return ", ".join(f"{name}={_format_json_value(one)}" for name, one in value.items() if one is not None)
    if isinstance(value, bool):
        return "yes" if value else "no"
    return str(value)
