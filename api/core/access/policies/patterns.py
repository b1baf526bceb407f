"""Compiles and matches the strings of a policy, which may contain wildcards and variables.

`*` matches any characters, and `?` matches exactly one. `${aws:username}` stands for the value of that condition key,
`${aws:username, 'x'}` for x if the request has no value, and `${*}`, `${?}` and `${$}` for the character itself. The
value of a variable is plain text: wildcards in it match only themselves. A variable without a value matches nothing.

Matching never backtracks: the text between two `*` is searched for once, from left to right. Text with `?` is searched
for at all positions simultaneously, using integers with one bit for each position.

Source: IAM User Guide, 'IAM policy elements: Variables and tags'.
"""

import re
from collections.abc import Iterable, Mapping
from enum import Enum
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

from api.core.access.policies.faults import PolicyFault, format_json_value

type Context = Mapping[str, str | tuple[str, ...]]
"""The values of a request's condition keys, keyed by lower-case name. A multivalued key has a tuple of values."""


class Wildcard(Enum):
    """A wildcard character in a pattern."""

    ONE = "?"
    MANY = "*"


class Variable(NamedTuple):
    """A policy variable: a lower-case condition key, and the default to use if the request has no value for the key."""

    key: str
    default: str | None


type Token = str | Wildcard | Variable

_SPECIAL = re.compile(r"\$\{([^}]*)\}|\$\{|[*?]")
_VARIABLE = re.compile(r"((?:\S*:)?[^,'\s]+)(?:,\s*'([^']*)')?")


def tokenize_pattern(text: str, *, wildcards: bool = True, variables: bool = True) -> tuple[Token, ...]:
    """Split a pattern into text, wildcards and variables. Raises PolicyFault for a malformed variable."""
    found: list[Token] = []
    end = 0
    for match in _SPECIAL.finditer(text):
        special = match.group()
        if not (variables if special.startswith("$") else wildcards):
            continue
        found += [text[end : match.start()], _parse_wildcard_or_variable(special, match.group(1))]
        end = match.end()
    return _merge_text_tokens((*found, text[end:]))


def _merge_text_tokens(parts: Iterable[Token]) -> tuple[Token, ...]:
    """Merge adjacent text tokens, and drop empty ones."""
    joined: list[Token] = []
    for part in parts:
        if isinstance(part, str) and joined and isinstance(joined[-1], str):
            joined[-1] += part
        elif part != "":
            joined.append(part)
    return tuple(joined)


def _parse_wildcard_or_variable(special: str, inner: str | None) -> Token:
    if special in ("*", "?"):
        return Wildcard(special)
    if inner is not None and inner in ("*", "?", "$"):
        return inner
    variable = _VARIABLE.fullmatch(inner or "")
    if variable is None:
        raise PolicyFault(
            f"{format_json_value(special)} is not a variable; write ${{KEY}} or ${{KEY, 'DEFAULT'}}, and ${{$}} for $"
        )
    key, default = variable.groups()
    return Variable(key.lower(), default)


class _PatternSegment:
    """The part of a pattern between two `*`. In `parts`, None represents a `?`."""

    __slots__ = ("_characters", "_text", "length")

    def __init__(self, parts: list[str | None]) -> None:
        self._text = None if None in parts else "".join(part or "" for part in parts)
        if self._text is not None:
            self.length = len(self._text)
            return
        characters = [character for part in parts for character in (part or (None,))]
        self.length = len(characters)
        self._characters = [(at, character) for at, character in enumerate(characters) if character is not None]

    def matches_at(self, text: str, start: int) -> bool:
        if self._text is not None:
            return text.startswith(self._text, start)
        return start + self.length <= len(text) and all(text[start + at] == wanted for at, wanted in self._characters)

    def find_end_of_first_match(self, text: str, start: int, stop: int) -> int:
        """Return the index after the segment's first occurrence in text[start:stop], or -1 if it does not occur."""
        if self._text is not None:
            at = text.find(self._text, start, stop)
            return at if at < 0 else at + self.length
        # Bit i of `found` is set if this segment of the pattern may start at index i of the text.
        found, positions = -1 << start, _character_positions(text)
        for at, wanted in self._characters:
            found &= positions.get(wanted, 0) >> at
            if not found:
                return -1
        end = (found & -found).bit_length() - 1 + self.length
        return end if end <= stop else -1


@lru_cache(maxsize=16)
def _character_positions(text: str) -> dict[str, int]:
    """Return a bit mask for each character of a text, in which bit i is set if the character occurs at index i."""
    found: dict[str, int] = {}
    for at, character in enumerate(text):
        found[character] = found.get(character, 0) | 1 << at
    return found


