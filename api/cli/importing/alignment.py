"""Compares the versions of a key at the source with those in this cluster. Pure.

The result always has the source's versions in their order. What this cluster got from elsewhere is never replaced or
deleted: only versions that an import has copied (`copied`) are its own. Without that record, after a kill or on another
machine, a version with the same size and ETag at the same place counts as copied.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from api.cli.importing.listing import Version, Versions

_MARGIN_S = 900
"""An object without versions that was stored at the source so shortly before the copy may have changed since in what a
listing does not show. It is copied again. Also covers clocks that differ."""


def mark_of_source(version: Version) -> str:
    """What identifies a version at the source; changes with each change except that of tags."""
    return f"{version.version_id} {version.etag} {version.modified}"


def mark_of_copy(version_id: str, etag: str) -> str:
    """What identifies a version in this cluster."""
    return f"{version_id} {etag}"


@dataclass(frozen=True, slots=True)
class Difference:
    """What to do for a key: store `missing`, then delete `stale`, former copies of what the source no longer has.

    `foreign` versions came from elsewhere. With `conflict`, one of them is in the way of `missing`: then nothing may be
    stored. `found` are copies without a record, with what they are a copy of.
    """

    missing: Versions = ()
    stale: Versions = ()
    foreign: Versions = ()
    found: tuple[tuple[str, str], ...] = ()
    conflict: bool = False


def compare(source: Versions, target: Versions, copied: Mapping[str, str], *, versioned: bool) -> Difference:
    """The difference of a key. `copied` maps marks of copies to marks of their sources; `versioned`: as the source's
    bucket is or was."""
    matched = 0
    stale: list[Version] = []
    foreign: list[Version] = []
    found: list[tuple[str, str]] = []
    is_last_foreign = False
    for version in target:
        mark = mark_of_copy(version.version_id, version.etag)
        known = copied.get(mark)
        wanted = source[matched] if matched < len(source) else None
        is_last_foreign = False
        if wanted is not None and known == mark_of_source(wanted):
            matched += 1
        elif wanted is not None and known is None and _is_copy(wanted, version, versioned=versioned):
            found.append((mark, mark_of_source(wanted)))
            matched += 1
        elif known is not None:
            stale.append(version)
        else:
            foreign.append(version)
            is_last_foreign = not _has_same_content(wanted, version)
    missing = source[matched:]
    return Difference(missing, tuple(stale), tuple(foreign), tuple(found), is_last_foreign and bool(missing))


def equal_pairs(source: Versions, target: Versions, difference: Difference) -> list[tuple[Version, Version]]:
    """Each version of the source that has a copy, with that copy; no delete markers."""
    others = {*difference.stale, *difference.foreign}
    copies = [version for version in target if version not in others]
    return [pair for pair in zip(source[: len(copies)], copies, strict=True) if not pair[0].marker]


def _has_same_content(source: Version | None, target: Version) -> bool:
    return source is not None and (source.marker, source.size, source.etag) == (
        target.marker,
        target.size,
        target.etag,
    )


def _is_copy(source: Version, target: Version, *, versioned: bool) -> bool:
    if not _has_same_content(source, target):
        return False
    return versioned or source.modified_s <= target.modified_s - _MARGIN_S
