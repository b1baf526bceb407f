"""Standby sites: the calls that the primary serves, and the follower that makes them
(`docs/internals/consensus.md`)."""
