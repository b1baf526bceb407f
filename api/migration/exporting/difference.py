"""Decides which versions of one key an export must send, replace or remove. Does no I/O.

In MinIO and Trilith, a copy has the id and the date of its original. In any other store, copies are identified as in an
import: by the record of earlier runs, or else by their content and position.
"""

import hashlib
import re
import uuid
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import takewhile
from typing import NamedTuple

from api.migration.exporting.stores import Kind
from api.migration.importing.alignment import compare, equal_pairs, mark_of_copy, mark_of_losses, mark_of_source
from api.migration.importing.listing import CUSTOMER_KEY, NULL, Version, Versions

UNENCRYPTED = "the encryption of objects, as --unencrypted allows"
"""The report entry for a copy that the target stores unencrypted. The record stores this text, and later runs compare
it."""

_HEX_ID = re.compile(r"[0-9a-f]{32}")


class Identity(NamedTuple):
    """The version id and date that a copy gets at the target. `nanoseconds` orders versions that have the same
    millisecond in MinIO."""

    version_id: str
    date_ms: int
    nanoseconds: int = 0


@dataclass(frozen=True, slots=True)
class KeyDifference:
    """How the versions of one key differ between this cluster and the target.

    * `missing` lists the versions to send, oldest first.
    * `pairs` lists each version that is already at the target, together with its copy.
    * `replaced` contains the target's versions whose ids are needed for the missing versions, keyed by id.
    * `surplus` lists the target's remaining versions.
    * `withheld` lists the SSE-C versions, which only their clients can decrypt.
    * `is_conflict` means that a write would destroy a newer object that exists only at the target.
    """

    missing: Mapping[Version, Identity]
    pairs: list[tuple[Version, Version]]
    replaced: Mapping[str, Version]
    surplus: Versions
    withheld: Versions
    is_conflict: bool


def minio_id(version_id: str) -> str:
    """Convert a version id to a UUID, the only format that MinIO accepts. MinIO also finds a UUID by its digits without
    dashes."""
    digits = version_id.replace("-", "")
    if not _HEX_ID.fullmatch(digits):
        digits = hashlib.sha256(version_id.encode()).hexdigest()[:32]
    return NULL if version_id == NULL else str(uuid.UUID(digits))


def has_identity(version: Version, copy: Version) -> bool:
    """Return whether a copy has the same version id (ignoring dashes) and the same date as its original."""
    is_same_id = version.version_id.replace("-", "") == copy.version_id.replace("-", "")
    return is_same_id and _has_date(copy, version.modified_ms or 0)


def differ(
    source: Versions, target: Versions, copied: Mapping[str, str], kind: Kind, *, versioned: bool
) -> KeyDifference:
    """Compare the versions of one key in this cluster (`source`) with those at the target.

    `copied` contains the record's entries for the key. `versioned` means that the bucket in this cluster has or had
    versioning.
    """
    withheld = tuple(one for one in source if one.encryption == CUSTOMER_KEY)
    source = tuple(one for one in source if one.encryption != CUSTOMER_KEY)
    wanted = _identities(source, kind, versioned=versioned)
    if kind == "plain":
        pairs = equal_pairs(source, target, compare(source, target, copied, versioned=versioned))
    else:
        pairs = _exact_pairs(wanted, target, copied, inserts=kind == "minio")
    originals, copies = {version for version, _ in pairs}, {copy for _, copy in pairs}
    missing = {version: identity for version, identity in wanted.items() if version not in originals}
    needed = {identity.version_id: identity for identity in missing.values()}
    replaced = {one.version_id: one for one in target if one not in copies and one.version_id in needed}
    is_conflict = any(
        (one.modified_ms or 0) > needed[NULL].date_ms and mark_of_copy(NULL, one.etag) not in copied and not one.marker
        for one in replaced.values()
        if one.version_id == NULL and all(one.etag != version.etag for version in missing)
    )
    surplus = tuple(one for one in target if one not in copies and one.version_id not in replaced)
    return KeyDifference(missing, pairs, replaced, surplus, withheld, is_conflict)


def _identities(source: Versions, kind: Kind, *, versioned: bool) -> dict[Version, Identity]:
    """Return the id and date that the copy of each version should get. The id is empty for a versioned bucket in a
    generic S3 store, because such a store assigns ids itself."""
    found: dict[Version, Identity] = {}
    last = Identity("", 0)
    for version in source:
        date_ms = version.modified_ms or 0
        if kind != "minio":
            last = Identity("" if kind == "plain" and versioned else version.version_id, date_ms)
        elif date_ms == last.date_ms:
            last = Identity(minio_id(version.version_id), date_ms, last.nanoseconds + 1)
        else:  # an imported or replicated version may have an earlier date than its predecessor
            last = Identity(minio_id(version.version_id), max(date_ms, last.date_ms + 1))
        found[version] = last
    return found


def _exact_pairs(
    wanted: Mapping[Version, Identity], target: Versions, copied: Mapping[str, str], *, inserts: bool
) -> list[tuple[Version, Version]]:
    """Pair versions with their existing copies, stopping at the first copy that is out of order. `inserts` means that
    the target can insert a version below newer versions."""
    by_id = {one.version_id: one for one in target}
    copies = {
        version: copy
        for version, identity in wanted.items()
        if (copy := by_id.get(identity.version_id)) and _is_copy(version, identity, copy, copied)
    }
    found = set(copies.values())
    in_order = zip(copies if inserts else wanted, (one for one in target if one in found), strict=False)
    return list(takewhile(lambda pair: copies.get(pair[0]) == pair[1], in_order))


def _is_copy(version: Version, identity: Identity, copy: Version, copied: Mapping[str, str]) -> bool:
    mark = mark_of_copy(copy.version_id, copy.etag)
    if copy.unreadable or (copy.marker, copy.size) != (version.marker, version.size):
        return False
    if not _has_date(copy, identity.date_ms):
        return False
    if version.encryption and copy.encryption == "" and UNENCRYPTED not in copied.get(mark_of_losses(mark), ""):
        return False  # this cluster has encrypted the version in place since it was copied
    return copy.etag == version.etag or copied.get(mark) == mark_of_source(version)


def _has_date(copy: Version, date_ms: int) -> bool:
    """Return whether a copy has the given date.

    A version that MinIO does not list is known only from a HEAD request, which returns whole seconds, and no date for a
    delete marker.
    """
    return copy.modified_ms in (date_ms, None) or (
        copy.modified.endswith("GMT") and copy.modified_ms == date_ms // 1000 * 1000
    )
