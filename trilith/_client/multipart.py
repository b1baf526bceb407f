"""Uploads a large file in parts, and resumes an interrupted upload.

The saved state of an upload (`trilith._client.resume_state`) describes the file. If the file has changed or the upload
is gone, the upload starts from scratch. The object becomes visible when all parts are stored. The client completes the
upload with the ETags of the parts that it has verified, and checks the server's response against them.
"""

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from trilith._client import objects, resume_state
from trilith._client.http import HttpClient, decode
from trilith._client.listings import LIST_PAGE, iter_pages
from trilith._client.names import Name
from trilith._client.parts import (
    ATTEMPTS,
    JOBS,
    PartUploader,
    Upload,
    choose_part_size,
    etag_of_parts,
    split_into_parts,
)
from trilith._client.paths import bucket_path, upload_path, uploads_path
from trilith._client.progress import Meter
from trilith._client.resume_state import ResumeFile, UploadState
from trilith._client.settings import ConnectionSettings
from trilith._errors import Corrupt, OutcomeUnknown, Refused, TrilithError, suppress_refused
from trilith._protocol.content_types import guess_content_type
from trilith._protocol.limits import MIB
from trilith._protocol.schema import PartEntry, QuotaList, UploadEntry, UploadMetadata

LARGE_BYTES = 64 * MIB
"""The file size above which multipart upload is used.

A smaller file needs fewer requests as a single PUT, and can be sent again within seconds.
"""

_UPLOAD_GONE_CODES = ("NoSuchUpload", "NoSuchBucket")


@dataclass(frozen=True, slots=True)
class UploadOptions:
    """The command-line options of a multipart upload.

    If `part_bytes` is None, it is derived from the file's size. Without `resume`, an interrupted upload is aborted and
    a new upload begins.
    """

    part_bytes: int | None = None
    jobs: int | None = None
    resume: bool = True


def put_file(
    access: ConnectionSettings,
    client: HttpClient,
    file: Path,
    target: Name,
    meter: Meter,
    headers: dict[str, str],
    options: UploadOptions,
    notify: Callable[[str], None],
) -> dict[str, Any]:
    """Upload a file: in parts if it is larger than LARGE_BYTES, and otherwise with a single request."""
    if file.is_file() and file.stat().st_size > LARGE_BYTES:
        stored = upload_file_in_parts(access, file, target, meter, headers, options, notify)
        if stored["resumed_parts"] and _is_stored_object_unreadable(access, target):
            notify(f"the cluster has lost parts from the interrupted upload, so {file} was stored again")
            conditions, described = split_conditions(headers)
            headers = described | ({"If-Match": stored["etag"]} if conditions else {})
            return upload_file_in_parts(access, file, target, meter, headers, options, notify)
        return stored
    return objects.put_file(client, file, target, meter, headers)


def _is_stored_object_unreadable(access: ConnectionSettings, target: Name) -> bool:
    with HttpClient(access) as client, contextlib.suppress(Refused):  # the user may be allowed to write but not to read
        return "unreadable" in objects.stat(client, target, checked=True)
    return False


