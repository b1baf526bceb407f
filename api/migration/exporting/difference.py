"""Decides which versions of one key an export must send, replace or remove. Does no I/O.

In MinIO and Trilith, a copy has the id and the date of its original. In any other store, copies are identified as in an
import: by the record of earlier runs, or else by their content and position.

MinIO accepts only UUIDs as ids, so it shows one of Trilith's ids with dashes, and an id in any other format gets a new
UUID. MinIO also sorts versions by date, so a version that is dated before its predecessor gets a later date.
"""

import hashlib
import re
import uuid
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import takewhile
from typing import Literal, NamedTuple

from api.migration.exporting.stores import TargetKind
from api.migration.importing.alignment import (
    compare_versions,
    copy_record_id,
    lost_features_record_id,
    pair_versions_with_copies,
    source_record_id,
)
from api.migration.importing.listing import CUSTOMER_KEY, NULL, Version, Versions

UNENCRYPTED = "the encryption of objects, as --unencrypted allows"
"""The line in the export's report for a copy that the target stores unencrypted. The export's record of copied versions
stores this text, and later exports compare it."""

type Placement = Literal["versions", "replace", "append"]
"""How a bucket's objects are stored at the target.

* `versions`: both buckets have versioning, so the target gets every version.
* `replace`: the target gets the current objects, and a write replaces the previous object.
* `append`: the target gets the current objects, and keeps the previous ones, because only its bucket has versioning.
"""

_HEX_ID = re.compile(r"[0-9a-f]{32}")


class CopyIdentity(NamedTuple):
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
    * `omitted` lists the older versions and the delete markers, if the target gets only the current objects.
    """

    missing: Mapping[Version, CopyIdentity]
    pairs: list[tuple[Version, Version]]
    replaced: Mapping[str, Version]
    surplus: Versions
    withheld: Versions
    omitted: Versions


def to_minio_version_id(version_id: str) -> str:
    """Convert a version id to a UUID, the only format that MinIO accepts. MinIO also finds a UUID by its digits without
    dashes."""
    digits = version_id.replace("-", "")
    if not _HEX_ID.fullmatch(digits):
        digits = hashlib.sha256(version_id.encode()).hexdigest()[:32]
    return NULL if version_id == NULL else str(uuid.UUID(digits))


def has_same_id_and_date(version: Version, copy: Version) -> bool:
    """Return whether a copy has the same version id (ignoring dashes) and the same date as its original."""
    is_same_id = version.version_id.replace("-", "") == copy.version_id.replace("-", "")
    return is_same_id and _copy_has_date(copy, version.modified_ms or 0)


def compare_key_versions(
    source: Versions, target: Versions, copied: Mapping[str, str], kind: TargetKind, placement: Placement
) -> KeyDifference:
    """Compare the versions of one key in this cluster (`source`) with those at the target.

    `copied` contains the key's entries in the record of earlier exports.
    """
    omitted: Versions = ()
    candidates = target
    if placement != "versions":
        count = len(source) - (bool(source) and not source[-1].marker)
        omitted, source, candidates = source[:count], source[count:], target[-1:]
    withheld = tuple(one for one in source if one.encryption == CUSTOMER_KEY)
    source = tuple(one for one in source if one.encryption != CUSTOMER_KEY)
    wanted = _assign_copy_identities(source, kind, placement)
    if kind == "plain":
        aligned = compare_versions(source, candidates, copied, versioned=True)
        pairs = _prefer_current_marker(pair_versions_with_copies(source, candidates, aligned), source, target, copied)
    else:
        pairs = _pair_versions_with_copies(wanted, target, copied, can_insert=kind == "minio")
    originals, copies = {version for version, _ in pairs}, {copy for _, copy in pairs}
    missing = {version: identity for version, identity in wanted.items() if version not in originals}
    needed = {identity.version_id for identity in missing.values()} - {""}
    replaced = {one.version_id: one for one in target if one not in copies and one.version_id in needed}
    surplus = tuple(one for one in target if one not in copies and one.version_id not in replaced)
    return KeyDifference(missing, pairs, replaced, surplus, withheld, omitted)


def _prefer_current_marker(
    pairs: list[tuple[Version, Version]], source: Versions, target: Versions, copied: Mapping[str, str]
) -> list[tuple[Version, Version]]:
    """Pair this cluster's current delete marker with the target's, if an export has sent that marker.

    An older marker is then removed instead of the current one. After the removal of a current marker, SeaweedFS serves
    the deleted object again, even if it has another marker.
    """
    is_deleted = bool(pairs) and pairs[-1][0] == source[-1] and source[-1].marker and target[-1].marker
    if is_deleted and copy_record_id(target[-1].version_id, target[-1].etag) in copied:
        return [*pairs[:-1], (source[-1], target[-1])]
    return pairs


def _assign_copy_identities(source: Versions, kind: TargetKind, placement: Placement) -> dict[Version, CopyIdentity]:
    """Return the id and date that the copy of each version should get. The id is empty if the target assigns it."""
    found: dict[Version, CopyIdentity] = {}
    last = CopyIdentity("", 0)
    for version in source:
        date_ms = version.modified_ms or 0
        if kind == "plain":
            last = CopyIdentity(NULL if placement == "replace" else "", date_ms)
        elif kind == "trilith":
            last = CopyIdentity(version.version_id, date_ms)
        elif date_ms == last.date_ms:
            last = CopyIdentity(to_minio_version_id(version.version_id), date_ms, last.nanoseconds + 1)
        else:  # an imported or replicated version may have an earlier date than its predecessor
            last = CopyIdentity(to_minio_version_id(version.version_id), max(date_ms, last.date_ms + 1))
        found[version] = last
    return found


def _pair_versions_with_copies(
    wanted: Mapping[Version, CopyIdentity], target: Versions, copied: Mapping[str, str], *, can_insert: bool
) -> list[tuple[Version, Version]]:
    """Pair versions with their existing copies, stopping at the first copy that is out of order. `can_insert` means
    that the target can insert a version below newer versions."""
    by_id = {one.version_id: one for one in target}
    copies = {
        version: copy
        for version, identity in wanted.items()
        if (copy := by_id.get(identity.version_id)) and _is_copy_of_version(version, identity, copy, copied)
    }
    found = set(copies.values())
    in_order = zip(copies if can_insert else wanted, (one for one in target if one in found), strict=False)
    return list(takewhile(lambda pair: copies.get(pair[0]) == pair[1], in_order))


def _is_copy_of_version(version: Version, identity: CopyIdentity, copy: Version, copied: Mapping[str, str]) -> bool:
    record_id = copy_record_id(copy.version_id, copy.etag)
    if copy.unreadable or (copy.marker, copy.size) != (version.marker, version.size):
        return False
    if not _copy_has_date(copy, identity.date_ms):
        return False
    if (
        version.encryption
        and copy.encryption == ""
        and UNENCRYPTED not in copied.get(lost_features_record_id(record_id), "")
    ):
        return False  # this cluster has encrypted the version in place since it was copied
    return copy.etag == version.etag or copied.get(record_id) == source_record_id(version)


def _copy_has_date(copy: Version, date_ms: int) -> bool:
    """Return whether a copy has the given date.

    A version that MinIO does not list is known only from a HEAD request, which returns whole seconds, and no date for a
    delete marker.
    """
    return copy.modified_ms in (date_ms, None) or (
        copy.modified.endswith("GMT") and copy.modified_ms == date_ms // 1000 * 1000
    )
