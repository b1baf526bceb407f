"""Finds the newest lines that match a filter in the logs of this host. It reads each log backwards."""

import errno
import heapq
import json
import os
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import Annotated, Any, Literal, get_args

import msgspec

from cluster.config import Config
from cluster.errors import UNDECODABLE
from cluster.limits import KIB, MIB
from cluster.work_folder import RUN_NAME

type Level = Literal["info", "warning", "error"]

LEVELS: tuple[Level, ...] = get_args(Level.__value__)

LINES_MAX = 1000
BYTES_MAX = 2 * MIB
"""The maximum size of one host's search result, so that it fits into one RPC frame."""

_BLOCK_BYTES = 256 * KIB
_TIME = re.compile(rb'"time": ?"([-0-9T:.Z]+)"')
_FIELD = re.compile(r"(\w+)=(.*)", re.DOTALL)
_BEFORE_FIELD = re.compile(r"\s+(?=\w+=)")


class LogFilter(msgspec.Struct, frozen=True):
    """The criteria of a log search: the last `limit` lines of at least this `level` that contain `text`,
    which may name fields, as in `method=PUT status=403`.

    `since` is a timestamp in the log's format. Request lines are included only with `requests` or a `text`. `after`
    takes the `ends` of an earlier result, to continue from there. With `audit`, the audit log is searched, in which a
    refused request counts as a warning.
    """

    limit: Annotated[int, msgspec.Meta(ge=1, le=LINES_MAX)] = 100
    level: Level = "info"
    process: str = ""
    text: str = ""
    since: str = ""
    requests: bool = False
    after: dict[str, Annotated[int, msgspec.Meta(ge=0)]] = {}
    audit: bool = False


class LogLine(msgspec.Struct):
    """One line of a log. A line that is not JSON, such as part of a crash report, becomes the `event` of an error."""

    time: str
    host: str
    process: str
    level: str
    event: str
    fields: dict[str, Any]


class HostLog(msgspec.Struct):
    """The result of a log search on one host, with the oldest line first.

    `more` is set if older lines match too. `ends` has the size of each log, and `unreadable` has the error of each log
    that could not be read. `audit` confirms that the audit log was searched, which the status of release 0.5.0
    checks.
    """

    lines: list[LogLine] = []
    more: bool = False
    ends: dict[str, int] = {}
    unreadable: list[str] = []
    audit: bool = False


class LogPage(msgspec.Struct):
    """The result of a log search on all hosts, with the oldest line first.

    `more` is set if older lines match too. `missing` lists the logs that could not be read. A request with the `cursor`
    returns only later lines.
    """

    lines: list[LogLine]
    more: bool
    missing: list[str]
    cursor: str = ""


def search_logs(config: Config, wanted: LogFilter) -> HostLog:
    """Search the logs of this host. Errors are reported in the result, not raised. Blocks; call it in a thread."""
    found, files = HostLog(audit=wanted.audit), list[Path]()
    if wanted.audit and not (config.audit.enabled and config.unresolved_path(config.audit.directory).exists()):
        return found
    folders = {Path(config.home, one) for one in (config.run, RUN_NAME)}
    for folder in [config.unresolved_path(config.audit.directory)] if wanted.audit else sorted(folders):
        try:
            suffix = ".jsonl" if wanted.audit else ".log"
            files += [folder / name for name in sorted(os.listdir(folder)) if name.endswith(suffix)]
        except OSError as error:
            found.unreadable.append(f"{folder}: {error.strerror}")
    if not files and not found.unreadable and not wanted.audit:
        found.unreadable.append("there is no log file; without a supervisor, processes log to standard error")
    if files and _is_read_only(files[0]):
        found.unreadable.append(f"the drive of {files[0].parent} is read-only, so new lines are lost")
    logs = [_search_log(file, wanted, found) for file in files if wanted.process in ("", file.stem)]
    newest, size = heapq.merge(*logs, key=lambda line: line.time, reverse=True), 0
    for line in islice(newest, wanted.limit):
        found.lines.insert(0, line)
        if (size := size + len(msgspec.json.encode(line))) > BYTES_MAX:
            break
    found.more = next(newest, None) is not None
    return found


