"""Compatibility entry point. A `trilith check` of release 0.3 that started before an upgrade still runs this module."""

import sys

from api.host.admin.counters import main

if __name__ == "__main__":
    main(sys.argv[1])
