"""The mirror: a current copy of a member's metadata on a data drive of its host."""
