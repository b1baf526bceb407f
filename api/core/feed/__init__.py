"""Consumers of change feeds: waiting for changes, and the follower that passes changes to the handler of a
subscription."""
