"""The mirror: an up-to-date copy of a member's metadata on one of its host's data drives."""
