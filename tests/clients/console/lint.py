"""`python -m tests.clients.console.lint` runs ESLint on the console's scripts, after installing it if necessary."""

import os
import subprocess
import sys
from pathlib import Path

from tests.clients.environments import PROGRAMS, node_modules, program

HERE = Path(__file__).parent


def main():
    os.environ["PATH"] = f"{PROGRAMS}{os.pathsep}{os.environ['PATH']}"
    packages = node_modules("eslint") / "node_modules"
    options = ["--config", HERE / "eslint.config.cjs", "--max-warnings=0", "api/operator/console/static"]
    line = [program("node"), packages / "eslint/bin/eslint.js", *options]
    return subprocess.call(line, cwd=HERE.parents[2], env=os.environ | {"NODE_PATH": str(packages)})


if __name__ == "__main__":
    sys.exit(main())