def upload_file_in_parts(
    access: ConnectionSettings,
    file: Path,
    target: Name,
    meter: Meter,
    headers: dict[str, str],
    options: UploadOptions,
    notify: Callable[[str], None],
) -> dict[str, Any]:
    """Upload a regular file in parts. Returns the server's description of the object, with `parts` and `resumed_parts`.

    Raises Refused (FileChanged, QuotaExceeded) and the errors of `HttpClient.call`, after calling `notify` with advice
    for the user. The upload then remains and can be resumed. It is aborted instead if the file has changed, if a
    condition fails, if resuming is off, or if a quota is full, because its parts would keep the quota full.
    """
    with (
        file.open("rb") as opened,
        _try_open_resume_file(access.endpoint, target, file, notify) as resume_file,
        HttpClient(access, attempts=ATTEMPTS) as client,
    ):
        resumes = options.resume and resume_file is not None
        info = os.fstat(opened.fileno())
        conditions, described = split_conditions({"Content-Type": guess_content_type(file.name), **headers})
        state = UploadState(
            endpoint=access.endpoint,
            bucket=target.bucket,
            key=target.key,
            file=os.fsencode(os.path.realpath(file)).decode(errors="replace"),
            headers=described | _without_customer_key(client.encryption) | client.storage_class,
            size=info.st_size,
            mtime_ns=info.st_mtime_ns,
            upload_id="",
            part_bytes=choose_part_size(info.st_size, options.part_bytes),
        )
        upload = None if resume_file is None else _find_resumable_upload(client, resume_file, target, state, options)
        if upload is None:
            _require_file_fits_quotas(client, target, info.st_size)
            upload = begin_upload(client, target, described, state.part_bytes)
            if resume_file is not None and resumes:
                resume_file.write(msgspec.structs.replace(state, upload_id=upload.upload_id))
        wanted = split_into_parts(info.st_size, upload.part_bytes)
        client.close()  # the server would close the idle connection while the parts are stored
        sender = PartUploader(access, opened.fileno(), upload, meter)
        meter.start(target.key, info.st_size)
        try:
            sender.run(wanted, options.jobs or JOBS)
            _refuse_changed_file(file, opened, info)
            stored = complete_upload(client, upload, sender.etags, conditions)
        except BaseException as error:
            if resumes and not _error_prevents_resume(error):
                notify(f"{len(sender.etags)} of {len(wanted)} parts are stored; run the same command again to continue")
            else:
                _abandon_upload(client, resume_file, upload, notify)
            raise
        if resume_file is not None:
            resume_file.clear()
        _verify_stored_object(stored, upload, sender.etags, info.st_size)
        return stored | {"parts": len(wanted), "resumed_parts": sender.resumed}


@contextlib.contextmanager
def _try_open_resume_file(
    endpoint: str, target: Name, file: Path, notify: Callable[[str], None]
) -> Iterator[ResumeFile | None]:
    """Open the file that stores the upload's resume state. Yields None if that file cannot be created."""
    with contextlib.ExitStack() as stack:
        try:
            resume_file = stack.enter_context(resume_state.open_resume_file(endpoint, target, file))
        except (OSError, RuntimeError) as error:  # pathlib raises RuntimeError if there is no home directory
            notify(f"an upload of {file} cannot be resumed, because its state cannot be stored: {error}")
            resume_file = None
        yield resume_file


def _find_resumable_upload(
    client: HttpClient, resume_file: ResumeFile, target: Name, now: UploadState, options: UploadOptions
) -> Upload | None:
    """Return the interrupted upload if it still exists and the file is unchanged. Otherwise abort it and return
    None."""
    before = resume_file.read()
    if before is None:
        return None
    part_bytes = before.part_bytes if options.part_bytes is None else now.part_bytes
    same = before == msgspec.structs.replace(now, upload_id=before.upload_id, part_bytes=part_bytes)
    if same and options.resume:
        there = _list_parts(client, target, before.upload_id)
        if there is not None:
            return Upload(target, before.upload_id, before.part_bytes, there)
    else:
        abort_upload(client, target, before.upload_id)
    resume_file.clear()
    return None


def _list_parts(client: HttpClient, target: Name, upload_id: str) -> dict[int, PartEntry] | None:
    """Return the parts that the server has for an upload, by number, or None if the upload is gone."""
    query = {"key": target.key, "limit": str(LIST_PAGE)}
    with suppress_refused(*_UPLOAD_GONE_CODES):
        found = iter_pages(client, upload_path(target.bucket, upload_id), UploadMetadata, query)
        return {part.number: part for page in found for part in page.parts}
    return None


