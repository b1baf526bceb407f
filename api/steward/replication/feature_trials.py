"""Tests which features a replication target supports, before any data depends on them.

These trials never create an object, because the target's access key may not be allowed to delete versions, and its
bucket may lock each version. Instead, a trial starts an upload and aborts it, or sends one byte with a wrong MD5. It
uses an object key with the same prefix as the real one, since the permissions may be limited to a prefix.

Each trial function for a feature returns why the target lacks it, or an empty string. It raises all other errors of the
target.
"""

import hashlib
import math
import re
import unicodedata
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from email.message import Message
from functools import partial
from typing import NamedTuple
from urllib.parse import unquote

import trio

from api.client.s3 import S3Client, s3_path, server_reason_of
from api.client.s3_writes import md5_header
from api.core.encryption.headers import ALGORITHMS, KEY_ID, SSE
from api.protocols.s3.formats.headers import REDIRECT
from api.protocols.s3.formats.locks import HOLD
from api.protocols.s3.protocol import xml
from api.steward.replication.target import RemoteTarget
from cluster.errors import Refused, TrilithError, Unavailable, suppress_refused
from metaraft.protocol.encryption import EncryptionMode
from metaraft.protocol.targets import Target
from trilith._client.http import Response, http_status_of

UNSUPPORTED_CACHE_S = 30.0
"""How long the result that a target lacks a feature is cached. It expires because the operator may fix the target."""

TRIAL_NAME = "trilith-test"
TRIAL_BODY = b"t"
"""The content of the one-byte uploads that test a target's features. `TRIAL_NAME` is the suffix of their object
keys."""

UNUSUAL_KEY_PATTERNS = {
    "a leading slash": (re.compile(r"^/"), "/{}"),
    "two slashes": (re.compile(r"//"), "{}//a"),
    "a folder . or ..": (re.compile(r"(^|/)\.\.?(/|$)"), "{}/./a"),
    "a backslash": (re.compile(r"\\"), "{}\\a"),
}
"""The patterns in object keys that stores on file systems may alter, each with a regex to detect it and an example."""

_SHIELD_S = 10.0
"""How long starting or aborting a test upload at the target is shielded from cancellation."""

_PLAIN_KEY_PREFIX = re.compile(r"(?:[\w=-][\w .=-]*/?)*")
_KEY_ALTERED_REASON = "the store saves such a key under a different name"
_WRONG_MD5 = md5_header(bytes(16))
_BAD_DIGEST = ("BadDigest", "InvalidDigest")


class FeatureTestUpload(NamedTuple):
    """A multipart upload that was started to test a feature of the target, with the object key and the headers that the
    target returned."""

    path: str
    upload_id: str
    key: str
    headers: Message


def is_unsupported_feature_error(error: TrilithError) -> bool:
    """Return whether an error may mean that the store does not support a header or a request."""
    is_other = error.code in (*_BAD_DIGEST, "ExpiredToken", "InvalidToken", "RequestTimeout")
    return http_status_of(error) in ("400", "405", "501") and not is_other


def loss_not_allowed_error(target: Target, loss: str, reason: str) -> Refused:
    """Return the error for a version whose replica would lose a property in `DROPPABLE_PROPERTIES`, such as its
    tags."""
    command = f"trilith target set {target.name} --allow-loss {','.join((*target.losses, loss))}"
    return Refused(
        "TargetLacks", f"the target does not keep the {loss} ({reason}); to replicate anyway, run `{command}`"
    )


def other_unicode_forms(key: str) -> list[str]:
    """Return the composed and the decomposed form of a key, as far as they differ from it. Cloudflare R2 stores all
    forms as one object."""
    return sorted({unicodedata.normalize("NFC", key), unicodedata.normalize("NFD", key)} - {key})


def is_name_unusable(error: Refused) -> bool:
    """Return whether the error of a HEAD shows that the target serves no object under another form of a key.

    A decomposed name can be three times as long, and so exceed the target's limit. It may also lie outside the prefix
    to which the access key is restricted.
    """
    return http_status_of(error) in ("400", "403", "404")


