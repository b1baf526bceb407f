"""The object commands `trilith put`, `get`, `cat`, `rm` and `stat`."""

import contextlib
import errno
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import click

from api.cli.encryption_preserver import EncryptionPreserver
from api.cli.objects import sharing
from api.cli.objects.chunks import show_chunks
from api.cli.objects.encryption_options import encryption_options
from api.cli.objects.exclusions import Exclusions
from api.cli.objects.transfers import Transfers, jobs_option, quiet_option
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
from api.cli.output import SkippedObjects, print_json, print_message, progress_meter
from api.cli.shell.names import complete_file, complete_object_name
from api.client import comparison, names
from api.client.endpoint import find_connection_settings
from api.client.progress import ProgressMeter, escape_for_terminal
from api.client.removal import remove_objects
from api.client.value_warnings import leading_slash_warning
from api.core.operations.permissions.sharing_schema import SharingChange
from cluster.errors import Refused
from cluster.limits import KEY_BYTES_MAX
from cluster.text import human_bytes, plural
from trilith._client import listings, multipart, objects
from trilith._client.http import HttpClient
from trilith._client.name_collisions import NameCollisionGuard
from trilith._client.settings import ConnectionSettings
from trilith._protocol.content_types import guess_content_type
from trilith._protocol.schema import ObjectEntry

_PER_FILE_ERRNOS = frozenset({errno.EACCES, errno.EPERM, errno.ENAMETOOLONG, errno.EILSEQ, errno.EINVAL, errno.EFBIG})
"""The errno values that affect only one file, so that a recursive download continues. After other errors, such as a
full disk, the next file would fail too."""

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
    upload(access, source, target, content_type, options, recursive=recursive, as_json=as_json, quiet=quiet)


def upload(
    access: ConnectionSettings,
    source: str,
    target: str,
    content_type: str | None,
    options: multipart.UploadOptions,
    *,
    recursive: bool,
    as_json: bool,
    quiet: bool,
    keeps_encryption: bool = True,
) -> None:
    """Upload a file, a folder or standard input, for `trilith put` and `trilith cp`. With `keeps_encryption`, a file
    gets the encryption of the object that it replaces."""
    if recursive and source == "-":
        raise click.UsageError("standard input (-) is not a directory; leave out --recursive")
    headers = {"Content-Type": content_type} if content_type else {}
    stored: list[dict[str, Any]] = []
    notices: list[str] = []
    equal: list[str] = []
    skipped = SkippedObjects()
    with (
        print_results_on_exit(lambda: _upload_result_lines(stored), notices, quiet=as_json or quiet),
        HttpClient(access) as client,
        progress_meter(quiet=as_json or quiet) as progress,
    ):
        kept = EncryptionPreserver(client, names.parse_name(target).bucket)

        def put_file(
            file: Path, name: names.Name, client: HttpClient, meter: ProgressMeter, *, replaces: bool = True
        ) -> dict[str, Any]:
            sent = headers | kept.using(client).encryption_headers(
                name, name if replaces and keeps_encryption else None
            )
            return multipart.put_file(access, client, file, name, meter, sent, options, notices.append)

        def put_if_changed(
            file: Path, name: names.Name, client: HttpClient, meter: ProgressMeter
        ) -> dict[str, Any] | str:
            entry, kind = find_stored(client, name), content_type or guess_content_type(file.name)
            with refuse_unreadable_file():
                if (
                    entry
                    and entry.content_type == kind
                    and comparison.has_same_content(client, name.bucket, entry, file)
                ):
                    return str(name)
                return put_file(file, name, client, meter, replaces=entry is not None)

        def record(result: dict[str, Any] | str) -> None:
            if isinstance(result, str):
                equal.append(result)
            else:
                stored.append(result)

        warn(leading_slash_warning(names.parse_name(target).key))
        if source == "-":
            name = names.parse_name_with_key(target)
            stored.append(
                objects.upload_standard_input(
                    client, name, progress, headers | kept.encryption_headers(name, name if keeps_encryption else None)
                )
            )
        elif recursive:
            files, _ = list_files_to_upload(Path(source), names.parse_name(target), skipped, Exclusions())
            find_stored = comparison.make_object_lookup(client, names.parse_name(target))
            with Transfers(access, options.jobs, progress, skipped) as transfers:
                transfers.expect(source, sum(one.size for one in files))
                for file, name, size in files:
                    transfers.submit(str(file), size, partial(put_if_changed, file, name), record)
        else:
            name = names.copy_destination(names.parse_name(target), names.with_forward_slashes(source))
            stored.append(put_file(Path(source), name, client, progress))
    if as_json:
        print_json(
            {"stored": stored, "unchanged": equal, "failed": skipped.as_json()} if recursive else {"stored": stored}
        )
    elif equal and not quiet:
        print_message(f"skipped, because already stored: {len(equal)}")
    skipped.exit_if_any_skipped()


