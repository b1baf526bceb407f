"""The filter of an object search, and the code that matches objects against it. Does no I/O."""

import fnmatch
import re
import unicodedata
from collections.abc import Iterator, Mapping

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
_ACCENTS = re.compile("[\u0300-\u036f]")


class Filter(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The conditions of an object search. An object must meet all conditions that are set. A member refuses a filter
    with a condition that its release does not support.

    `match` is a shell pattern for the last segment of a key, and `path` is a shell pattern for the entire key.
    `content_type` is a media type such as `image/png` or `image/*`. The bounds of the size and of the date are
    exclusive. `contains` is a text for `NameMatcher`.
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
    contains: str | None = None

    def invalid(self) -> str | None:
        """Return the reason why this filter is too expensive for a member to evaluate, or None if it is acceptable."""
        if len(self.tags) + len(self.metadata) > SEARCH_PAIRS_MAX:
            return f"a search can filter by at most {SEARCH_PAIRS_MAX} tags and metadata entries"
        if len(fold_name(self.contains or "")) > KEY_BYTES_MAX:
            return f"a search text can have at most {KEY_BYTES_MAX} characters"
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


def fold_name(text: str) -> str:
    """Return a text without its letter case, its accents and the differences between Unicode's normalization forms."""
    if text.isascii():
        return text.lower()
    return _ACCENTS.sub("", unicodedata.normalize("NFKD", unicodedata.normalize("NFKD", text).casefold()))


class NameMatcher:
    """Tests whether the name of an object or a folder contains all words of a text, as compared by `fold_name`.

    Spaces and `*` separate the words, and all other characters stand for themselves. The name is the last segment of a
    key. If the text has a slash, it is the entire key.
    """

    def __init__(self, text: str) -> None:
        self._words = frozenset(fold_name(text).replace("*", " ").split())
        self._is_path = "/" in text

    def accepts(self, key: str) -> bool:
        """Return whether the name of a key has all words."""
        name = fold_name(key if self._is_path else key.removesuffix("/").rpartition("/")[2])
        return all(word in name for word in self._words)

    def folders(self, key: str, previous: str) -> Iterator[str]:
        """Yield the matching folders of a key that do not also contain the key or prefix `previous`."""
        end = len(key)
        while (end := key.rfind("/", 0, end)) >= 0 and not previous.startswith(folder := key[: end + 1]):
            if self.accepts(folder):
                yield folder


class FilterMatcher:
    """Tests objects against a search filter."""

    def __init__(self, wanted: Filter) -> None:
        self._wanted = wanted
        # Compile the patterns here, because `fnmatchcase` would cache up to 32,768 client-supplied patterns in memory.
        self._match, self._path = (
            None if pattern is None else re.compile(fnmatch.translate(pattern)).match
            for pattern in (wanted.match, wanted.path)
        )
        self.names = None if wanted.contains is None else NameMatcher(wanted.contains)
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
            and (self.names is None or self.names.accepts(key))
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
