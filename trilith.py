"""The `trilith` command.

When it is installed, this file is the package `trilith`, and the folder `lib` beside it has all others. They come first
on the path, also of the processes that the command starts, so other packages with the same names do not replace them.
"""

import os
import sys
from pathlib import Path

_LIB = Path(__file__).parent / "lib"


def main() -> None:
    """Run the command line interface."""
    if _LIB.is_dir():
        sys.path.insert(0, str(_LIB))
        inherited = os.environ.get("PYTHONPATH")
        os.environ["PYTHONPATH"] = f"{_LIB}{os.pathsep}{inherited}" if inherited else str(_LIB)
    from api.cli.main import main as command

    command()
