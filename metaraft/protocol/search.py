"""The filter of an object search, and the code that matches objects against it. Does no I/O."""

import fnmatch
import re
from collections.abc import Mapping

import msgspec

from cluster.limits import KEY_BYTES_MAX

ANY_VALUE = "*"
"""The wildcard that matches every value of a tag or user metadata entry in a search."""

SEARCH_PAIRS_MAX = 32
"""The maximum total number of tags and user metadata entries in one search."""

_RANGE_CHARACTERS_MAX = 1 << 16
"""The maximum total number of characters in the ranges of a pattern, such as `[a-z]`. The limit is needed because the
regular expression compiler visits each character."""

_RANGE = re.compile(r"(?=(.)-(.))", re.DOTALL)


class Filter(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The conditions of an object search. An object must meet all conditions that are set. A member refuses a filter
    with a condition that its release does not support.

    `match` is a shell pattern for the last segment of a key, and `path` is a shell pattern for the entire key.
    `content_type` is a media type such as `image/png` or `image/*`. The bounds of the size and of the date are
    exclusive.
    """

    match: str | None = None
    path: str | None = None
    larger: int | None = None
    smaller: int | None = None
    before_ms: int | None = None
    after_ms: int | None = None
    content_type: str | None = None
    tags: dict[str, str] = {}
    metadata: dict[str, str] = {}

    def invalid(self) -> str | None:
        """Return the reason why this filter is too expensive for a member to evaluate, or None if it is acceptable."""
        if len(self.tags) + len(self.metadata) > SEARCH_PAIRS_MAX:
            return f"a search can filter by at most {SEARCH_PAIRS_MAX} tags and metadata entries"
        for pattern in filter(None, (self.match, self.path)):
            if len(pattern) > KEY_BYTES_MAX:
                return f"a search pattern can have at most {KEY_BYTES_MAX} characters, but this one has {len(pattern)}"
            ranges = _RANGE.findall(pattern.partition("[")[2].rpartition("]")[0])
            if sum(max(0, ord(last) - ord(first)) for first, last in ranges) > _RANGE_CHARACTERS_MAX:
                return (
                    "the character ranges of a search pattern, such as [a-z], can cover at most "
                    f"{_RANGE_CHARACTERS_MAX} characters"
                )
        return None


class FilterMatcher:
    """Tests objects against a search filter."""

    def __init__(self, wanted: Filter) -> None:
        self._wanted = wanted
        # Compile the patterns here, because `fnmatchcase` would cache up to 32,768 client-supplied patterns in memory.
        self._match, self._path = (
            None if pattern is None else re.compile(fnmatch.translate(pattern)).match
            for pattern in (wanted.match, wanted.path)
        )
        self._types = None if wanted.content_type is None else _parse_media_type(wanted.content_type)

    def accepts_key_size_time_and_type(self, key: str, size: int, created_ms: int, content_type: str) -> bool:
        """Return whether an object meets the conditions on its key, size, creation time and content type."""
        wanted = self._wanted
        return (
            (wanted.larger is None or size > wanted.larger)
            and (wanted.smaller is None or size < wanted.smaller)
            and (wanted.before_ms is None or created_ms < wanted.before_ms)
            and (wanted.after_ms is None or created_ms > wanted.after_ms)
            and (self._types is None or _has_all_key_value_pairs(_parse_media_type(content_type), self._types))
            and (self._match is None or self._match(key.rpartition("/")[2]) is not None)
            and (self._path is None or self._path(key) is not None)
        )

    def accepts_tags_and_metadata(self, tags: Mapping[str, str], metadata: Mapping[str, str]) -> bool:
        """Return whether an object meets the conditions on its tags and user metadata."""
        return _has_all_key_value_pairs(tags, self._wanted.tags) and _has_all_key_value_pairs(
            metadata, self._wanted.metadata
        )


def _has_all_key_value_pairs(actual: Mapping[str, str], wanted: Mapping[str, str]) -> bool:
    return all(name in actual and value in (ANY_VALUE, actual[name]) for name, value in wanted.items())


def _parse_media_type(text: str) -> dict[str, str]:
    """Split a content type into its lower-case type and subtype, and drop its parameters. Media types are
    case-insensitive (RFC 9110, 8.3.1)."""
    kind, _, subtype = text.partition(";")[0].strip().lower().partition("/")
    return {"type": kind, "subtype": subtype or ANY_VALUE}
