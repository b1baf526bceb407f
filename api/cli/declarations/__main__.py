"""Compatibility entry point. A supervisor of release 0.3 or earlier that keeps running after an upgrade runs this
module to apply the file given with `--apply`."""

import sys

from api.operator.declarations.file.__main__ import main

if __name__ == "__main__":
    main(*sys.argv[1:])
