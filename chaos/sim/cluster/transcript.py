"""The transcript of a seed: events with their time and actor, in the terms of the Raft paper. Lines are formatted only
when they are read."""

import re
from collections import deque
from collections.abc import Callable

import msgspec

from metaraft.raft.messages import AppendEntries, AppendResponse, PreVote, PreVoteResponse, RequestVote, VoteResponse

EVENTS_KEPT = 150
"""The number of recent events that are kept to be printed after a violation. They cover a few virtual seconds."""

_LONG_STRING_TAIL = re.compile(r"(?<=[^']{40})[^']{20,}'")
"""Matches the tail of a long quoted string or bytes value, which is omitted from the transcript."""

type Line = tuple[float, str, str, tuple[object, ...]]


class Transcript:
    """A buffer of the most recent events of a simulation. `echo`, if given, is called with each line as it is
    recorded."""

    def __init__(self, echo: Callable[[str], None] | None = None) -> None:
        self._lines: deque[Line] = deque(maxlen=EVENTS_KEPT)
        self._echo = echo

    def record(self, at: float, actor: str, text: str, arguments: tuple[object, ...]) -> None:
        """Add one event; `text` has a `{}` for each argument."""
        line = (at, actor, text, arguments)
        self._lines.append(line)
        if self._echo is not None:
            self._echo(format_event(line))

    def recent_lines(self) -> list[str]:
        """Return the most recent events as lines of text, oldest first."""
        return [format_event(line) for line in self._lines]


def format_event(line: Line) -> str:
    """Format an event as a line of text."""
    at, actor, text, arguments = line
    return f"{at:10.6f}  {actor:<3} {text.format(*(describe_value(argument) for argument in arguments))}"


def describe_value(value: object) -> object:
    """Format a value for the transcript: describe a Raft message in the terms of the Raft paper, and truncate long
    strings in other structs."""
    match value:
        case AppendEntries(term, sequence, commit, prev_index, prev_term, entries):
            first, last = prev_index + 1, prev_index + len(entries)
            which = f"entries {first} to {last}" if entries else "no entries"
            return f"AppendEntries #{sequence} (term {term}, prev {prev_index}/{prev_term}, {which}, commit {commit})"
        case AppendResponse(term, sequence, accepted, index, hint_term):
            outcome = f"matches up to {index}" if accepted else f"conflict, matches at most up to {index}/{hint_term}"
            return f"response to AppendEntries #{sequence} (term {term}, {outcome})"
        case PreVote(term, number, last_index, last_term):
            return f"PreVote {number} (term {term}, last {last_index}/{last_term})"
        case PreVoteResponse(term, requester_term, number, granted):
            return f"response to PreVote {number} of term {requester_term} (term {term}, {_format_vote(granted)})"
        case RequestVote(term, last_index, last_term):
            return f"RequestVote (term {term}, last {last_index}/{last_term})"
        case VoteResponse(term, granted):
            return f"response to RequestVote (term {term}, {_format_vote(granted)})"
        case msgspec.Struct():
            return _LONG_STRING_TAIL.sub("...'", repr(value))
        case _:
            return value


def _format_vote(granted: bool) -> str:
    return "granted" if granted else "not granted"