@contextlib.contextmanager
def refuse_unreadable_file() -> Iterator[None]:
    """Raise Refused (CannotRead) in place of an OSError, so that the other files are still uploaded."""
    try:
        yield
    except OSError as error:
        raise Refused("CannotRead", str(error)) from error


def access_with_encryption_and_storage_class(
    cluster: SelectedCluster, encryption: dict[str, str], storage_class: str = ""
) -> ConnectionSettings:
    """Return the cluster's endpoint and credentials, with the encryption headers and storage class to send."""
    return replace(
        find_connection_settings(*cluster), encryption=tuple(encryption.items()), storage_class=storage_class
    )


def _upload_result_lines(made: list[dict[str, Any]]) -> Iterator[str]:
    for each in made:
        line = f"stored {escape_for_terminal(each['bucket'] + '/' + each['key'])} {human_bytes(each['size'])}"
        if "parts" in each:
            line += f" in {plural(each['parts'], 'part')}"
            line += f", {each['resumed_parts']} of them uploaded earlier" if each["resumed_parts"] else ""
        yield line


class FileToUpload(NamedTuple):
    """A regular file, the name of its object, and its size when it was listed."""

    path: Path
    name: names.Name
    size: int


def list_files_to_upload(
    folder: Path, target: names.Name, skipped: SkippedObjects, excluded: Exclusions
) -> tuple[list[FileToUpload], set[Path]]:
    """Return the regular files below a folder, each with its object name, and the paths that are left out.

    A link to a regular file counts as a file. Each path that is left out is printed. The `excluded` paths are
    in neither result, and are not read.

    A file whose name cannot be a key is added to `skipped`.
    """
    if not folder.exists():
        raise Refused("NoSuchFile", f"{folder} does not exist")
    if not folder.is_dir():
        raise Refused("NotAFolder", f"{folder} is not a directory")

    def fail(error: OSError) -> None:
        raise error  # raise the listing error, because otherwise an unreadable folder would look empty

    found: list[Path] = []
    left_out: set[Path] = set()
    for root, folders, files in excluded.walk(folder, on_error=fail):
        for path in [root / name for name in folders + files]:
            if path.is_file():
                found.append(path)
            elif path.is_symlink() or path.is_junction() or not path.is_dir():
                left_out.add(path)
                print_message(
                    f"left out: {escape_for_terminal(str(path))} "
                    f"({'a link that does not point to a file' if path.is_symlink() else 'not a regular file'})"
                )
    prefix = names.with_trailing_slash(target.key)
    named: list[FileToUpload] = []
    for path in sorted(found):
        with skipped.skip_on_error(str(path)), refuse_unreadable_file():
            name = names.Name(target.bucket, prefix + path.relative_to(folder).as_posix())
            if (size := len(name.key.encode())) > KEY_BYTES_MAX:
                raise Refused("KeyTooLong", f"its key would have {size} bytes; at most {KEY_BYTES_MAX} are allowed")
            named.append(FileToUpload(path, name, path.stat().st_size))
    return named, left_out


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
        source,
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
    source: str,
    target: str,
    version: str | None,
    jobs: int | None,
    *,
    recursive: bool,
    is_partial: bool,
    as_json: bool,
    quiet: bool,
) -> None:
    """Download an object or a folder, for `trilith get` and `trilith cp`."""
    name = names.parse_name(source, is_partial=is_partial)
    require_recursive_for_partial_name(recursive=recursive, is_partial=is_partial)
    if recursive and target == "-":
        raise click.UsageError("standard output (-) is not a directory; leave out --recursive")
    if not (recursive or name.key or target == "-"):
        raise click.UsageError(f"{source!r} has no key; write BUCKET/KEY, or fetch the whole bucket with -r")
    refuse_version_with_recursive(version, recursive=recursive)
    fetched: list[dict[str, Any]] = []
    skipped = SkippedObjects()
    with (
        print_results_on_exit(lambda: _download_result_lines(fetched), quiet=as_json or quiet),
        HttpClient(access) as client,
        progress_meter(quiet=as_json or quiet) as progress,
    ):
        if target == "-":
            objects.download_to_standard_output(client, names.parse_name_with_key(source, version), progress)
            return

        def fetch(
            key: str, file: Path, client: HttpClient, meter: ProgressMeter, *, is_new: bool = False
        ) -> dict[str, Any]:
            size = objects.get_file(client, names.Name(name.bucket, key, version), file, meter, is_new=is_new)
            return {"key": key, "file": str(file), "size": size}

        if recursive:
            sizes = {entry.key: entry.size for entry in list_downloadable_objects(client, name)}
            if not sizes:
                require_objects_below_prefix(client, name)
            with Transfers(access, jobs, progress, skipped) as transfers:
                fetch_objects_into_folder(sizes, name.key, Path(target), transfers, fetch, fetched.append)
        else:
            with _suggest_recursive_on_error(client, name):
                fetched.append(fetch(*_single_download_target(name, target), client, progress))
    if as_json:
        print_json({"fetched": fetched, "failed": skipped.as_json()} if recursive else {"fetched": fetched})
    skipped.exit_if_any_skipped()


