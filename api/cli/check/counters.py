"""A `trilith check` of release 0.3 runs this module, also if it has begun before the upgrade."""

import sys

from api.host.admin.counters import main

if __name__ == "__main__":
    main(sys.argv[1])
