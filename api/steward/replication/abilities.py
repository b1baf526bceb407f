"""Finds out what a target can do, before any data depends on it.

No trial creates an object, because the target's key may not delete a version, and its bucket may lock each one. A trial
begins an upload and aborts it, or sends a byte with a wrong MD5. It uses a key near the one in question, since the
permissions may be limited to a prefix.

Each `lack_of_` function returns why the target lacks a feature, or an empty text. It raises other errors of the target.
"""

import hashlib
import math
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from email.message import Message
from functools import partial
from typing import NamedTuple
from urllib.parse import unquote

import trio

from api.client.http import Response, status_of
from api.client.s3 import S3Client, path_of, reason_of
from api.client.s3_writes import md5_header
from api.core.encryption.headers import ALGORITHMS, KEY_ID, SSE
from api.protocols.s3.formats.headers import REDIRECT
from api.protocols.s3.formats.locks import HOLD
from api.protocols.s3.protocol import xml
from api.steward.replication.target import Remote
from cluster.errors import Refused, TrilithError, Unavailable, suppress_refused
from metaraft.protocol.encryption import EncryptionMode
from metaraft.protocol.targets import Target

LACK_S = 30.0
"""How long a lack is remembered. The operator may remove it at the target meanwhile."""

NAME = "trilith-test"
BYTE = b"t"
"""The end of the key, and the content, of each trial."""

ODD_KEYS = {
    "a leading slash": (re.compile(r"^/"), "/{}"),
    "two slashes": (re.compile(r"//"), "{}//a"),
    "a folder . or ..": (re.compile(r"(^|/)\.\.?(/|$)"), "{}/./a"),
    "a backslash": (re.compile(r"\\"), "{}\\a"),
}
"""What stores on file systems change in a key: how to recognize it, and an example."""

_SHIELD_S = 10.0
"""How long a cancel waits for the beginning or the abort of an upload."""

_PLAIN = re.compile(r"(?:[\w=-][\w .=-]*/?)*")
_MERGES = "it stores such a key under another name"
_WRONG_MD5 = md5_header(bytes(16))
_BAD_DIGEST = ("BadDigest", "InvalidDigest")


class Upload(NamedTuple):
    """An upload of a trial, with the key and the headers that the target has responded with."""

    path: str
    upload_id: str
    key: str
    headers: Message


def is_unsupported(error: TrilithError) -> bool:
    """Whether an error may mean that the store does not know a header or a request."""
    is_other = error.code in (*_BAD_DIGEST, "ExpiredToken", "InvalidToken", "RequestTimeout")
    return status_of(error) in ("400", "405", "501") and not is_other


def loss_refused(target: Target, loss: str, reason: str) -> Refused:
    """The error for a version that would lose one of `LOSSES`."""
    command = f"trilith target set {target.name} --allow-loss {','.join((*target.losses, loss))}"
    return Refused("TargetLacks", f"the target does not keep the {loss} ({reason}); `{command}` accepts that")


def key_near(key: str) -> str:
    """A key for trials, which begins as this one does and has nothing odd."""
    plain = _PLAIN.match(key.removesuffix(NAME)[:200])
    return (plain[0] if plain else "") + NAME


async def remembered[*A](
    lack_of: Callable[[Remote, str, *A], Awaitable[str]], remote: Remote, key: str, *arguments: *A
) -> str:
    """The result of a trial near a key, which all transfers to the target share."""
    trial = remote.trials[lack_of, arguments]
    async with trial.lock:
        if trio.current_time() >= trial.until:
            trial.lack = await lack_of(remote, key_near(key), *arguments)
            trial.until = trio.current_time() + (LACK_S if trial.lack else math.inf)
        return trial.lack


async def keeps[*A](
    loss: str, lack_of: Callable[[Remote, str, *A], Awaitable[str]], remote: Remote, key: str, *arguments: *A
) -> bool:
    """Whether to send one of `LOSSES`. Raises Refused (TargetLacks) for a loss that the operator has not allowed."""
    is_allowed = loss in remote.target.losses
    if remote.is_trilith and not is_allowed:  # it refuses what it cannot keep
        return True
    try:
        lack = await remembered(lack_of, remote, key, *arguments)
    except Refused as error:
        if status_of(error) != "403" or loss == "encryption":
            raise
        return True  # a policy may deny the trial alone, and the replica is compared afterwards
    if lack and not is_allowed:
        raise loss_refused(remote.target, loss, lack)
    return not lack