def _require_file_fits_quotas(client: HttpClient, target: Name, size: int) -> None:
    """Check that the file fits within all quotas. Raises Refused (QuotaExceeded) otherwise."""
    try:
        quotas = decode(client.call("GET", f"{bucket_path(target.bucket)}/quota"), QuotaList).quotas
    except Refused:  # the user may not read the quotas
        return
    for quota in quotas:
        if quota.bytes_max is not None and quota.bytes + size > quota.bytes_max:
            figures = f"{quota.bytes_max} bytes; {quota.bytes} are used, and the file adds {size}"
            message = f"the quota of the {quota.kind} {quota.name!r} is {figures}"
            raise Refused("QuotaExceeded", message)


def split_conditions(headers: dict[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """Split headers into the conditions, which apply when an upload is completed, and those that begin the upload."""
    conditions = {name: value for name, value in headers.items() if name.lower().startswith("if-")}
    return conditions, {name: value for name, value in headers.items() if name not in conditions}


def begin_upload(client: HttpClient, target: Name, headers: dict[str, str], part_bytes: int) -> Upload:
    """Begin a multipart upload of an object that `headers` describe."""
    begun = client.fetch("POST", uploads_path(target.bucket), UploadEntry, query={"key": target.key}, headers=headers)
    return Upload(target, begun.upload_id, part_bytes, {})


def complete_upload(
    client: HttpClient, upload: Upload, etags: Mapping[int, str], conditions: dict[str, str]
) -> dict[str, Any]:
    """Create the object from the parts with these ETags, and return the server's description of it."""
    parts = [{"number": number, "etag": etags[number]} for number in sorted(etags)]
    body = msgspec.json.encode({"parts": parts})
    path = upload_path(upload.target.bucket, upload.upload_id)
    return client.fetch("POST", path, dict[str, Any], body, query={"key": upload.target.key}, headers=conditions)


def _verify_stored_object(stored: dict[str, Any], upload: Upload, etags: Mapping[int, str], size: int) -> None:
    """Check that the stored object's size and ETag match the uploaded parts. Raises Corrupt (BadDigest) otherwise."""
    etag = etag_of_parts([etags[number] for number in sorted(etags)])
    if (stored.get("size"), stored.get("etag")) != (size, etag):
        raise Corrupt("BadDigest", f"{upload.target}: the stored bytes differ from those sent; delete the object")


def _refuse_changed_file(file: Path, opened: BinaryIO, before: os.stat_result) -> None:
    now = os.fstat(opened.fileno())
    if (now.st_size, now.st_mtime_ns) != (before.st_size, before.st_mtime_ns):
        raise Refused("FileChanged", f"{file} changed while it was being uploaded")


def _without_customer_key(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the headers without the SSE-C key, so that they can be stored. The key's MD5 still identifies the key."""
    return {name: value for name, value in headers.items() if not name.endswith("-customer-key")}


def _error_prevents_resume(error: BaseException) -> bool:
    return isinstance(error, Refused) and error.code in ("FileChanged", "PreconditionFailed", "QuotaExceeded")


def _abandon_upload(
    client: HttpClient, resume_file: ResumeFile | None, upload: Upload, notify: Callable[[str], None]
) -> None:
    if resume_file is not None:
        resume_file.clear()
    try:
        if abort_upload(client, upload.target, upload.upload_id):
            notify("the upload was aborted")
    except TrilithError as error:
        notify(f"the upload {upload.upload_id} could not be aborted: {error.message}")


def abort_upload(client: HttpClient, target: Name, upload_id: str) -> bool:
    """Abort a multipart upload. Returns False if it did not exist."""
    try:
        client.call("DELETE", upload_path(target.bucket, upload_id), query={"key": target.key}).body()
    # OutcomeUnknown with a code in `_UPLOAD_GONE_CODES` means that an earlier attempt may have aborted the upload.
    except (Refused, OutcomeUnknown) as error:
        if error.code not in _UPLOAD_GONE_CODES:
            raise
        return False
    return True
