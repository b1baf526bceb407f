"""The commands of the manual, and the tests that run them as they are printed.

A code block without a language, or marked `sh` or `console`, has commands. If it begins with a prompt (`$ ` or
`host1$ `), the lines up to the next prompt are a command's output. Otherwise all its lines are commands. A command may
continue after a backslash, or with a here-document.

A test names its commands with `@runs`, and gets each from `typed`. It fails if it has left one out, and
`test_manual.py` fails if no test names a command.
"""

import re
import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[1]

NOT_RUN = {
    "make test": "runs these tests",
    "sudo certbot": "needs a public name and a public CA",
    "docker build -t REGISTRY": "pushes to a registry",
    "helm upgrade RELEASE": "needs MinIO's or Bitnami's chart; test_minio_charts.py runs their containers",
    "kubectl logs": "needs a real kubelet",
}
"""The beginnings of the commands that no test runs, with the reasons."""

named: set[Step] = set()
"""The commands that the imported tests name."""

_typed: set[str] = set()

_PART = re.compile(r"^#+ (?P<heading>[^\n]+)|^ *```(?P<language>\w*)\n(?P<code>.*?)^ *```", re.MULTILINE | re.DOTALL)
_COMMAND = r"(?P<command>(?:.*\\\n)*(?:.*<< ?'?(?P<end>[A-Z]+)\b(?:.*\n)*?(?P=end)|.+))\n"
_WITH_PROMPT = re.compile(rf"^(?P<host>\w*)\$ {_COMMAND}(?P<shown>(?:(?!\w*\$ ).*\n)*)", re.MULTILINE)


class Step(NamedTuple):
    """A command, and the output that the page shows. `block` is the number of its code block on the page."""

    command: str
    shown: str = "..."
    host: str = ""
    page: str = ""
    block: int = 0


def steps(page: str, *places: str) -> list[Step]:
    """Return the commands of a page, such as `docs/tour.md`. With `places`, return only the commands there.

    A place is a heading, for the blocks directly below it, or the beginning of a block's first command.
    """
    found = []
    for place in places or [""]:
        blocks = [block for heading, block in _blocks(page) if place == heading or block[0].command.startswith(place)]
        assert blocks, f"{page} has no commands at {place!r}"
        found += [step for block in blocks for step in block]
    return found


def runs(page: str, *places: str, only: str = ""):
    """Decorate a test that runs the commands of `steps(page, *places)`, or only the commands that begin with `only`."""
    wanted = [step for step in steps(page, *places) if step.command.startswith(only) and not is_exempt(step)]
    named.update(wanted)

    @contextmanager
    def checking() -> Iterator[None]:
        yield
        assert [step.command for step in wanted if step.command not in _typed] == [], f"not run from {page}"

    return checking()


def is_exempt(step: Step) -> bool:
    return step.command.startswith(tuple(NOT_RUN))


def typed(command: str, replace: Mapping[str, object] | None = None) -> str:
    """A command of a page that the test is about to run, with the test's addresses, paths and placeholders."""
    _typed.add(command)
    return replaced(command, replace)


def words(command: str, replace: Mapping[str, object] | None = None) -> list[str]:
    """The same, for a test that needs no shell."""
    return shlex.split(typed(command, replace).replace("\\\n", ""))


def replaced(text: str, replace: Mapping[str, object] | None) -> str:
    if not replace:
        return text
    longest_first = sorted(replace, key=len, reverse=True)
    return re.sub("|".join(map(re.escape, longest_first)), lambda found: str(replace[found[0]]), text)


def file_of(page: str, language: str) -> str:
    """The first code block of a page in a language."""
    return next(part["code"] for part in _parts(page) if part["language"] == language)


def has_commands(page: str) -> bool:
    return bool(_blocks(page))


def _parts(page: str) -> Iterator[re.Match[str]]:
    return _PART.finditer((ROOT / page).read_text("utf-8"))


@cache
def _blocks(page: str) -> list[tuple[str, list[Step]]]:
    """The heading and the commands of each block."""
    blocks, heading = [], ""
    for number, part in enumerate(_parts(page)):
        heading = part["heading"] or heading
        if part["language"] not in ("", "sh", "console"):
            continue
        if _WITH_PROMPT.match(part["code"]):
            found = [one.group("command", "shown", "host") for one in _WITH_PROMPT.finditer(part["code"])]
        else:
            found = [(re.sub(r"  +# .*", "", one["command"]), "...", "") for one in re.finditer(_COMMAND, part["code"])]
        blocks.append((heading, [Step(*one, page, number) for one in found]))
    return blocks