async def check_key(remote: Remote, key: str) -> None:
    """Raises Refused (TargetLacks) if a request for this key would be refused, or would hit another key's replica."""
    for oddity, (pattern, _) in () if remote.is_trilith else ODD_KEYS.items():
        if pattern.search(key) and (lack := await remembered(lack_of_key, remote, key, oddity)):
            advice = "rename the object, and delete the versions of this key"
            raise Refused("TargetLacks", f"the target does not keep a key with {oddity} ({lack}); {advice}")


async def lack_of_key(remote: Remote, key: str, oddity: str) -> str:
    """For one of `ODD_KEYS`."""
    # SeaweedFS resolves dots and backslashes as well, but its response shows only that it merges slashes.
    if oddity != "two slashes" and await remembered(lack_of_key, remote, key, "two slashes") == _MERGES:
        return _MERGES
    odd = ODD_KEYS[oddity][1].format(key)
    try:
        async with trial_upload(remote, odd, {}) as upload:
            return "" if odd in (upload.key, unquote(upload.key)) else _MERGES
    except Refused as error:
        return _refusal(error)


async def lack_of_encryption(remote: Remote, key: str, mode: EncryptionMode, kms_key: str) -> str:
    """A store that encrypts says so, in its response to the beginning of an upload or to a part."""
    if remote.is_trilith and not kms_key:  # it always can, and a trial would create its key `default`
        return ""
    headers = {SSE: ALGORITHMS[mode]} | ({KEY_ID: kms_key} if kms_key else {})
    lack = ""
    for _ in range(2):  # SeaweedFS without a KMS always responds with 500, but any store may do so once
        try:
            async with trial_upload(remote, key, headers) as upload:
                shown = (await _put_byte(remote, upload)).get(SSE) or upload.headers.get(SSE)
        except TrilithError as error:
            if status_of(error) != "500":
                return _refusal(error)
            lack = f"it fails: {reason_of(error)}"
        else:
            return "" if shown in (ALGORITHMS[mode], ALGORITHMS["kms"]) else f"it ignores SSE-{mode.upper()}"
    return lack


async def lack_of_tags(remote: Remote, key: str) -> str:
    """Some stores refuse the header. Others ignore it, and refuse to show tags."""
    try:
        async with trial_upload(remote, key, {"x-amz-tagging": f"{NAME}=1"}) as upload:
            # For a missing key SeaweedFS responds with 500, or searches for 12 s unless the request names a version.
            show = partial(_maybe_document, remote, upload.path)
            try:
                await show({"tagging": "", "versionId": "null"}, "403", "404", "500")
            except Refused:
                await show({"tagging": ""}, "403", "404", "500")
    except Refused as error:
        return _refusal(error)
    return ""


async def lack_of_lock(remote: Remote, key: str) -> str:
    """The bucket's setting decides. A key that may not read it begins an upload with a legal hold."""
    disabled = "its bucket has no object lock"
    try:
        found = await _maybe_document(remote, path_of(remote.target.bucket), {"object-lock": ""}, "403")
        if found is not None:
            return "" if found.value("ObjectLockEnabled") == "Enabled" else disabled
        async with trial_upload(remote, key, {HOLD: "ON"}):
            return ""
    except Refused as error:
        return disabled if status_of(error) == "404" else _refusal(error)


async def lack_of_parts(remote: Remote, key: str) -> str:
    """The upload is not completed."""
    try:
        async with trial_upload(remote, key, {}) as upload:
            await _put_byte(remote, upload)
    except Refused as error:
        return _refusal(error)
    return ""


async def lack_of_redirect(remote: Remote, key: str) -> str:
    """Only a refusal shows. The comparison of a replica finds a store that ignores the header."""
    try:
        async with trial_upload(remote, key, {REDIRECT: "/"}):
            return ""
    except Refused as error:
        return _refusal(error)


