"""Object version ids, and the attributes that a copied version keeps from its original in another store. Does no I/O.

| a version that | has the id |
|---|---|
| was written while versioning was not enabled | `null` |
| was written below level 5 | its revision in 16 hex digits |
| was written from level 5 on | those digits, and 16 more that identify its bucket across all clusters |
| an import or replication wrote with `OriginalAttributes` | the original's id, which is called a **given** id |

Only the last two kinds are stored, in a field `stored_id`. No two versions of a key have the same id. The revision
orders the versions of a key, whatever their ids and dates are.
A copy, a rename or a restore from a bucket snapshot creates a new id and date, whereas a backup preserves both.
"""

import re

import msgspec

ORIGINALS_LEVEL = 5

NULL_VERSION_ID = "null"

REVISION_DIGITS = 16

DATE_MS_MAX = 253_402_300_799_999
"""The latest date that a version may have: the end of the year 9999."""

# These characters need no escaping in XML, JSON or a header. Version ids of other stores have 16 to about 100
# characters, and a shorter id is more likely a client's mistake.
_ID = re.compile(r"[\w.~:+/=-]{16,200}", re.ASCII)
_ETAG = re.compile(r"[\w.~:+/=-]{0,128}", re.ASCII)
_REVISION = re.compile(r"[0-9a-f]{16}")


class OriginalAttributes(msgspec.Struct, frozen=True, array_like=True):
    """The id, date and ETag that a new version keeps from its original in another store. An empty id or ETag is
    generated as usual.

    `is_sent_again` marks a replicated version that must become the newest version, even if its key already has that
    version.
    """

    version_id: str
    created_ms: int
    etag: str = ""
    is_sent_again: bool = False

    def invalid(self) -> str | None:
        """Return the reason why the id, ETag or date is invalid, or None if all are valid."""
        if self.version_id and not is_version_id(self.version_id):
            return "a version id is null, or has 16 to 200 letters, digits and characters of _.~:+/=-"
        if not _ETAG.fullmatch(self.etag):
            return "an ETag has up to 128 letters, digits and characters of _.~:+/=-"
        return None if 0 <= self.created_ms <= DATE_MS_MAX else "the date of a version is in the years 1970 to 9999"


def is_version_id(text: str) -> bool:
    """Return whether `text` is a syntactically valid version id."""
    return text == NULL_VERSION_ID or _ID.fullmatch(text) is not None


def version_id(revision: int, null: bool, stored_id: str) -> str:
    """Return the S3 version id of a version: `null`, its stored id, or otherwise its revision in hex."""
    return NULL_VERSION_ID if null else stored_id or f"{revision:016x}"


def revision_from_version_id(text: str) -> int:
    """Return the revision in the first 16 hex digits of a version id, or 0 if the id does not start with such digits.
    The number is meaningless for an id that was copied from another store."""
    return int(text[:REVISION_DIGITS], 16) if _REVISION.match(text) else 0
