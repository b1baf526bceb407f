"""`trilith cp`: uploads, downloads, and copies inside the store.

`s3://NAME` is an object, and `./NAME` or `/NAME` is a file. A name without such a prefix is an object if it begins with
an existing bucket. If it is also a local path, it is refused, because either guess may copy the wrong data.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from typing import Any, Literal

import click

from api.cli.encryption_preserver import EncryptionPreserver
from api.cli.objects.encryption_options import encryption_options
from api.cli.objects.folders import StoredListing
from api.cli.objects.objects import (
    Results,
    access_with_encryption_and_storage_class,
    class_option,
    download,
    require_objects_below_prefix,
    upload,
)
from api.cli.objects.transfers import Transfers, jobs_option, quiet_option
from api.cli.options import (
    SelectedCluster,
    partial_name_option,
    plan_option,
    refuse_version_with_recursive,
    require_recursive_for_partial_name,
    uses_object_port,
    version_option,
    warn,
)
from api.cli.output import print_message, progress_meter
from api.cli.shell.names import complete_object_or_file_name
from api.client import names
from api.client.progress import escape_for_terminal
from api.client.value_warnings import leading_slash_warning
from cluster.errors import Refused
from trilith._client import batches, listings, multipart
from trilith._client.batches import SMALL_BYTES, Steps, run_alone
from trilith._client.http import HttpClient
from trilith._client.paths import bucket_path
from trilith._client.settings import ConnectionSettings
from trilith._protocol.schema import ObjectEntry

type Direction = Literal["upload", "download", "inside"]
type _Copy = tuple[names.Name, names.Name, ObjectEntry | None]
"""The source and the target of a copy, and the entry of the source if it was listed."""

_MISSING_BUCKET_CODES = ("NoSuchBucket", "InvalidBucketName", "InvalidKey")


@click.command()
@click.argument("sources", metavar="SOURCE...", nargs=-1, required=True, shell_complete=complete_object_or_file_name)
@click.argument("target", shell_complete=complete_object_or_file_name)
@click.option("-r", "--recursive", is_flag=True, help="Copy everything below SOURCE to TARGET.")
@partial_name_option
@version_option("Copy this version of SOURCE instead of the current one.")
@class_option
@click.option(
    "--no-encrypt",
    is_flag=True,
    help="Give the copy the target bucket's default encryption, even if that is weaker than the source's.",
)
@jobs_option
@quiet_option
@plan_option
@encryption_options(writes=True, copies=True)
@uses_object_port
def cp(
    sources: tuple[str, ...],
    target: str,
    recursive: bool,
    is_partial: bool,
    version: str | None,
    storage_class: str,
    no_encrypt: bool,
    jobs: int | None,
    quiet: bool,
    plan: bool,
    encryption: dict[str, str],
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Upload, download or copy files and folders.

    \b
    trilith cp cat.jpg s3://photos/              upload
    trilith cp *.jpg s3://photos/cats/           upload several files
    trilith cp -r holiday s3://photos/2026/      upload a folder's contents
    trilith cp s3://photos/cat.jpg .             download
    trilith cp s3://photos/cat.jpg s3://backup/  copy inside the store

    You can omit s3://, because a name that begins with an existing bucket refers to the store, unless it is also a
    local path. A name that begins with ./ or / is always a file, and - is standard input or output.

    With --recursive, copying BUCKET/a/ to BUCKET/b turns a/x into b/x. Without the trailing slash, a/x becomes b/a/x.
    Several sources are copied into the folder TARGET. If a file fails, the others are still copied, and the exit
    code is 8.

    To make an old version the current one again, copy it onto its own name:

    \b
    trilith ls photos/cat.jpg --versions
    trilith cp --version-id ID s3://photos/cat.jpg s3://photos/cat.jpg
    """
    refuse_version_with_recursive(version, recursive=recursive)
    require_recursive_for_partial_name(recursive=recursive, is_partial=is_partial)
    if "-" in (*sources, target) and (plan or len(sources) > 1):
        raise click.UsageError("standard input or output (-) works neither with --plan nor with several sources")
    if len(sources) > 1:
        _check_several_sources(sources, version, recursive=recursive)
    source, plain = sources[0], access_with_encryption_and_storage_class(cluster, {})
    with HttpClient(plain) as client:
        is_bucket = cache(partial(_starts_with_bucket, client))
        direction = _determine_copy_direction(is_bucket, source, target, recursive=recursive)
        for other in sources[1:]:
            if _determine_copy_direction(is_bucket, other, target, recursive=False) != direction:
                raise click.UsageError(
                    f"of {source!r} and {other!r}, one is a file and one is not; copy them separately"
                )
    access = access_with_encryption_and_storage_class(cluster, encryption, storage_class)
    has_source_key = any("copy-source" in header.lower() for header in encryption)
    if direction == "upload":
        if version is not None or has_source_key or is_partial:
            raise click.UsageError(
                f"{source!r} is a file; --version-id and --source-customer-key are for objects, as is --partial-name"
            )
        options = multipart.UploadOptions(None, jobs, resume=True)
        upload(
            access,
            sources,
            target,
            None,
            options,
            recursive=recursive,
            as_json=as_json,
            quiet=quiet,
            keeps_encryption=not no_encrypt,
            plan=plan,
        )
    elif direction == "download":
        if storage_class or has_source_key or any("customer" not in header.lower() for header in encryption):
            raise click.UsageError(
                f"{target!r} is a file; a download accepts no storage class or encryption option except --customer-key"
            )
        download(
            access,
            sources,
            target,
            version,
            jobs,
            recursive=recursive,
            is_partial=is_partial,
            as_json=as_json,
            quiet=quiet,
            plan=plan,
        )
    else:
        with _explain_missing_bucket(plain, source, target):
            _copy_inside_store(
                access,
                sources,
                target,
                version,
                jobs,
                keeps_encryption=not no_encrypt,
                recursive=recursive,
                is_partial=is_partial,
                as_json=as_json,
                quiet=quiet,
                plan=plan,
            )