def merged_keys_error() -> Refused:
    """Return the error for a key whose copy would overwrite that of the same name in another Unicode form."""
    return Refused(
        "TargetLacks",
        "the target treats this key and the same name in another Unicode form as one object, and has different "
        "content under that name; rename or delete one of the two",
    )


def feature_test_key_for(key: str) -> str:
    """Return an object key for testing a target's features. It shares a prefix with `key` and contains no unusual
    characters."""
    plain = _PLAIN_KEY_PREFIX.match(key.removesuffix(TRIAL_NAME)[:200])
    return (plain[0] if plain else "") + TRIAL_NAME


async def run_cached_feature_test[*A](
    why_unsupported: Callable[[RemoteTarget, str, *A], Awaitable[str]], remote: RemoteTarget, key: str, *arguments: *A
) -> str:
    """Run the feature test `why_unsupported` on the target with an object key similar to `key`, or return its cached
    result. All transfers to the target share the cache."""
    trial = remote.trials[why_unsupported, arguments]
    async with trial.lock:
        if trio.current_time() >= trial.until:
            trial.lack = await why_unsupported(remote, feature_test_key_for(key), *arguments)
            trial.until = trio.current_time() + (UNSUPPORTED_CACHE_S if trial.lack else math.inf)
        return trial.lack


async def target_preserves_property[*A](
    loss: str,
    why_unsupported: Callable[[RemoteTarget, str, *A], Awaitable[str]],
    remote: RemoteTarget,
    key: str,
    *arguments: *A,
) -> bool:
    """Return whether the target preserves a property in `DROPPABLE_PROPERTIES`, such as tags, so that the property
    should be sent.

    Raises Refused (TargetLacks) if it does not and the operator has not allowed that loss.
    """
    is_allowed = loss in remote.target.losses
    # A Trilith target refuses what it cannot preserve. Its KMS keys are tested, to waste no upload.
    if remote.is_trilith and not is_allowed and loss != "encryption":
        return True
    try:
        lack = await run_cached_feature_test(why_unsupported, remote, key, *arguments)
    except Refused as error:
        if http_status_of(error) != "403" or loss == "encryption":
            raise
        # A policy at the target may deny only the test request, so send the version's property anyway. The replica is
        # compared with its source after the write, which detects a lost property.
        return True
    if lack and not is_allowed:
        raise loss_not_allowed_error(remote.target, loss, lack)
    return not lack


async def check_object_key_supported(remote: RemoteTarget, key: str) -> None:
    """Check that the target can store this object key unchanged.

    Raises Refused (TargetLacks) if the target would refuse the key, or would confuse it with another key's replica.
    """
    for oddity, (pattern, _) in () if remote.is_trilith else UNUSUAL_KEY_PATTERNS.items():
        if pattern.search(key) and (lack := await run_cached_feature_test(why_key_unsupported, remote, key, oddity)):
            advice = "rename the object, and delete the versions of this key"
            raise Refused("TargetLacks", f"the target does not keep a key with {oddity} ({lack}); {advice}")


async def why_key_unsupported(remote: RemoteTarget, key: str, oddity: str) -> str:
    """Return why the target cannot store object keys with one of the `UNUSUAL_KEY_PATTERNS` patterns, or an empty
    string if it can."""
    # SeaweedFS also normalizes dots and backslashes, but its response reveals only that it merges slashes.
    if (
        oddity != "two slashes"
        and await run_cached_feature_test(why_key_unsupported, remote, key, "two slashes") == _KEY_ALTERED_REASON
    ):
        return _KEY_ALTERED_REASON
    odd = UNUSUAL_KEY_PATTERNS[oddity][1].format(key)
    try:
        async with feature_test_upload(remote, odd, {}) as upload:
            return "" if odd in (upload.key, unquote(upload.key)) else _KEY_ALTERED_REASON
    except Refused as error:
        return _unsupported_reason(error)


