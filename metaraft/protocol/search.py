"""The conditions of a search for objects, and what meets them. Pure."""

import fnmatch
import re
from collections.abc import Mapping

import msgspec

from cluster.limits import KEY_BYTES_MAX

ANY = "*"
"""As the value of a tag or of user metadata, it matches every value."""

PAIRS_MAX = 32
"""Tags and user metadata in one search."""

_RANGE_CHARACTERS_MAX = 1 << 16
"""Characters in all ranges of a pattern, such as `[a-z]`. The compiler of regular expressions visits each of them."""

_RANGE = re.compile(r"(?=(.)-(.))", re.DOTALL)


class Filter(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """An object must meet all conditions that are set. A member refuses a filter with a condition that it lacks.

    `match` and `path` are shell patterns for the last part of a key and for the whole key. `content_type` is a media
    type such as `image/png` or `image/*`. The bounds of the size and of the date are exclusive.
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
        """Why this filter is too costly for a member, or None."""
        if len(self.tags) + len(self.metadata) > PAIRS_MAX:
            return f"a search names at most {PAIRS_MAX} tags and entries of metadata"
        for pattern in filter(None, (self.match, self.path)):
            if len(pattern) > KEY_BYTES_MAX:
                return f"a pattern has at most {KEY_BYTES_MAX} characters, not {len(pattern)}"
            ranges = _RANGE.findall(pattern.partition("[")[2].rpartition("]")[0])
            if sum(max(0, ord(last) - ord(first)) for first, last in ranges) > _RANGE_CHARACTERS_MAX:
                return f"the ranges of a pattern cover at most {_RANGE_CHARACTERS_MAX} characters"
        return None


class Matcher:
    """Applies a filter."""

    def __init__(self, wanted: Filter) -> None:
        self._wanted = wanted
        # `fnmatchcase` would keep 32,768 patterns of clients in memory.
        self._match, self._path = (
            None if pattern is None else re.compile(fnmatch.translate(pattern)).match
            for pattern in (wanted.match, wanted.path)
        )
        self._types = None if wanted.content_type is None else _media_type(wanted.content_type)

    def accepts_entry(self, key: str, size: int, created_ms: int, content_type: str) -> bool:
        """Whether an object meets the conditions on what every listing shows."""
        wanted = self._wanted
        return (
            (wanted.larger is None or size > wanted.larger)
            and (wanted.smaller is None or size < wanted.smaller)
            and (wanted.before_ms is None or created_ms < wanted.before_ms)
            and (wanted.after_ms is None or created_ms > wanted.after_ms)
            and (self._types is None or _has_all(_media_type(content_type), self._types))
            and (self._match is None or self._match(key.rpartition("/")[2]) is not None)
            and (self._path is None or self._path(key) is not None)
        )

    def accepts_attributes(self, tags: Mapping[str, str], metadata: Mapping[str, str]) -> bool:
        """Whether an object meets the other conditions."""
        return _has_all(tags, self._wanted.tags) and _has_all(metadata, self._wanted.metadata)


def _has_all(present: Mapping[str, str], wanted: Mapping[str, str]) -> bool:
    return all(name in present and value in (ANY, present[name]) for name, value in wanted.items())


def _media_type(text: str) -> dict[str, str]:
    """The parts of a content type without its parameters. Their letter case has no meaning (RFC 9110, 8.3.1)."""
    kind, _, subtype = text.partition(";")[0].strip().lower().partition("/")
    return {"type": kind, "subtype": subtype or ANY}