def _check_several_sources(sources: Sequence[str], version: str | None, *, recursive: bool) -> None:
    """Check that each source gets its own name in the target folder. Raises click.UsageError otherwise."""
    if recursive or version is not None:
        raise click.UsageError(f"{'--recursive' if recursive else '--version-id'} takes one SOURCE, not {len(sources)}")
    seen: dict[str, str] = {}
    for source in sources:
        last = names.with_forward_slashes(source).rpartition("/")[2]
        if not last:
            raise click.UsageError(f"{source!r} is a folder; copy it separately with --recursive")
        if last in seen:
            raise click.UsageError(f"{seen[last]!r} and {source!r} would get the same name; copy them separately")
        seen[last] = source


def _determine_copy_direction(
    is_bucket: Callable[[str], bool], source: str, target: str, *, recursive: bool
) -> Direction:
    """Decide whether the arguments mean an upload, a download or a copy inside the store.

    Raises click.UsageError if both are files or one may be either, and Refused (NoSuchBucket) if the source is neither
    a file nor a bucket.
    """

    def starts_with_bucket(text: str) -> bool:
        return is_bucket(names.parse_name(text).bucket)

    if _is_local_path(source) and _is_local_path(target):
        raise click.UsageError(f"{source!r} and {target!r} are both files; write s3://BUCKET/KEY for one of them")
    if _is_local_path(target):
        return "download"
    if _is_local_path(source):
        return "upload"
    if not _is_url(source) and os.path.lexists(source):
        if not ((recursive or names.parse_name(source).key) and starts_with_bucket(source)):
            return "upload"
        raise _ambiguous_name_error(source)
    if not (recursive or _is_url(source) or "/" in source or starts_with_bucket(source)):
        raise _missing_source_error(source)
    folder, slash, _ = target.rpartition("/")
    could_be_file = os.path.lexists(folder if slash else target) or (not slash and ("." in target or _is_url(source)))
    if _is_url(target) or not could_be_file:
        return "inside"
    if not starts_with_bucket(target):
        return "download"
    if os.path.lexists(target):
        raise _ambiguous_name_error(target)
    return "inside"


def _is_local_path(text: str) -> bool:
    """Return whether an argument is clearly a local path or `-`. No bucket name can begin like these."""
    return text == "-" or names.is_local_path(text) or text.startswith(".")


def _is_url(text: str) -> bool:
    return names.without_scheme(text) != text


def _starts_with_bucket(client: HttpClient, text: str) -> bool:
    """Return whether the argument begins with an existing bucket.

    AccessDenied counts as an existing bucket, because a user may have permissions for objects but not for their bucket.
    """
    try:
        client.call("GET", bucket_path(names.parse_name(text).bucket)).body()
    except Refused as error:
        if error.code in _MISSING_BUCKET_CODES:
            return False
        if error.code != "AccessDenied":
            raise
    return True


