"""Installs Trilith with the lowest, then the newest versions of its libraries that pyproject.toml allows, and has a
cluster serve.

Run by `make versions` with the Python that is to be tried. What is installed goes to a temporary folder.
"""

import hashlib
import os
import re
import subprocess
import sys
import tempfile
import tomllib
import venv
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
DATA = hashlib.shake_128(b"versions").digest(300_000)


def lowest(requirement: str) -> str:
    """The requirement with the lowest version of its bounds, which therefore must be one that there is."""
    return re.sub(r">=([\d.]+).*", r"==\1", requirement)


def serve(python: Path, folder: Path) -> None:
    """An object goes in and out. Raises CalledProcessError."""

    def trilith(*arguments: str, **options: object) -> bytes:
        command = [python.with_name("trilith"), *arguments]
        ours = {"TRILITH_DIR": str(folder), "PYTHONDONTWRITEBYTECODE": "1"}
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, env=os.environ | ours, **options).stdout

    try:
        trilith("up", "--detach", "--port", "0", "--admin-port", "0")
        trilith("put", "-", "default/k", input=DATA)
        assert trilith("get", "default/k", "-") == DATA
    finally:
        trilith("down")


def main() -> None:
    requirements = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    for which in ("lowest", "newest"):
        with tempfile.TemporaryDirectory(prefix="tv") as made:
            folder = Path(made)
            venv.create(folder / "venv", with_pip=True)
            python = folder / "venv" / "bin" / "python"
            wanted = [lowest(one) for one in requirements] if which == "lowest" else requirements
            subprocess.run(
                [python, "-m", "pip", "install", "--quiet", "--no-compile", "--upgrade", *wanted, ROOT], check=True
            )
            installed = subprocess.check_output([python, "-m", "pip", "freeze"], text=True).split()
            print(f"{which}: {' '.join(installed)}", flush=True)
            serve(python, folder / "c")
            print(f"{which}: a cluster serves", flush=True)


if __name__ == "__main__":
    sys.exit(main())
