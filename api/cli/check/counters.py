"""Compatibility entry point. A `trilith check` process of release 0.3 that was started before an upgrade runs this
module with `python -m`, so the module path must keep working."""

import sys

from api.host.admin.counters import main

if __name__ == "__main__":
    main(sys.argv[1])
