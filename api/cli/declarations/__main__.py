"""A running supervisor of release 0.3 or earlier runs this module for its option --apply."""

import sys

from api.operator.declarations.file.__main__ import main

if __name__ == "__main__":
    main(*sys.argv[1:])