async def why_encryption_unsupported(remote: RemoteTarget, key: str, mode: EncryptionMode, kms_key: str) -> str:
    """Return why the target cannot encrypt in this mode, or an empty string if it can.

    A store that encrypts confirms this in its response to the start of an upload or to a part.
    """
    # A target that is a Trilith cluster always supports this encryption, so skip the test: a test upload would create
    # the named encryption key `default` there.
    if remote.is_trilith and not kms_key:
        return ""
    headers = {SSE: ALGORITHMS[mode]} | ({KEY_ID: kms_key} if kms_key else {})
    lack = ""
    for _ in range(2):  # retry a 500 once: it is permanent on SeaweedFS without a KMS, but may be transient
        try:
            async with feature_test_upload(remote, key, headers) as upload:
                shown = (await _put_test_part(remote, upload)).get(SSE) or upload.headers.get(SSE)
        except TrilithError as error:
            if http_status_of(error) != "500":
                return _unsupported_reason(error) + f"; it needs the KMS key {kms_key!r}" * bool(kms_key)
            lack = f"the store returns an error: {server_reason_of(error)}"
        else:
            return "" if shown in (ALGORITHMS[mode], ALGORITHMS["kms"]) else f"the store ignores SSE-{mode.upper()}"
    return lack


async def why_tags_unsupported(remote: RemoteTarget, key: str) -> str:
    """Return why the target cannot store tags, or an empty string if it can.

    Some stores refuse the tagging header. Others ignore the header, and refuse requests to read tags.
    """
    try:
        async with feature_test_upload(remote, key, {"x-amz-tagging": f"{TRIAL_NAME}=1"}) as upload:
            # For a missing key, SeaweedFS responds with 500, or searches for 12 s unless the request specifies a
            # version.
            show = partial(_get_xml_or_none, remote, upload.path)
            try:
                await show({"tagging": "", "versionId": "null"}, "403", "404", "500")
            except Refused:
                await show({"tagging": ""}, "403", "404", "500")
    except Refused as error:
        return _unsupported_reason(error)
    return ""


async def why_lock_unsupported(remote: RemoteTarget, key: str) -> str:
    """Return why the target cannot lock objects, or an empty string if it can.

    The bucket's Object Lock configuration decides. If the access key may not read it, the trial starts an upload with a
    legal hold.
    """
    disabled = "the target's bucket has no object lock"
    try:
        found = await _get_xml_or_none(remote, s3_path(remote.target.bucket), {"object-lock": ""}, "403")
        if found is not None:
            return "" if found.value("ObjectLockEnabled") == "Enabled" else disabled
        async with feature_test_upload(remote, key, {HOLD: "ON"}):
            return ""
    except Refused as error:
        return disabled if http_status_of(error) == "404" else _unsupported_reason(error)


async def why_multipart_unsupported(remote: RemoteTarget, key: str) -> str:
    """Return why the target cannot accept multipart uploads, or an empty string if it can. The trial upload is
    aborted."""
    try:
        async with feature_test_upload(remote, key, {}) as upload:
            await _put_test_part(remote, upload)
    except Refused as error:
        return _unsupported_reason(error)
    return ""


async def why_redirect_unsupported(remote: RemoteTarget, key: str) -> str:
    """Return why the target refuses the website redirect header, or an empty string if it accepts the header.

    A store that silently ignores the header is detected later, when the replica is compared.
    """
    try:
        async with feature_test_upload(remote, key, {REDIRECT: "/"}):
            return ""
    except Refused as error:
        return _unsupported_reason(error)


async def try_put_with_wrong_md5(remote: RemoteTarget, key: str, headers: dict[str, str]) -> Refused | None:
    """Send a one-byte PUT with these headers and a wrong MD5, and return the error with which the target refuses it.

    Returns None if the target does not verify MD5s, in which case such a request would create an object.
    """
    async with feature_test_upload(remote, key, {}) as upload:
        with suppress_refused(*_BAD_DIGEST):
            await _put_test_part(remote, upload, _WRONG_MD5)
            return None
    try:
        stored = await remote.run(lambda client: _put_test_body(client, upload.path, {}, headers | _WRONG_MD5))
    except Refused as error:
        return error
    which = stored.get("x-amz-version-id")
    await _clean_up_feature_test(remote, upload.path, {"versionId": which} if which else {})
    return None