def _is_read_only(file: Path) -> bool:
    try:
        os.close(os.open(file, os.O_WRONLY))
    except OSError as error:
        return error.errno == errno.EROFS
    return False


def _search_log(file: Path, wanted: LogFilter, found: HostLog) -> Iterator[LogLine]:
    """Yield the matching lines of a log and of its rotated file, newest first. Records its size or error in `found`."""
    start = wanted.after.get(file.stem)
    try:
        found.ends[file.stem] = end = file.stat().st_size
        reads_older = start is None or start > end  # a log that has shrunk was rotated
        yield from _search_byte_range(file, 0 if reads_older else start or 0, end, wanted)
        if reads_older and (older := file.with_name(f"{file.name}.1")).exists():
            yield from _search_byte_range(older, start or 0, older.stat().st_size, wanted)
    except OSError as error:
        found.unreadable.append(f"{file}: {error.strerror}")


def _search_byte_range(file: Path, start: int, end: int, wanted: LogFilter) -> Iterator[LogLine]:
    has_text, levels = _text_matcher(wanted.text), (*LEVELS[LEVELS.index(wanted.level) :], "critical")
    skips_requests = not (wanted.requests or wanted.text)
    time = f"{datetime.fromtimestamp(file.stat().st_mtime, UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
    for block in _read_blocks_backwards(file, start, end):
        at = len(block)
        for raw in reversed(block.splitlines(keepends=True)) if has_text(block) else ():
            at -= len(raw)
            if (skips_requests and b'"event":"request"' in raw) or not has_text(raw) or raw.isspace():
                continue
            dated = _TIME.search(block, at)  # a line without a timestamp gets the timestamp of the next line
            line = _parse_log_line(raw, file.name.partition(".")[0], dated[1].decode() if dated else time)
            if line.level in levels and line.time >= wanted.since:
                yield line
        if (first := _TIME.search(block)) and (time := first[1].decode()) < wanted.since:
            return


def _text_matcher(text: str) -> Callable[[bytes], bool]:
    """Return a function that tells whether log lines contain `text`, either as they are stored or as they are shown.

    A line is stored as JSON, and its fields are shown as `name=value`. Several such fields may be in any order.
    """
    terms = []
    for term in _BEFORE_FIELD.split(text.strip()) if _FIELD.match(text.strip()) else [text]:
        spellings = [_stored_spellings(term)]
        if field := _FIELD.match(term):
            spellings.append(f'"{field[1]}": ?"?(?:{_stored_spellings(field[2])})')
        terms.append(re.compile("|".join(spellings).encode()))
    return lambda raw: all(term.search(raw) for term in terms)


def _stored_spellings(text: str) -> str:
    """Return a pattern for a text as it is, and as JSON escapes it."""
    escaped = (json.dumps(text, ensure_ascii=is_ascii)[1:-1] for is_ascii in (True, False))
    return "|".join(map(re.escape, dict.fromkeys((text, *escaped))))


def _read_blocks_backwards(file: Path, start: int, end: int) -> Iterator[bytes]:
    """Read a range of a file backwards, in blocks of complete lines. Only a line longer than a block is split."""
    while end > start:
        with file.open("rb") as log:
            offset = log.seek(max(start, end - _BLOCK_BYTES))
            block = log.read(end - offset)
        cut = block.find(b"\n", 0, -1) + 1 if offset > start else 0
        yield block[cut:]
        end = offset + cut


def _parse_log_line(raw: bytes, process: str, time: str) -> LogLine:
    with suppress(KeyError, *UNDECODABLE):
        fields = msgspec.json.decode(raw, type=dict[str, Any])
        if "event" not in fields:  # audit log lines have no event field
            fields["event"] = fields.pop("action", "") or fields.get("operation") or fields["method"]
            fields["level"] = "warning" if fields["status"] in (401, 403) else "info"
        time, level, event = (str(fields.pop(name)) for name in ("time", "level", "event"))
        own = {name: one for name, one in fields.items() if name != "role" and (name, one) != ("node", process)}
        return LogLine(time, "", process, level, event, own)
    return LogLine(time, "", process, "error", raw.decode(errors="replace").rstrip(), {})
