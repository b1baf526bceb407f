"""Entry point of a metadata member."""

import cluster  # noqa: F401 - before trio, so that trio imports less
