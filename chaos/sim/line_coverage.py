"""Measures which lines in the product's functions the seeds of `trilith chaos simulate whole` execute."""

import inspect
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import CodeType

PARTS = {
    "chunk store": ("chunkd/store/[!p]*.py",),
    "packs": ("chunkd/store/pack*.py",),
    "member's loop": ("metaraft/server/*.py",),
    "journal": ("metaraft/journal/*.py",),
    "storage": ("metaraft/storage/*.py",),
    "RPC": ("cluster/rpc/*.py",),
    "data path": ("api/core/data/**/*.py",),
    "steward": ("api/steward/**/*.py",),
    "mirrors": ("metaraft/mirror/*.py",),
    "metadata repair": ("metaraft/repair/*.py",),
    "backup": ("api/host/backup/*.py", "metaraft/backup/*.py"),
    "recovery": ("api/host/recovery/*.py", "metaraft/recovery/**/*.py"),
    "S3": ("api/protocols/s3/**/*.py",),
}

_ROOT = Path(__file__).parents[2]


def record_executed_lines(lines: dict[str, list[int]]) -> None:
    """Start recording each executed line number in `lines`, under the relative path of its file."""
    monitoring, prefix = sys.monitoring, f"{_ROOT}/"

    def on_line(code: CodeType, line: int) -> object:
        if code.co_filename.startswith(prefix):
            lines.setdefault(code.co_filename.removeprefix(prefix), []).append(line)
        return monitoring.DISABLE

    monitoring.use_tool_id(monitoring.COVERAGE_ID, "trilith")
    monitoring.register_callback(monitoring.COVERAGE_ID, monitoring.events.LINE, on_line)
    monitoring.set_events(monitoring.COVERAGE_ID, monitoring.events.LINE)


def coverage_table(executed: Mapping[str, set[int]]) -> str:
    """Return a Markdown table with the share of executed lines in each part of the product."""
    rows = ["| part | lines | executed |", "|---|---|---|"]
    for part, patterns in PARTS.items():
        total = run = 0
        for file in (file for pattern in patterns for file in _ROOT.glob(pattern)):
            lines = set(_lines_in_functions(compile(file.read_bytes(), file, "exec")))
            total += len(lines)
            run += len(lines.intersection(executed.get(str(file.relative_to(_ROOT)), ())))
        rows.append(f"| {part} | {total:,} | {100 * run // total} % |")
    return "\n".join(rows)


def _lines_in_functions(code: CodeType) -> Iterator[int]:
    if code.co_flags & inspect.CO_OPTIMIZED:  # set for functions, but not for module or class bodies
        yield from (line for _, _, line in code.co_lines() if line and line != code.co_firstlineno)
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _lines_in_functions(inner)