@contextmanager
def _explain_missing_bucket(access: ConnectionSettings, source: str, target: str) -> Iterator[None]:
    """Replace a missing-bucket error with one that says which argument is at fault, because the user may have meant a
    file."""
    try:
        yield
    except Refused as error:
        if error.code not in _MISSING_BUCKET_CODES:
            raise
        with HttpClient(access) as client:
            if not (_is_url(source) or _starts_with_bucket(client, source)):
                raise _missing_source_error(source) from error
            if not (_is_url(target) or _starts_with_bucket(client, target)):
                raise _missing_bucket_error(target, f"to download to a new file or folder, write ./{target}") from error
        raise


def _missing_source_error(text: str) -> Refused:
    return _missing_bucket_error(text, f"there is no file {text!r}")


def _missing_bucket_error(text: str, advice: str) -> Refused:
    bucket = text.partition("/")[0]
    return Refused("NoSuchBucket", f"there is no bucket {bucket!r}, and {advice}", detail={"status": "404"})


def _ambiguous_name_error(text: str) -> click.UsageError:
    name = escape_for_terminal(text)
    return click.UsageError(f"{name} is a local path, and also begins with a bucket; write ./{name} or s3://{name}")


def _copy_inside_store(
    access: ConnectionSettings,
    sources: Sequence[str],
    target: str,
    version: str | None,
    jobs: int | None,
    *,
    keeps_encryption: bool,
    recursive: bool,
    is_partial: bool,
    as_json: bool,
    quiet: bool,
    plan: bool,
) -> None:
    def line(copied: dict[str, Any]) -> str:
        ends = f"{copied['source']} to {copied['bucket']}/{copied['key']}"
        return f"{'would copy' if plan else 'copied'} {escape_for_terminal(ends)}"

    def copy(origin: names.Name, goal: names.Name, client: HttpClient, _: object = None) -> Steps[dict[str, Any]]:
        if plan:
            size = (yield from batches.stat(client, origin))["size"]
            return {"bucket": goal.bucket, "key": goal.key, "size": size, "source": str(origin)}
        headers = yield from kept.using(client).encryption_headers(goal, origin if keeps_encryption else None)
        return (yield from batches.copy(client, origin, goal, headers)) | {"source": str(origin)}

    def copy_all(count: int, copies: Callable[[], Iterator[_Copy]]) -> None:
        # If a copy replaces an object that is itself copied, the order of the copies decides the result.
        read = {origin.key for origin, goal, _ in copies() if origin.bucket == goal.bucket and origin != goal}
        overlaps = bool(read) and not read.isdisjoint(goal.key for _, goal, _ in copies())
        with (
            progress_meter(quiet=as_json or quiet, in_bytes=False) as progress,
            Transfers(access, 1 if overlaps else jobs, progress, results.skipped) as transfers,
        ):
            transfers.expect(target, count, count)
            for origin, goal, entry in copies():
                is_small = entry is not None and entry.size <= SMALL_BYTES
                transfers.submit(str(origin), 1, partial(copy, origin, goal), results.add, may_group=is_small)

    source, folder = sources[0], names.parse_name(target)
    results, prefix = Results(line, as_json=as_json, quiet=quiet, plan=plan), names.with_trailing_slash(folder.key)
    with results.printed_on_exit(), HttpClient(access) as client:
        kept = EncryptionPreserver(client, folder.bucket)
        warn(leading_slash_warning(folder.key))
        if len(sources) > 1:
            origins, into = [*map(names.parse_name_with_key, sources)], names.Name(folder.bucket, prefix)
            copy_all(len(origins), lambda: ((one, names.copy_destination(into, one.key), None) for one in origins))
        elif not recursive:
            ends = names.parse_name_with_key(source, version), names.copy_destination(folder, source)
            results.add(run_alone(copy(*ends, client)))
        else:
            origin = names.parse_name(source, is_partial=is_partial)
            if not (listing := StoredListing(_objects_to_copy(client, origin, prefix))):
                require_objects_below_prefix(client, names.parse_name(source))
            copy_all(len(listing), partial(_recursive_copies, listing, origin, names.Name(folder.bucket, prefix)))
    results.finish("copied", {}, are_several=recursive or len(sources) > 1)


def _objects_to_copy(client: HttpClient, origin: names.Name, prefix: str) -> Iterator[ObjectEntry]:
    for entry in listings.select_objects(client, origin):
        if prefix or names.relative_key(origin.key, entry.key):
            yield entry
        else:
            print_message(f"left out: {escape_for_terminal(entry.key)} (its key at the destination would be empty)")


def _recursive_copies(listing: StoredListing, origin: names.Name, folder: names.Name) -> Iterator[_Copy]:
    for entry in listing:
        goal = names.Name(folder.bucket, folder.key + names.relative_key(origin.key, entry.key))
        yield names.Name(origin.bucket, entry.key), goal, entry