class Glob:
    """A compiled wildcard pattern without variables."""

    __slots__ = ("_first", "_last", "_middle")

    def __init__(self, parts: Iterable[str | Wildcard]) -> None:
        segments: list[list[str | None]] = [[]]
        for part in parts:
            if part is Wildcard.MANY:
                segments.append([])
            else:
                segments[-1].append(None if isinstance(part, Wildcard) else part)
        self._first = _PatternSegment(segments[0])
        self._last = _PatternSegment(segments[-1]) if len(segments) > 1 else None
        self._middle = tuple(_PatternSegment(segment) for segment in segments[1:-1] if segment)

    def matches(self, text: str) -> bool:
        if self._last is None:
            return len(text) == self._first.length and self._first.matches_at(text, 0)
        at, stop = self._first.length, len(text) - self._last.length
        if at > stop or not self._first.matches_at(text, 0) or not self._last.matches_at(text, stop):
            return False
        for segment in self._middle:
            at = segment.find_end_of_first_match(text, at, stop)
            if at < 0:
                return False
        return True


class PatternSet:
    """A set of patterns, any of which may match. Plain text and prefixes, which most policies use, are matched without
    a search."""

    __slots__ = ("_exact", "_globs", "_patterns", "_prefixes", "_variable", "variables")

    def __init__(self, patterns: Iterable[tuple[Token, ...]]) -> None:
        exact, prefixes, globs, variable = set(), [], [], []
        self._patterns = tuple(patterns)
        for pattern in self._patterns:
            match pattern:
                case ():
                    exact.add("")
                case (str() as text,):
                    exact.add(text)
                case (Wildcard.MANY,):
                    prefixes.append("")
                case (str() as text, Wildcard.MANY):
                    prefixes.append(text)
                case _ if any(isinstance(token, Variable) for token in pattern):
                    variable.append(pattern)
                case _:
                    globs.append(Glob(token for token in pattern if not isinstance(token, Variable)))
        self._exact, self._prefixes = frozenset(exact), tuple(prefixes)
        self._globs, self._variable = tuple(globs), tuple(variable)
        self.variables = frozenset(part for pattern in variable for part in pattern if isinstance(part, Variable))

    def matches(self, text: str, context: Context) -> bool:
        """Return whether any pattern matches the entire text."""
        if text in self._exact or text.startswith(self._prefixes):
            return True
        if self._globs and any(glob.matches(text) for glob in self._globs):
            return True
        return bool(self._variable) and any(
            _matches_with_variables(pattern, text, context) for pattern in self._variable
        )

    def may_match_prefix(self, start: str, context: Context | None) -> bool:
        """Return whether some pattern may match a text that begins with `start`. A False result is certain; a True
        result is not. Without a `context`, a variable may have any value."""
        return any(_pattern_may_match_prefix(pattern, start, context) for pattern in self._patterns)


def _pattern_may_match_prefix(pattern: tuple[Token, ...], start: str, context: Context | None) -> bool:
    """Return whether a pattern may match a text that begins with `start`, judging only by the pattern's text before its
    first wildcard."""
    head = ""
    for token in pattern:
        if isinstance(token, Wildcard) or (context is None and isinstance(token, Variable)):
            return head.startswith(start) or start.startswith(head)
        text = (context or {}).get(token.key, token.default) if isinstance(token, Variable) else token
        if not isinstance(text, str):
            return False
        head += text
    return head.startswith(start)


def _matches_with_variables(pattern: tuple[Token, ...], text: str, context: Context) -> bool:
    """Return whether a pattern with variables matches the text."""
    if isinstance(start := pattern[0], str) and not text.startswith(start):
        return False  # fast path: most patterns of a policy already fail on their leading text
    parts: list[str | Wildcard] = []
    for token in pattern:
        if isinstance(token, Variable):
            value = context.get(token.key, token.default)
            if not isinstance(value, str):
                return False
            parts.append(value)
        else:
            parts.append(token)
    return Glob(parts).matches(text)


class ArnPatterns:
    """A set of ARN patterns, any of which may match. Each of the six components of an ARN is matched separately."""

    __slots__ = ("_patterns", "variables")

    def __init__(self, arns: Iterable[Iterable[tuple[Token, ...]]]) -> None:
        self._patterns = tuple(tuple(PatternSet([part]) for part in arn) for arn in arns)
        self.variables = frozenset[Variable]().union(*(part.variables for arn in self._patterns for part in arn))

    def matches(self, text: str, context: Context) -> bool:
        """Return whether any pattern matches all components of an ARN."""
        parts = text.split(":", 5)
        return len(parts) == 6 and any(
            all(pattern.matches(part, context) for pattern, part in zip(arn, parts, strict=True))
            for arn in self._patterns
        )

    def may_match_prefix(self, start: str, context: Context | None) -> bool:
        """Return whether some pattern may match an ARN that begins with `start`, which must end inside the ARN's last
        component."""
        return any(arn[5].may_match_prefix(start.split(":", 5)[5], context) for arn in self._patterns)


def split_arn(text: str) -> list[str]:
    """Split an ARN pattern into its six components, ignoring colons inside variables. Raises PolicyFault if it is not
    an ARN."""
    colons = [match.start() for match in re.finditer(r"\$\{[^}]*\}|:", text) if match.group() == ":"][:5]
    if len(colons) < 5 or not text.startswith("arn:"):
        raise PolicyFault(
            f"{format_json_value(text)} is not an ARN of the form arn:PARTITION:SERVICE:REGION:ACCOUNT:RESOURCE"
        )
    edges = [-1, *colons, len(text)]
    return [text[start + 1 : end] for start, end in pairwise(edges)]
