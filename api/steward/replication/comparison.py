"""Compares the metadata of a replica at the target with its source version. The content is not read."""

import time
from contextlib import suppress
from email.errors import HeaderParseError
from email.header import decode_header, make_header
from email.message import Message

from api.client.s3 import s3_path
from api.client.s3_writes import lock_from_headers, unexpired_object_lock
from api.core.encryption.headers import ALGORITHMS, SSE
from api.protocols.s3.formats.headers import METADATA
from api.protocols.s3.protocol.unsupported_headers import SNOWBALL
from api.steward.replication.description import ORIGIN_METADATA_HEADER
from api.steward.replication.feature_trials import is_unsupported_feature_error
from api.steward.replication.target import RemoteTarget
from cluster.errors import Refused
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Version
from trilith._client.http import http_status_of

_TAG_COUNT = "x-amz-tagging-count"


async def find_replica_differences(
    remote: RemoteTarget, key: str, version: Version, version_id: str, replica_headers: Message
) -> list[str]:
    """Return the properties (`size` and those in `DROPPABLE_PROPERTIES`) in which a replica differs from its source
    version.

    `version_id` is the replica's version id, and `replica_headers` is the response to its HEAD. Losses that the
    operator allows are omitted. A replica may have stronger encryption or a stronger lock than its source version.
    """
    losses, mode = remote.target.losses, None if version.encryption is None else version.encryption.mode
    is_equal = {
        "size": replica_headers.get("content-length") in (None, str(version.size)),
        "encryption": mode is None or replica_headers.get(SSE, "") in (ALGORITHMS.get(mode), ALGORITHMS["kms"]),
        "tags": "tags" in losses or await _tags_match(remote, key, version, version_id, replica_headers),
        "lock": version.lock is None or replica_lock_is_sufficient(lock_from_headers(replica_headers), version.lock),
        "headers": not changed_headers(version, replica_headers),
    }
    return [name for name, equal in is_equal.items() if not equal and name not in losses]


def changed_headers(version: Version, replica_headers: Message) -> list[str]:
    """Return the names of a version's headers and user metadata that are missing or different in the replica's
    headers."""
    wanted = {"content-type": version.content_type, **version.headers}
    wanted |= {METADATA + name: value for name, value in version.user_metadata.items()}
    wanted.pop(ORIGIN_METADATA_HEADER, None)
    wanted.pop(SNOWBALL, None)
    return [
        name
        for name, value in wanted.items()
        if normalize_header_value(value) != normalize_header_value(replica_headers.get(name, ""))
    ]


async def read_replica_tags(remote: RemoteTarget, key: str, version_id: str) -> dict[str, str] | None:
    """Return the tags of a replica, or None if the target's access key may not read them."""
    query = {"tagging": ""} | remote.version_query(version_id)
    try:
        found = await remote.run(lambda client: client.get_xml(s3_path(remote.target.bucket, key), query))
    except Refused as error:
        if http_status_of(error) == "403":
            return None
        if is_unsupported_feature_error(error) or error.code == "NoSuchTagSet":
            return {}
        raise
    tags = [{part.name: part.text for part in tag.children} for one in found.all("TagSet") for tag in one.all("Tag")]
    return {tag.get("Key", ""): tag.get("Value", "") for tag in tags}


async def _tags_match(
    remote: RemoteTarget, key: str, version: Version, version_id: str, replica_headers: Message
) -> bool:
    if not version.tags:
        return replica_headers.get(_TAG_COUNT, "0") == "0"
    # If reading the tags is denied, S3 also hides the tag count.
    if (tags := await read_replica_tags(remote, key, version_id)) is None:
        return replica_headers.get(_TAG_COUNT) in (None, str(len(version.tags)))
    return tags == version.tags


def replica_lock_is_sufficient(current: Lock, wanted: Lock) -> bool:
    """Return whether a replica's lock already satisfies the source version's lock, and so needs no change."""
    if wanted.hold not in (None, bool(current.hold)):
        return False
    there, here = current.retention, unexpired_object_lock(wanted, time.time() * 1000).retention
    if here is None or there is None:
        return here is None
    # Compare the retention dates in seconds, because some object stores drop the milliseconds.
    return there.mode in (here.mode, "COMPLIANCE") and there.until_ms // 1000 >= here.until_ms // 1000


def normalize_header_value(value: str) -> str:
    """Normalize a header value for comparison: decode UTF-8 or RFC 2047 and remove white space, since stores alter
    both."""
    with suppress(HeaderParseError, LookupError, UnicodeError):
        value = str(make_header(decode_header(value))) if "=?" in value else value
    with suppress(UnicodeError):
        value = value.encode("latin-1").decode()
    return "".join(value.split())
