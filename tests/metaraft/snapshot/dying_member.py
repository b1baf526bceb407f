"""`python -m metaraft` that crashes, as by kill -9, at a given point of a snapshot transfer.

The point is `before` or `after` and the name of a function: its first call.
"""

import importlib
import os
import sys
from collections.abc import Callable
from typing import Any

lazy from metaraft.__main__ import main as member

DIED = 86
"""Exit code of such a crash."""

PROGRAM = [
    "-c",
    "import sys; sys.path.insert(0, '.'); from tests.metaraft.snapshot.dying_member import main; sys.exit(main())",
]


def main() -> int:
    when, name = sys.argv.pop(1).split(" ")
    module, _, path = name.partition(":")
    owner: Any = importlib.import_module(module)
    *inner, attribute = path.split(".")
    for part in inner:
        owner = getattr(owner, part)
    setattr(owner, attribute, dying(when, getattr(owner, attribute)))
    return member()


def dying(when: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """The function; the process ends at its first call."""

    def call(*arguments: Any, **named: Any) -> Any:
        if when == "after":
            function(*arguments, **named)
        os._exit(DIED)

    return call


if __name__ == "__main__":
    sys.exit(main())