class Fetch[T](Protocol):
    """Downloads one object to its file. `is_new` is for `objects.get_file`."""

    def __call__(self, key: str, file: Path, client: HttpClient, meter: ProgressMeter, *, is_new: bool) -> T: ...


def fetch_objects_into_folder[T](
    sizes: Mapping[str, int],
    prefix: str,
    folder: Path,
    transfers: Transfers,
    fetch: Fetch[T],
    record: Callable[[T], object],
    *,
    plan: bool = False,
) -> None:
    """Submit a `fetch` for each key of `sizes` and its file below the folder. With `plan`, no folder is created.

    Raises Refused (NotAFolder) if `folder` is not a directory and cannot be created.
    """

    def run(key: str, file: Path, client: HttpClient, meter: ProgressMeter, *, is_new: bool) -> T:
        with _refuse_unwritable_file():
            return fetch(key, file, client, meter, is_new=is_new)

    _require_folder(folder)
    folders, spellings = names.local_folders_for_keys(folder, sizes, prefix), NameCollisionGuard(folder)
    transfers.expect(str(folder), sum(sizes.values()))
    for key, size in sizes.items():
        step = None
        with transfers.skipped.skip_on_error(key), _refuse_unwritable_file():
            file = names.local_file_for_key(folder, key, prefix, folders)
            is_new = not os.path.lexists(file)  # checked first, because a parallel download may create it at any time
            spellings.reserve_path(file)
            _require_folder(file.parent)
            if file.is_symlink() and not file.exists():
                _require_folder(file.resolve().parent, exists=True)
            if is_new and not plan:
                file.parent.mkdir(parents=True, exist_ok=True)  # so that the next key finds another spelling of it
            step = partial(run, key, file, is_new=is_new)
        if step is not None:
            transfers.submit(key, size, step, record)


@contextlib.contextmanager
def _refuse_unwritable_file() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in _PER_FILE_ERRNOS:
            raise
        raise Refused("CannotWrite", str(error)) from error


def _require_folder(folder: Path, *, exists: bool = False) -> None:
    """Check that `folder` is a directory or can be created, and raise Refused (NotAFolder) otherwise. With `exists`, it
    must already exist.

    No folder is created behind a broken link, because the link may point to a drive that is not mounted.
    """
    for path in (folder, *folder.parents):
        if path.is_dir():
            return
        if exists or path.exists(follow_symlinks=False):
            raise Refused(
                "NotAFolder",
                f"{path} is neither a directory nor a link to one; move it away, or mount the drive that it links to",
            )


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


def _single_download_target(name: names.Name, target: str) -> tuple[str, Path]:
    folder = Path(target)
    if not (names.with_forward_slashes(target).endswith("/") or folder.is_dir()):
        return name.key, folder
    file = names.local_file_for_key(folder, name.key, name.key)
    NameCollisionGuard(folder).reserve_path(file)
    return name.key, file


def _download_result_lines(files: list[dict[str, Any]]) -> Iterator[str]:
    for each in files:
        yield f"fetched {escape_for_terminal(each['file'])} {human_bytes(each['size'])}"


@contextlib.contextmanager
def print_results_on_exit(
    lines: Callable[[], Iterator[str]], notes: Sequence[str] = (), *, quiet: bool
) -> Iterator[None]:
    """On exit, print `lines` for the work done so far, even after an error. Then print the notices to standard
    error."""
    try:
        yield
    finally:
        for line in () if quiet else lines():
            click.echo(line)
        for note in notes:
            print_message(escape_for_terminal(note))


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
@plan_option
@uses_object_port
def rm(
    name: str,
    recursive: bool,
    is_partial: bool,
    version: str | None,
    bypass: bool,
    keep_sharing: bool,
    plan: bool,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Delete BUCKET/KEY. A missing key is not an error. With versioning, previous versions are kept.

    With --recursive, a missing folder is not an error, and the command stops at the first key that it may not
    delete.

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

        targets, changes = [where], []
        if recursive:
            targets = [names.Name(where.bucket, entry.key) for entry in listings.select_objects(client, where)]
            changes = end_sharing()
        is_missing = not recursive and objects.is_missing(client, targets[0])
        targets = [] if is_missing else targets
        removed = [*map(str, targets if plan else remove_objects(client, targets, bypass=bypass))]
        if not recursive:  # a refused delete must leave the object's links
            changes = end_sharing()
    if is_missing:
        what, hint = ("no such version of", "") if version else ("no object", "; --recursive removes a folder")
        print_message(f"there is {what} {escape_for_terminal(str(where))}, so nothing was removed{hint}")
    if as_json:
        print_json({"removed": removed, **({"dry_run": True} if plan else {}), **sharing.sharing_field(changes)})
    elif plan:
        for one in removed:
            click.echo(f"would delete {escape_for_terminal(one)}")
    elif recursive:
        print_message(f"removed {plural(len(removed), 'object')}")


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
    replica could not be verified.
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
