"""All that clients and operators use: the API process, the steward and the `trilith` command."""

import cluster  # noqa: F401 - before trio, so that trio imports less
