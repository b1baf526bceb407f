"""Chunk daemon: process and RPC service."""

import cluster  # noqa: F401 - before trio, so that trio imports less
