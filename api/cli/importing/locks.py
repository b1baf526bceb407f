"""Copies the retention and legal holds of versions. An import never shortens a retention and never lifts a hold."""

import time
from collections.abc import Iterator, Mapping

from api.cli.importing.listing import Version
from api.client.http import status_of
from api.client.s3 import S3Client, path_of
from api.http.timestamps import parse_iso_ms
from api.s3.formats.locks import BYPASS, HOLD, MODE, UNTIL, write_hold, write_retention
from cluster.errors import Corrupt, Refused
from metaraft.protocol.locks import Lock, Retention

_LEFT_MS_MIN = 60_000
"""A retention with less time left is not copied, because it could end before its request arrives (chosen)."""


def lock_in(headers: Mapping[str, str]) -> Lock:
    """What still protects a version, by the headers of a GET or HEAD. Raises Corrupt (BadAnswer)."""
    hold = True if headers.get(HOLD, "").upper() == "ON" else None
    mode, until_ms = headers.get(MODE, "").upper(), parse_iso_ms(headers.get(UNTIL, ""))
    if not mode:
        return Lock(None, hold)
    if mode not in ("GOVERNANCE", "COMPLIANCE") or until_ms is None:
        raise Corrupt("BadAnswer", f"the retention {mode[:40]!r} until {headers.get(UNTIL, '')[:40]!r} cannot be read")
    if until_ms < time.time() * 1000 + _LEFT_MS_MIN:
        return Lock(None, hold)
    return Lock(Retention("GOVERNANCE" if mode == "GOVERNANCE" else "COMPLIANCE", until_ms), hold)


def hidden_parts(source: S3Client, bucket: str, version: Version) -> Iterator[str]:
    """A line for each part of a lock that the source's key may not read. A GET leaves that part out without an error,
    as if the version had none."""
    for name, what in (("retention", "retention"), ("legal-hold", "legal holds")):
        try:
            source.call("GET", path_of(bucket, version.key), query={"versionId": version.version_id, name: ""}).body()
        except (Refused, Corrupt) as error:
            if status_of(error) == "403":
                yield f"{bucket}: {what} of objects, which the source refuses to show"


def copy_lock(source: S3Client, target: S3Client, bucket: str, original: Version, copy: Version) -> bool:
    """Give an earlier copy the protection that its source has gained, and return whether it lacked some. Raises the
    errors of both stores."""
    path, here = path_of(bucket, original.key), {"versionId": copy.version_id}
    wanted, present = _read(source, path, original), _read(target, path, copy)
    documents, headers = {}, {}
    if wanted.hold and not present.hold:
        documents["legal-hold"] = write_hold(hold=True)
    if wanted.retention is not None and not _covers(present.retention, wanted.retention):
        until_ms = max(wanted.retention.until_ms, present.retention.until_ms if present.retention else 0)
        is_strict = "COMPLIANCE" in (wanted.retention.mode, present.retention and present.retention.mode)
        documents["retention"] = write_retention(Retention("COMPLIANCE" if is_strict else "GOVERNANCE", until_ms))
        # Only the change to COMPLIANCE gets a bypass, which could shorten a retention that the key may not read.
        if is_strict and present.retention is not None:
            headers[BYPASS] = "true"
    for name, document in documents.items():
        target.send("PUT", path, document, here | {name: ""}, headers).body()
    return bool(documents)


def _covers(present: Retention | None, wanted: Retention) -> bool:
    return present is not None and present.until_ms >= wanted.until_ms and present.mode in (wanted.mode, "COMPLIANCE")


def _read(client: S3Client, path: str, version: Version) -> Lock:
    response = client.call("HEAD", path, query={"versionId": version.version_id})
    response.body()
    return lock_in({name.lower(): value for name, value in response.headers.items()})
