"""The feature levels of this release. `metaraft.protocol.levels` says what a level is."""

LEVEL = 8
"""The highest feature level that this release supports, and the level of a new cluster."""

LEVEL_MIN = 7
"""The lowest feature level at which this release serves. A store below it raises itself at its start."""

LEVEL_MIN_VERSION = "0.5.0"
"""The first release that supports `LEVEL_MIN`."""