async def refusal_of_put(remote: Remote, key: str, headers: dict[str, str]) -> Refused | None:
    """How the target refuses a PUT of `BYTE` with these headers and a wrong MD5. None if it does not verify MD5s, so
    that such a request would create an object."""
    async with trial_upload(remote, key, {}) as upload:
        with suppress_refused(*_BAD_DIGEST):
            await _put_byte(remote, upload, _WRONG_MD5)
            return None
    try:
        stored = await remote.run(lambda client: _put(client, upload.path, {}, headers | _WRONG_MD5))
    except Refused as error:
        return error
    which = stored.get("x-amz-version-id")
    await _remove(remote, upload.path, {"versionId": which} if which else {})
    return None


async def guards_new_keys(remote: Remote, key: str) -> bool:
    """Whether the target enforces If-None-Match, which shows only on a `key` that exists. That key gets a request only
    after the target has refused the same wrong MD5 for another key."""
    condition, path = {"if-none-match": "*"}, path_of(remote.target.bucket, key)
    try:
        error = await refusal_of_put(remote, key_near(key), condition)
        if error is not None and error.code in _BAD_DIGEST:
            await remote.run(lambda client: _put(client, path, {}, condition | _WRONG_MD5))
    except TrilithError as refusal:
        return status_of(refusal) == "412"
    return False


async def lack_of_header(remote: Remote, key: str, name: str, value: str) -> str:
    """For an optional header of PUT."""
    if (error := await refusal_of_put(remote, key, {name: value})) is None:
        return "it does not verify an MD5"
    return _refusal(error) if is_unsupported(error) else ""


@asynccontextmanager
async def trial_upload(remote: Remote, key: str, headers: dict[str, str]) -> AsyncIterator[Upload]:
    """An upload that is aborted at the end of the block, also after a cancel."""
    path = path_of(remote.target.bucket, key)

    def begin(client: S3Client) -> Upload:
        response = _begin(client, path, headers)
        found = xml.parse(response.body(), "InitiateMultipartUploadResult")
        if not (upload_id := found.value("UploadId")):
            raise Refused("BadAnswer", "the target has given an upload no id")
        return Upload(path, upload_id, found.value("Key") or key, response.headers)

    with trio.move_on_after(_SHIELD_S, shield=True) as scope:  # without its id, the upload could not be aborted
        upload = await remote.run(begin)
    if scope.cancelled_caught:
        raise Unavailable("TargetFailed", f"the target has not begun an upload within {_SHIELD_S:.0f} s")
    try:
        yield upload
    finally:
        await _remove(remote, path, {"uploadId": upload.upload_id})


async def _put_byte(remote: Remote, upload: Upload, md5: dict[str, str] | None = None) -> Message:
    """Send `BYTE` as a part."""
    headers = md5 or md5_header(hashlib.md5(BYTE, usedforsecurity=False).digest())
    query = {"partNumber": "1", "uploadId": upload.upload_id}
    return await remote.run(lambda client: _put(client, upload.path, query, headers))


def _begin(client: S3Client, path: str, headers: dict[str, str]) -> Response:
    """A bucket's policy may deny each write that does not ask for encryption."""
    try:
        return client.call("POST", path, query={"uploads": ""}, headers=headers)
    except Refused as error:
        for algorithm in ALGORITHMS.values() if status_of(error) == "403" and SSE not in headers else ():
            with suppress(Refused):
                return client.call("POST", path, query={"uploads": ""}, headers=headers | {SSE: algorithm})
        raise


def _put(client: S3Client, path: str, query: dict[str, str], headers: dict[str, str]) -> Message:
    response = client.send("PUT", path, BYTE, query, headers)
    response.body()
    return response.headers


async def _remove(remote: Remote, path: str, query: dict[str, str]) -> None:
    with trio.move_on_after(_SHIELD_S, shield=True), suppress(TrilithError):
        await remote.request("DELETE", path, query)
        return
    remote.has_litter = True


async def _maybe_document(remote: Remote, path: str, query: dict[str, str], *statuses: str) -> xml.Node | None:
    try:
        return await remote.run(lambda client: client.document(path, query))
    except TrilithError as error:
        if status_of(error) not in statuses:
            raise
        return None


def _refusal(error: TrilithError) -> str:
    """The lack that an error means. Raises any other error."""
    if not is_unsupported(error):
        raise error
    return f"it refuses: {reason_of(error)[:200]}"