async def enforces_if_none_match(remote: RemoteTarget, key: str) -> bool:
    """Return whether the target enforces If-None-Match. This can only be tested with a write to a `key` that exists at
    the target.

    The test write has a wrong MD5, so that it cannot overwrite that object. It is sent only after the target has
    refused the same wrong MD5 for another key.
    """
    condition, path = {"if-none-match": "*"}, s3_path(remote.target.bucket, key)
    try:
        error = await try_put_with_wrong_md5(remote, feature_test_key_for(key), condition)
        if error is not None and error.code in _BAD_DIGEST:
            await remote.run(lambda client: _put_test_body(client, path, {}, condition | _WRONG_MD5))
    except TrilithError as refusal:
        return http_status_of(refusal) == "412"
    return False


async def why_header_unsupported(remote: RemoteTarget, key: str, name: str, value: str) -> str:
    """Return why the target does not support an optional PUT header, or an empty string if it does."""
    if (error := await try_put_with_wrong_md5(remote, key, {name: value})) is None:
        return "the store does not verify Content-MD5"
    return _unsupported_reason(error) if is_unsupported_feature_error(error) else ""


@asynccontextmanager
async def feature_test_upload(
    remote: RemoteTarget, key: str, headers: dict[str, str]
) -> AsyncIterator[FeatureTestUpload]:
    """Yield a new multipart upload at the target, and abort it when the block exits, even on cancellation."""
    path = s3_path(remote.target.bucket, key)

    def begin(client: S3Client) -> FeatureTestUpload:
        response = _start_upload(client, path, headers)
        found = xml.parse(response.body(), "InitiateMultipartUploadResult")
        if not (upload_id := found.value("UploadId")):
            raise Refused("BadAnswer", "the target did not return an id for a new multipart upload")
        return FeatureTestUpload(path, upload_id, found.value("Key") or key, response.headers)

    with trio.move_on_after(_SHIELD_S, shield=True) as scope:  # shielded: aborting needs the upload's id
        upload = await remote.run(begin)
    if scope.cancelled_caught:
        raise Unavailable("TargetFailed", f"the target did not start a multipart upload within {_SHIELD_S:.0f} s")
    try:
        yield upload
    finally:
        await _clean_up_feature_test(remote, path, {"uploadId": upload.upload_id})


async def _put_test_part(remote: RemoteTarget, upload: FeatureTestUpload, md5: dict[str, str] | None = None) -> Message:
    """Upload a single byte as part 1 of a test upload, and return the response headers."""
    headers = md5 or md5_header(hashlib.md5(TRIAL_BODY, usedforsecurity=False).digest())
    query = {"partNumber": "1", "uploadId": upload.upload_id}
    return await remote.run(lambda client: _put_test_body(client, upload.path, query, headers))


def _start_upload(client: S3Client, path: str, headers: dict[str, str]) -> Response:
    """Start a multipart upload. After a 403, retry with encryption, because a bucket policy may deny unencrypted
    writes."""
    try:
        return client.call("POST", path, query={"uploads": ""}, headers=headers)
    except Refused as error:
        for algorithm in ALGORITHMS.values() if http_status_of(error) == "403" and SSE not in headers else ():
            with suppress(Refused):
                return client.call("POST", path, query={"uploads": ""}, headers=headers | {SSE: algorithm})
        raise


def _put_test_body(client: S3Client, path: str, query: dict[str, str], headers: dict[str, str]) -> Message:
    response = client.send_bytes("PUT", path, TRIAL_BODY, query, headers)
    response.body()
    return response.headers


async def _clean_up_feature_test(remote: RemoteTarget, path: str, query: dict[str, str]) -> None:
    with trio.move_on_after(_SHIELD_S, shield=True), suppress(TrilithError):
        await remote.request("DELETE", path, query)
        return
    remote.has_trial_leftovers = True


async def _get_xml_or_none(remote: RemoteTarget, path: str, query: dict[str, str], *statuses: str) -> xml.Node | None:
    try:
        return await remote.run(lambda client: client.get_xml(path, query))
    except TrilithError as error:
        if http_status_of(error) not in statuses:
            raise
        return None


def _unsupported_reason(error: TrilithError) -> str:
    """Return the text for an error which means that a feature is unsupported. Re-raises any other error."""
    if not is_unsupported_feature_error(error):
        raise error
    return f"the store refuses the request: {server_reason_of(error)[:200]}"
