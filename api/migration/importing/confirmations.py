"""Distinguishes what a client has deleted or changed in this cluster from what an import has not copied yet. Does no
I/O.

Rules:
* The import record lists a copy before the copy is written, so such an entry does not show that the copy has existed.
  A **confirmation** is a second entry, which the import adds after this cluster has acknowledged or listed the copy.
* The import removes the confirmation before it deletes or replaces a copy itself.
* So somebody else has deleted a version that is confirmed but has no copy, and the import does not copy it again.
* A confirmation also holds a digest of the copy's tags. Somebody else has changed the tags that differ from it.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import replace

from api.migration.importing.alignment import VersionDifference, compare_versions, copy_record_id, source_record_id
from api.migration.importing.listing import Version, Versions

COPY_DELETED_OPTION = "--copy-deleted"

DELETED_REASON = (
    f"an earlier import has copied it, and it was deleted in this cluster since; {COPY_DELETED_OPTION} copies it again"
)

CONFIRMATION_PREFIX = " stored "


def confirmation_id(source: str) -> str:
    """Return the name of the import record's entry that confirms a copy. `source` is the original's record id."""
    return CONFIRMATION_PREFIX + source


def tags_digest(tags: str | None) -> str:
    """Return the value of a confirmation for the tags of a listed copy. It is empty if the tags are unknown."""
    return "" if tags is None else hashlib.blake2b(tags.encode(), digest_size=6).hexdigest()


def has_own_tags(original: Version, copy: Version, recorded: Mapping[str, str]) -> bool:
    """Return whether somebody has changed the tags of a copy in this cluster. `recorded` has the key's entries."""
    confirmed = recorded.get(confirmation_id(source_record_id(original)))
    return bool(confirmed) and copy.tags is not None and confirmed != tags_digest(copy.tags)


def compare_without_deleted(
    source: Versions, target: Versions, recorded: Mapping[str, str], *, versioned: bool, copies_deleted: bool
) -> tuple[Versions, VersionDifference]:
    """Compare the versions of one key like `compare_versions`, as if the source lacked those that somebody has deleted
    in this cluster. Return the source's other versions, and the difference. With `copies_deleted`, all versions count.
    """
    difference = compare_versions(source, target, recorded, versioned=versioned)
    if copies_deleted or difference.conflict or not (difference.missing and recorded):
        return source, difference
    present = {recorded.get(copy_record_id(one.version_id, one.etag)) for one in target}
    present |= {original for _, original in difference.found}
    deleted = {
        one
        for one in difference.missing
        if (original := source_record_id(one)) not in present and confirmation_id(original) in recorded
    }
    if not deleted:
        return source, difference
    others = tuple(one for one in source if one not in deleted)
    return others, replace(compare_versions(others, target, recorded, versioned=versioned), deleted=len(deleted))
