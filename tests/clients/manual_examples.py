"""The examples of `docs/use/clients.md`."""

import re
from pathlib import Path

PAGE = (Path(__file__).parents[2] / "docs/use/clients.md").read_text(encoding="utf-8")


def example(heading: str) -> str:
    """The first code block below a heading."""
    return re.search(rf"^## {heading}\n.*?^```\w*\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)[1]
