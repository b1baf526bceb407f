"""The chunk daemon: the process that stores the chunks of one disk, and its RPC service."""

import cluster  # noqa: F401 - before trio, so that trio imports less
