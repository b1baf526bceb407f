"""Compares the metadata of a replica at the target with its source version. The content is not read."""

import time
from contextlib import suppress
from email.errors import HeaderParseError
from email.header import decode_header, make_header
from email.message import Message

from api.client.http import status_of
from api.client.s3 import path_of
from api.client.s3_writes import lasting_lock, lock_in
from api.core.encryption.headers import ALGORITHMS, SSE
from api.protocols.s3.formats.headers import METADATA
from api.protocols.s3.protocol.unsupported_headers import SNOWBALL
from api.steward.replication.abilities import is_unsupported
from api.steward.replication.description import ORIGIN
from api.steward.replication.target import Remote
from cluster.errors import Refused
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Version

_TAG_COUNT = "x-amz-tagging-count"


async def differences(remote: Remote, key: str, version: Version, which: str, shown: Message) -> list[str]:
    """Return the properties (`size` and those in `LOSSES`) in which a replica differs from its source version.

    `which` is the replica's version id, and `shown` is the response to its HEAD. Losses that the operator allows are
    omitted. A replica may have stronger encryption or a stronger lock than its source version.
    """
    losses, mode = remote.target.losses, None if version.encryption is None else version.encryption.mode
    is_equal = {
        "size": shown.get("content-length") in (None, str(version.size)),
        "encryption": mode is None or shown.get(SSE, "") in (ALGORITHMS.get(mode), ALGORITHMS["kms"]),
        "tags": "tags" in losses or await _has_tags(remote, key, version, which, shown),
        "lock": version.lock is None or covers(lock_in(shown), version.lock),
        "headers": not changed_headers(version, shown),
    }
    return [name for name, equal in is_equal.items() if not equal and name not in losses]


def changed_headers(version: Version, shown: Message) -> list[str]:
    """Return the names of a version's headers and user metadata that are missing or different in the replica's
    headers."""
    wanted = {"content-type": version.content_type, **version.headers}
    wanted |= {METADATA + name: value for name, value in version.user_metadata.items()}
    wanted.pop(ORIGIN, None)
    wanted.pop(SNOWBALL, None)
    return [name for name, value in wanted.items() if plain_text(value) != plain_text(shown.get(name, ""))]


async def tags_of(remote: Remote, key: str, which: str) -> dict[str, str] | None:
    """Return the tags of a replica, or None if the target's access key may not read them."""
    query = {"tagging": ""} | remote.version_query(which)
    try:
        found = await remote.run(lambda client: client.document(path_of(remote.target.bucket, key), query))
    except Refused as error:
        if status_of(error) == "403":
            return None
        if is_unsupported(error) or error.code == "NoSuchTagSet":
            return {}
        raise
    tags = [{part.name: part.text for part in tag.children} for one in found.all("TagSet") for tag in one.all("Tag")]
    return {tag.get("Key", ""): tag.get("Value", "") for tag in tags}


async def _has_tags(remote: Remote, key: str, version: Version, which: str, shown: Message) -> bool:
    if not version.tags:
        return shown.get(_TAG_COUNT, "0") == "0"
    if (tags := await tags_of(remote, key, which)) is None:  # in that case S3 also hides the tag count
        return shown.get(_TAG_COUNT) in (None, str(len(version.tags)))
    return tags == version.tags


def covers(present: Lock, wanted: Lock) -> bool:
    """Return whether a replica's lock already satisfies the source version's lock, and so needs no change."""
    if wanted.hold not in (None, bool(present.hold)):
        return False
    there, here = present.retention, lasting_lock(wanted, time.time() * 1000).retention
    if here is None or there is None:
        return here is None
    # Compare in seconds, because some stores drop the milliseconds.
    return there.mode in (here.mode, "COMPLIANCE") and there.until_ms // 1000 >= here.until_ms // 1000


def plain_text(value: str) -> str:
    """Normalize a header value for comparison: decode UTF-8 or RFC 2047 and remove white space, since stores alter
    both."""
    with suppress(HeaderParseError, LookupError, UnicodeError):
        value = str(make_header(decode_header(value))) if "=?" in value else value
    with suppress(UnicodeError):
        value = value.encode("latin-1").decode()
    return "".join(value.split())
