"""Compares the versions of a key at the source with its versions in this cluster. Does no I/O.

After an import, a key has the source's versions in the source's order. An import never replaces or deletes a version
that it did not create. It owns only the versions that the import record lists as copies (`copied`). The record
identifies each version by a string, its record id.

The record may be missing, for example on another host. A version then counts as a copy if it has the id, date, size and
ETag of a version at the source. Copies made by earlier releases have new ids and dates, and are recognized by their
size, ETag and position. They get the original ids only if the bucket is deleted in this cluster, and imported again
with `--copy-deleted`. A version that this cluster cannot read never counts as a copy.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from api.migration.importing.listing import Version, Versions

_UNRECORDED_COPY_MARGIN_S = 900
"""The margin in seconds by which a copy of an unversioned object must be newer than its source to count as up to date,
if the import record does not list the copy.

A copy within this margin is made again, because the source may have changed after the copy in a way that a listing does
not show. The margin also covers clock skew.
"""


def source_record_id(version: Version) -> str:
    """Return the string that identifies a source version in the import record. It changes whenever the version changes,
    except for its tags."""
    etag = version.etag if version.listed_etag is None else version.listed_etag
    return f"{version.version_id} {etag} {version.modified}"


def version_id_from_record_id(record_id: str) -> str:
    """Extract the version id from the string that identifies a version in the import record."""
    return record_id.partition(" ")[0]


def copy_record_id(version_id: str, etag: str) -> str:
    """Return the string that identifies a copied version in the import record."""
    return f"{version_id} {etag}"


def lost_features_record_id(copy: str) -> str:
    """Return the name of the import record's entry that lists the features that a copy lacks, one per line. `copy` is
    the copy's record id."""
    return f" lost {copy}"


@dataclass(frozen=True, slots=True)
class VersionDifference:
    """What an import must do for a key: first store the versions in `missing`, then delete those in `stale`.

    `stale` lists earlier copies of versions that the source has deleted, or that have another position in the source's
    version order. `foreign` lists the versions that the import did not create. `conflict` means that the missing
    versions would replace or hide a foreign version, so nothing may be stored. `found` lists the copies that are not
    yet in the import record, as pairs of the copy's and the source's record ids. `deleted` counts the source's
    versions that are not copied again, because somebody has deleted their copies.
    """

    missing: Versions = ()
    stale: Versions = ()
    foreign: Versions = ()
    found: tuple[tuple[str, str], ...] = ()
    conflict: bool = False
    deleted: int = 0


def compare_versions(
    source: Versions, target: Versions, copied: Mapping[str, str], *, versioned: bool
) -> VersionDifference:
    """Compare the versions of one key in both stores, and return what the import must do.

    `copied` maps the record ids of known copies to the record ids of their sources. `versioned` means that the source's
    bucket has or had versioning.
    """
    if not target:
        return VersionDifference(source)
    matched = 0
    by_id = {version.version_id: version for version in source}
    originals = {each: one for each in target if (one := by_id.get(each.version_id)) and _is_exact_copy(one, each)}
    exactly_copied = set(originals.values())
    stale: list[Version] = []
    foreign: list[Version] = []
    found: list[tuple[str, str]] = []
    is_last_foreign = follows_loss = False
    for version in target:
        record_id = copy_record_id(version.version_id, version.etag)
        known = copied.get(record_id)
        if known is None and version in originals:
            known = source_record_id(originals[version])
            found.append((record_id, known))
        wanted = source[matched] if matched < len(source) else None
        is_last_foreign = False
        counts, follows_loss = not version.unreadable, follows_loss or version.unreadable
        if counts and wanted is not None and known == source_record_id(wanted) and wanted.size == version.size:
            matched += 1
        elif (
            counts
            and wanted is not None
            and known is None
            and wanted not in exactly_copied
            and _is_copy_missing_from_record(wanted, version, versioned=versioned)
        ):
            found.append((record_id, source_record_id(wanted)))
            matched += 1
        elif known is not None:
            stale.append(version)
        else:
            foreign.append(version)
            expected = source[matched:] if follows_loss else source[matched : matched + 1]
            is_last_foreign = not any(_has_same_content(one, version) for one in expected)
    missing = source[matched:]
    return VersionDifference(missing, tuple(stale), tuple(foreign), tuple(found), is_last_foreign and bool(missing))


def pair_versions_with_copies(
    source: Versions, target: Versions, difference: VersionDifference
) -> list[tuple[Version, Version]]:
    """Pair each source version that is already copied with its copy."""
    others = {*difference.stale, *difference.foreign}
    copies = [version for version in target if version not in others]
    return list(zip(source[: len(copies)], copies, strict=True))


def has_original_id_and_date(source: Version, copy: Version) -> bool:
    """Return whether a copy has the same version id and date as its original."""
    return source.version_id == copy.version_id and (
        source.modified == copy.modified or source.modified_ms == copy.modified_ms
    )


def _is_exact_copy(source: Version, target: Version) -> bool:
    return _has_same_content(source, target) and has_original_id_and_date(source, target)


def _has_same_content(source: Version | None, target: Version) -> bool:
    return source is not None and (source.marker, source.size, source.etag) == (
        target.marker,
        target.size,
        target.etag,
    )


def _is_copy_missing_from_record(source: Version, target: Version, *, versioned: bool) -> bool:
    if not _has_same_content(source, target):
        return False
    return versioned or source.modified_s <= target.modified_s - _UNRECORDED_COPY_MARGIN_S
